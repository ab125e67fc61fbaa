package kvasirotel_test

import (
	"bytes"
	"errors"
	"fmt"
	"log/slog"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"go.opentelemetry.io/otel/codes"
	sdkmetric "go.opentelemetry.io/otel/sdk/metric"
	"go.opentelemetry.io/otel/sdk/metric/metricdata"
	sdktrace "go.opentelemetry.io/otel/sdk/trace"
	"go.opentelemetry.io/otel/sdk/trace/tracetest"

	"github.com/kvasirdb/kvasir/client"
	"github.com/kvasirdb/kvasir/client/kvasirotel"
	"github.com/kvasirdb/kvasir/internal/test/sim"
)

// recorded is all that a client has told its observers.
type recorded struct {
	spans   *tracetest.InMemoryExporter
	metrics *sdkmetric.ManualReader
	log     bytes.Buffer
}

func observed(t *testing.T, keys bool, test func(*testing.T, *sim.World, *client.Client, *recorded)) {
	synctest.Test(t, func(t *testing.T) {
		w := sim.New(t, sim.Config{Seed: 1, Nodes: 3, Orchestrators: 1})
		defer w.Close()
		time.Sleep(2 * time.Second)
		r := &recorded{spans: tracetest.NewInMemoryExporter(), metrics: sdkmetric.NewManualReader()}
		c := w.Client(client.WithNamespace("app"),
			client.WithLogger(slog.New(slog.NewTextHandler(&r.log, &slog.HandlerOptions{Level: slog.LevelDebug}))),
			kvasirotel.Instrument(kvasirotel.Config{
				TracerProvider: sdktrace.NewTracerProvider(sdktrace.WithSyncer(r.spans)),
				MeterProvider:  sdkmetric.NewMeterProvider(sdkmetric.WithReader(r.metrics)),
				Keys:           keys,
			}))
		defer c.Close()
		if err := c.CreateNamespace(t.Context(), "app", client.NamespaceSettings{Conditional: true}); err != nil {
			t.Fatal(err)
		}
		test(t, w, c, r)
	})
}

// counts returns the number of calls and of retries in the metrics, and all their attributes as text.
func (r *recorded) counts(t *testing.T) (calls, retries int, attributes string) {
	var all metricdata.ResourceMetrics
	if err := r.metrics.Collect(t.Context(), &all); err != nil {
		t.Fatal(err)
	}
	for _, m := range all.ScopeMetrics[0].Metrics {
		switch data := m.Data.(type) {
		case metricdata.Histogram[float64]:
			for _, point := range data.DataPoints {
				calls += int(point.Count)
				attributes += string(must(point.Attributes.MarshalJSON()))
			}
		case metricdata.Sum[int64]:
			for _, point := range data.DataPoints {
				retries += int(point.Value)
				attributes += string(must(point.Attributes.MarshalJSON()))
			}
		}
	}
	return calls, retries, attributes
}

func describe(span tracetest.SpanStub) string {
	text := fmt.Sprint(span.Name, " ", span.Status)
	attributes := span.Attributes
	for _, event := range span.Events {
		attributes = slices.Concat(attributes, event.Attributes)
	}
	for _, a := range attributes {
		text += fmt.Sprintf(" %s=%v", a.Key, a.Value.AsInterface())
	}
	return text
}

func must[T any](result T, err error) T {
	if err != nil {
		panic(err)
	}
	return result
}

var key, value = []byte("secret key\xff"), []byte("secret value")

func TestTheCallsOfATransactionAreItsChildren(t *testing.T) {
	observed(t, false, func(t *testing.T, _ *sim.World, c *client.Client, r *recorded) {
		ctx, runs := t.Context(), 0
		r.spans.Reset()
		err := c.Transaction(ctx, func(tx *client.Transaction) error {
			must(tx.GetAll(ctx, key))
			if runs++; runs == 1 {
				must(c.Put(ctx, key, value))
			}
			tx.Put(key, value)
			return nil
		})
		spans := r.spans.GetSpans()
		parent := spans[len(spans)-1]
		var children []string
		for _, span := range spans {
			if span.Status.Code == codes.Error {
				t.Errorf("a conflict counts as an error: %s", describe(span))
			}
			if span.Parent.SpanID() == parent.SpanContext.SpanID() {
				children = append(children, span.Name)
			}
		}
		if err != nil || parent.Name != "Transaction app" || len(parent.Events) != 1 || !slices.Equal(children, []string{"GetAll app", "Commit app", "GetAll app", "Commit app"}) {
			t.Errorf("%v: %s has the children %q", err, describe(parent), children)
		}
		if !strings.Contains(r.log.String(), `level=DEBUG msg="retrying a call to Kvasir" method=Transaction namespace=app reason=CONDITION_FAILED`) {
			t.Errorf("the log is %s", &r.log)
		}
	})
}

func TestFailuresShowWithoutKeysAndValues(t *testing.T) {
	observed(t, false, func(t *testing.T, w *sim.World, c *client.Client, r *recorded) {
		ctx := t.Context()
		must(c.Put(ctx, key, value))
		_, refusal := c.Commit(ctx, []client.Operation{{Key: key, Increment: true}})
		if refusal == nil || !strings.Contains(refusal.Error(), "secret") {
			t.Fatalf("this error should quote the key: %v", refusal)
		}
		_ = c.Transaction(ctx, func(*client.Transaction) error { return errors.New("secret error") })
		w.Crash("node1", sim.Kill)
		w.Crash("node2", sim.Kill)
		if _, err := c.Put(ctx, key, value); err == nil {
			t.Fatal("a put has succeeded without a majority")
		}
		spans := r.spans.GetSpans()
		calls, retries, everything := r.counts(t)
		events := 0
		for _, span := range spans {
			events, everything = events+len(span.Events), everything+describe(span)
		}
		if logged := strings.Count(r.log.String(), "\n"); calls != len(spans) || retries == 0 || retries != events || retries != logged {
			t.Errorf("%d calls have %d spans; %d retries have %d events and %d lines", calls, len(spans), retries, events, logged)
		}
		if failed := spans[len(spans)-1]; failed.Status.Code != codes.Error || !strings.Contains(describe(failed), "error.type=") {
			t.Errorf("the failed put: %s", describe(failed))
		}
		if !strings.Contains(r.log.String(), "level=WARN") || !strings.Contains(r.log.String(), "address=") {
			t.Errorf("the log is %s", &r.log)
		}
		if everything += r.log.String(); strings.Contains(everything, "secret") {
			t.Errorf("a key or a value was recorded: %s", everything)
		}
	})
}

func TestKeysOnRequest(t *testing.T) {
	observed(t, true, func(t *testing.T, _ *sim.World, c *client.Client, r *recorded) {
		r.spans.Reset()
		must(c.Put(t.Context(), key, value))
		text := describe(r.spans.GetSpans()[0])
		if !strings.Contains(text, "kvasir.key=secret key\uFFFD") || !strings.Contains(text, "server.port=7400") || strings.Contains(text, "secret value") {
			t.Error(text)
		}
	})
}
