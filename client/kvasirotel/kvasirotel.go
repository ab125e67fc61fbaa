// Package kvasirotel gives the calls of a Kvasir client OpenTelemetry spans and metrics.
//
//	c, err := client.New(ctx, endpoints, kvasirotel.Instrument(kvasirotel.Config{}))
//
// The names follow OpenTelemetry's conventions for database clients. Values and the messages of errors are never recorded, and keys
// only on request. The package exports nothing itself: that is the job of the application's providers.
package kvasirotel

import (
	"cmp"
	"context"
	"net"
	"strconv"
	"strings"
	"time"

	"go.opentelemetry.io/otel"
	"go.opentelemetry.io/otel/attribute"
	"go.opentelemetry.io/otel/codes"
	"go.opentelemetry.io/otel/metric"
	"go.opentelemetry.io/otel/trace"

	"github.com/kvasirdb/kvasir/client"
	"github.com/kvasirdb/kvasir/internal/client/clientopt"
)

// Config says where spans and metrics go. Its zero value uses the global providers.
type Config struct {
	TracerProvider trace.TracerProvider
	MeterProvider  metric.MeterProvider
	// Keys adds the first key of a call to its span. Keys often contain personal data.
	Keys bool
}

const scope = "github.com/kvasirdb/kvasir/client/kvasirotel"

// durationBounds are in seconds. Most calls take less than the millisecond at which the conventional buckets begin.
var durationBounds = []float64{0.0001, 0.00025, 0.0005, 0.001, 0.0025, 0.005, 0.01, 0.025, 0.05, 0.1, 0.25, 0.5, 1, 2.5, 5, 10}

// Instrument returns the option for client.New.
func Instrument(cfg Config) client.Option {
	meter := cmp.Or(cfg.MeterProvider, otel.GetMeterProvider()).Meter(scope)
	o := &observer{tracer: cmp.Or(cfg.TracerProvider, otel.GetTracerProvider()).Tracer(scope), recordsKeys: cfg.Keys}
	var err error
	o.duration, err = meter.Float64Histogram("db.client.operation.duration", metric.WithUnit("s"),
		metric.WithDescription("Duration of calls, with their retries."), metric.WithExplicitBucketBoundaries(durationBounds...))
	if err != nil {
		otel.Handle(err)
	}
	o.retries, err = meter.Int64Counter("kvasir.client.retries", metric.WithUnit("{retry}"), metric.WithDescription("Attempts after the first one of a call."))
	if err != nil {
		otel.Handle(err)
	}
	return func(c *clientopt.Client[client.Value]) { c.Observer = o }
}

// observer implements clientopt.Observer.
type observer struct {
	tracer      trace.Tracer
	duration    metric.Float64Histogram
	retries     metric.Int64Counter
	recordsKeys bool
}

func (o *observer) Begin(ctx context.Context, call clientopt.Operation) (context.Context, func(clientopt.Outcome)) {
	began, about := time.Now(), describeCall(call)
	ctx, span := o.tracer.Start(ctx, call.Method+" "+call.Namespace, trace.WithSpanKind(trace.SpanKindClient), trace.WithAttributes(about...))
	if o.recordsKeys && len(call.Key) > 0 {
		// Exporters refuse a whole batch of spans if one has a string that is no UTF-8.
		span.SetAttributes(attribute.String("kvasir.key", strings.ToValidUTF8(string(call.Key), "\uFFFD")))
	}
	return ctx, func(out clientopt.Outcome) {
		result := describeReason(out)
		o.duration.Record(ctx, time.Since(began).Seconds(), metric.WithAttributes(append(about, result...)...))
		span.SetAttributes(append(result, describeNode(out.Address)...)...)
		if out.IsFault {
			span.SetStatus(codes.Error, out.Reason)
		}
		span.End()
	}
}

func (o *observer) Retry(ctx context.Context, call clientopt.Operation, after clientopt.Outcome) {
	cause := describeReason(after)
	o.retries.Add(ctx, 1, metric.WithAttributes(append(describeCall(call), cause...)...))
	trace.SpanFromContext(ctx).AddEvent("kvasir.retry", trace.WithAttributes(append(cause, describeNode(after.Address)...)...))
}

func (o *observer) Nest(ctx, parent context.Context) context.Context {
	return trace.ContextWithSpan(ctx, trace.SpanFromContext(parent))
}

func describeCall(call clientopt.Operation) []attribute.KeyValue {
	return []attribute.KeyValue{
		attribute.String("db.system.name", "kvasir"),
		attribute.String("db.namespace", call.Namespace),
		attribute.String("db.operation.name", call.Method),
	}
}

func describeReason(out clientopt.Outcome) (attributes []attribute.KeyValue) {
	if out.Reason != "" {
		attributes = append(attributes, attribute.String("db.response.status_code", out.Reason))
	}
	if out.IsFault {
		attributes = append(attributes, attribute.String("error.type", out.Reason))
	}
	return attributes
}

func describeNode(address string) []attribute.KeyValue {
	host, portText, err := net.SplitHostPort(address)
	if err != nil { // the node is not known
		return nil
	}
	port, _ := strconv.Atoi(portText) // the client accepts only numbers
	return []attribute.KeyValue{attribute.String("server.address", host), attribute.Int("server.port", port)}
}
