package e2e

import (
	"context"
	"crypto/tls"
	"crypto/x509"
	"fmt"
	"io"
	"net/http"
	"os"
	"strings"

	"google.golang.org/protobuf/encoding/prototext"
	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/reflect/protoreflect"

	"github.com/kvasirdb/kvasir/client"
	"github.com/kvasirdb/kvasir/internal/transport/secure"
	adminv1 "github.com/kvasirdb/kvasir/proto/kvasir/admin/v1"
	kvv1 "github.com/kvasirdb/kvasir/proto/kvasir/kv/v1"
	topologyv1 "github.com/kvasirdb/kvasir/proto/kvasir/topology/v1"
)

// hides checks that a user who has no right to namespace payroll cannot find out that it exists.
func (g *guarded) hides(c caller) {
	g.t.Helper()
	ctx, cancel := context.WithTimeout(context.Background(), 2*attemptTimeout)
	defer cancel()

	// Requests for it are refused like those for a namespace that does not exist.
	for method, request := range requests {
		field := request.ProtoReflect().Descriptor().Fields().ByName("namespace")
		if field == nil && strings.HasSuffix(method, "Namespace") {
			field = request.ProtoReflect().Descriptor().Fields().ByName("name")
		}
		if field == nil {
			continue
		}
		ask := func(namespace string) string {
			r := proto.Clone(request)
			r.ProtoReflect().Set(field, protoreflect.ValueOfString(namespace))
			var heard []string
			for _, process := range serversOf(method) {
				heard = append(heard, fmt.Sprint(g.answerOf(invoke(ctx, g.connection(c, process), method, r))))
			}
			for i := range operations().Len() {
				if o := operations().Get(i); o.Message() == r.ProtoReflect().Descriptor() {
					heard = append(heard, fmt.Sprint(g.answerOf(g.inFrames(ctx, c, callOf(string(o.Name()), r)))))
				}
			}
			return strings.ReplaceAll(strings.Join(heard, "\n"), namespace, "it")
		}
		if there, not := ask("payroll"), ask("nowhere"); there != not {
			g.t.Errorf("%s tells a namespace that exists:\n%s\nfrom one that does not:\n%s", method, there, not)
		}
	}

	// The trace of another user's request is like one that does not exist.
	v, err := g.library(g.node).Get(ctx, []byte("payroll/1"), client.Namespace("payroll"), client.Traced())
	if err != nil {
		g.t.Fatal(err)
	}
	trace := func(id uint64) string {
		a := g.answerOf(invoke(ctx, g.connection(c, v.Receipt.Coordinator), "KVService/Trace", &kvv1.TraceRequest{TraceId: id}))
		return strings.ReplaceAll(a.heard, fmt.Sprintf("%x", id), "ID")
	}
	if there, not := trace(v.Receipt.TraceID), trace(v.Receipt.TraceID+1); there != not {
		g.t.Errorf("the trace of another user: %s; one that does not exist: %s", there, not)
	}

	// A stream of topologies does not show that it changes.
	for i, process := range []string{"node1", "orch1"} {
		stream, err := topologyv1.NewTopologyServiceClient(g.connection(c, process)).WatchTopology(ctx, &topologyv1.WatchTopologyRequest{})
		if err != nil {
			g.t.Fatal(err)
		}
		for _, name := range []string{"payroll", "shop"} {
			if _, err := g.control("node1").UpdateNamespace(ctx, &adminv1.UpdateNamespaceRequest{Name: name, Settings: &adminv1.NamespaceSettings{TtlMs: ptr(uint64(i+2) * 3_600_000)}}); err != nil {
				g.t.Fatal(err)
			}
		}
		for changed := false; !changed; {
			news, err := stream.Recv()
			if err != nil {
				g.t.Fatal(err)
			}
			changed = len(news.GetDelta().GetNamespaces()) > 0
			if text := prototext.Format(news); strings.Contains(text, "payroll") {
				g.t.Errorf("%s shows %s: %s", process, c.name, text)
			}
		}
	}

	// Metrics do not name it, and are only for users.
	for _, p := range g.status() {
		for _, who := range []caller{c, g.withoutCertificate("anonymous", secure.Login{})} {
			code, text := g.metrics(who, p.AdminAddr)
			if strings.Contains(text, "payroll") || (code == http.StatusOK) != (who.name == c.name) {
				g.t.Errorf("%s shows %s metrics with code %d: payroll is in them: %t", p.Name, who.name, code, strings.Contains(text, "payroll"))
			}
		}
	}
}

// metrics returns the metrics that an admin port shows a caller.
func (g *guarded) metrics(c caller, address string) (code int, text string) {
	g.t.Helper()
	config := &tls.Config{RootCAs: x509.NewCertPool()}
	ca, err := os.ReadFile(c.files.CA)
	if err != nil || !config.RootCAs.AppendCertsFromPEM(ca) {
		g.t.Fatalf("no authority, %v", err)
	}
	if c.files.Cert != "" {
		pair, err := tls.LoadX509KeyPair(c.files.Cert, c.files.Key)
		if err != nil {
			g.t.Fatal(err)
		}
		config.Certificates = []tls.Certificate{pair}
	}
	web := http.Client{Transport: &http.Transport{TLSClientConfig: config, DisableKeepAlives: true}}
	resp, err := web.Get("https://" + address + "/metrics")
	if err != nil {
		g.t.Fatal(err)
	}
	defer resp.Body.Close()
	b, err := io.ReadAll(resp.Body)
	if err != nil {
		g.t.Fatal(err)
	}
	return resp.StatusCode, string(b)
}
