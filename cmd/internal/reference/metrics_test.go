package reference

import (
	"go/ast"
	"io"
	"log/slog"
	"maps"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"testing"
	"testing/synctest"
	"text/template"

	"github.com/prometheus/client_golang/prometheus"

	"github.com/kvasirdb/kvasir/internal/control/orchestrator"
	"github.com/kvasirdb/kvasir/internal/node"
	"github.com/kvasirdb/kvasir/internal/test/harness/pki"
	"github.com/kvasirdb/kvasir/internal/test/sim"
	"github.com/kvasirdb/kvasir/internal/transport/access"
	"github.com/kvasirdb/kvasir/internal/transport/admin"
)

type metric struct {
	kind, help string
	labels     []string
}

// metrics has metrics by their names.
type metrics map[string]metric

func metricsFunctions(t *testing.T) template.FuncMap {
	ofNodes, ofOrchestrators := metrics{}, metrics{}
	synctest.Test(t, func(t *testing.T) {
		var nodes, orchestrators []*prometheus.Registry
		w := sim.New(t, sim.Config{
			Seed: 1, Nodes: 1, Reporting: 1, Orchestrators: 1, Redis: true,
			Node: func(c *node.Config) {
				c.HTTPListen = strings.Replace(c.Listen, ":7400", ":7405", 1)
				c.Seams.Metrics = func(r *prometheus.Registry) { nodes = append(nodes, r) }
			},
			Orchestrator: func(c *orchestrator.Config) {
				c.Seams.Metrics = func(r *prometheus.Registry) { orchestrators = append(orchestrators, r) }
			},
		})
		defer w.Close()
		c := w.Client()
		defer c.Close()
		// A histogram with labels shows its type only once it has a value.
		if _, err := c.Put(t.Context(), []byte("key"), []byte("value")); err != nil {
			t.Fatal(err)
		}
		ofNodes.add(t, nodes...)
		ofOrchestrators.add(t, orchestrators...)
	})

	// Simulated processes have neither TLS nor an audit log.
	ofBoth, rest := metrics{}, prometheus.NewRegistry()
	ca := pki.NewAuthority(t, "ca")
	admin.RegisterTLS(rest, pki.Open(t, pki.Write(t, ca.Issue(t), ca), io.Discard))
	audit := access.OpenAuditLog(access.DefaultAudit, t.TempDir(), "node1", slog.New(slog.DiscardHandler))
	defer audit.Close()
	audit.Register(rest)
	ofBoth.add(t, rest)

	for name, m := range ofNodes {
		if _, shared := ofOrchestrators[name]; shared {
			ofBoth[name] = m
			delete(ofNodes, name)
			delete(ofOrchestrators, name)
		}
	}
	checkNoMetricIsMissing(t, ofNodes, ofOrchestrators, ofBoth)
	return template.FuncMap{"nodes": ofNodes.rows, "orchestrators": ofOrchestrators.rows, "both": ofBoth.rows}
}

var (
	// description matches Desc.String, since a Desc has no other accessor.
	description = regexp.MustCompile(`^Desc\{fqName: "(\w+)", help: ("(?:[^"\\]|\\.)*"),.* constLabels: \{(.*)\}, variableLabels: \{(.*)\}\}$`)
	constLabel  = regexp.MustCompile(`(\w+)="`)
)

// add adds Kvasir's own metrics in some registries, including those that have no series yet.
func (all metrics) add(t *testing.T, registries ...*prometheus.Registry) {
	kinds := map[string]string{}
	descriptions := make(chan *prometheus.Desc, 10_000)
	for _, r := range registries {
		families, err := r.Gather()
		if err != nil {
			t.Fatal(err)
		}
		for _, f := range families {
			kinds[f.GetName()] = strings.ToLower(f.GetType().String())
		}
		r.Describe(descriptions)
	}
	close(descriptions)
	for d := range descriptions {
		parts := description.FindStringSubmatch(d.String())
		if parts == nil {
			t.Fatalf("cannot read %s", d)
		}
		name := parts[1]
		if !strings.HasPrefix(name, "kvasir_") {
			continue
		}
		m := metric{kind: kinds[name], labels: strings.FieldsFunc(parts[4], func(r rune) bool { return r == ',' })}
		m.help, _ = strconv.Unquote(parts[2]) // %q wrote it
		for _, label := range constLabel.FindAllStringSubmatch(parts[3], -1) {
			m.labels = append(m.labels, label[1])
		}
		switch {
		case m.kind != "":
		case strings.HasSuffix(name, "_total"):
			m.kind = "counter"
		default:
			m.kind = "gauge"
		}
		all[name] = m
	}
}

func (all metrics) rows() string {
	return lines(mapped(slices.Sorted(maps.Keys(all)), func(name string) string {
		m := all[name]
		return row(code(name), m.kind, strings.Join(mapped(m.labels, code), ", "), plain(m.help))
	}))
}

// checkNoMetricIsMissing finds metrics that only processes with other settings register. In a file that imports Prometheus, each
// string that looks like a sentence must be the help of a known metric.
func checkNoMetricIsMissing(t *testing.T, known ...metrics) {
	var helps []string
	for _, all := range known {
		for _, m := range all {
			helps = append(helps, m.help)
		}
	}
	files, err := productFiles()
	if err != nil {
		t.Fatal(err)
	}
	sentence := regexp.MustCompile(`^[A-Z0-9].* .*\.$`)
	for _, file := range files {
		if !slices.ContainsFunc(file.Imports, func(i *ast.ImportSpec) bool { return strings.HasSuffix(literal(i.Path), "client_golang/prometheus") }) {
			continue
		}
		for n := range ast.Preorder(file) {
			text := literal(n)
			if sentence.MatchString(text) && !slices.ContainsFunc(helps, func(help string) bool { return strings.Contains(help, text) }) {
				t.Errorf("package %s has a metric that no process of this test registers: %q", file.Name, text)
			}
		}
	}
}
