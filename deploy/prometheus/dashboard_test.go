package prometheus_test

import (
	"encoding/json"
	"fmt"
	"net/url"
	"os"
	"regexp"
	"slices"
	"strings"
	"testing"

	"github.com/kvasirdb/kvasir/client"
	"github.com/kvasirdb/kvasir/internal/tools/devcluster"
)

type dashboard struct {
	Panels []struct {
		Type, Title, Description string
		Targets                  []struct{ Expr, LegendFormat string }
		FieldConfig              struct{ Defaults struct{ NoValue string } }
	}
	Templating struct {
		List []struct{ Name, Type, Query string }
	}
}

func readDashboard(t *testing.T) (d dashboard, text string) {
	t.Helper()
	b, err := os.ReadFile("../grafana/kvasir.json")
	if err == nil {
		err = json.Unmarshal(b, &d)
	}
	if err != nil {
		t.Fatal(err)
	}
	return d, string(b)
}

// Each variable that the dashboard uses exists, each panel says what it shows, and each alert appears in the panel for alerts.
func TestDashboardIsComplete(t *testing.T) {
	d, text := readDashboard(t)
	known := []string{"__rate_interval", "__all"}
	for _, v := range d.Templating.List {
		known = append(known, v.Name)
	}
	for _, m := range regexp.MustCompile(`\$\{?(\w+)`).FindAllStringSubmatch(text, -1) {
		if !slices.Contains(known, m[1]) {
			t.Errorf("there is no variable %s", m[1])
		}
	}
	for _, p := range d.Panels {
		if p.Type != "row" && (p.Description == "" || len(p.Targets) == 0) {
			t.Errorf("%s lacks a description or a query", p.Title)
		}
	}
	shown := regexp.MustCompile(`ALERTS\{alertname=~\\"([^\\]*)`).FindStringSubmatch(text)
	for _, a := range alerts(t) {
		if shown == nil || !regexp.MustCompile("^(?:"+shown[1]+")$").MatchString(a.Alert) {
			t.Errorf("no panel shows %s", a.Alert)
		}
	}
}

// showsData waits until each query of the dashboard has had a number, with the labels that its legend names. Meanwhile it makes
// requests that succeed and requests that fail, so that the panels which may be empty are not.
// REQUIRES: one of three nodes is down.
func (s *server) showsData(c *devcluster.Cluster) {
	s.t.Helper()
	db, err := client.New(s.t.Context(), []string{addresses(s.t, c, "data")[0].ClientAddr}, client.WithPatience(0))
	if err != nil {
		s.t.Fatal(err)
	}
	defer db.Close()
	d, _ := readDashboard(s.t)
	values := []string{"$__rate_interval", "1m"}
	for _, v := range d.Templating.List {
		if m := regexp.MustCompile(`^label_values\((.*), (\w+)\)$`).FindStringSubmatch(strings.NewReplacer(values...).Replace(v.Query)); m != nil {
			var found []string
			if err := s.ask("label/"+m[2]+"/values?match[]="+url.QueryEscape(m[1]), &found); err != nil || len(found) == 0 {
				s.t.Fatalf("the variable %s has no values: %v", v.Name, err)
			}
			values = append(values, "$"+v.Name, strings.Join(found, "|"))
		}
	}
	shown := map[string]bool{}
	s.eventually("every panel shows data", func() string {
		_, succeeded := db.Put(s.t.Context(), []byte("k"), nil)
		_, failed := db.Put(s.t.Context(), []byte("k"), nil, client.W("all"))
		var wrong []string
		for _, p := range d.Panels {
			for _, q := range p.Targets {
				if why := s.lacksData(strings.NewReplacer(values...).Replace(q.Expr), q.LegendFormat); why == "" {
					shown[q.Expr] = true
				} else if !shown[q.Expr] {
					wrong = append(wrong, fmt.Sprintf("%s: %s: %s (the puts: %v; %v)", p.Title, q.Expr, why, succeeded, failed))
				}
			}
		}
		return strings.Join(wrong, "\n")
	})
}

// lacksData returns why a query gives a panel nothing to show, or "".
func (s *server) lacksData(query, legend string) string {
	var got struct {
		Result []struct {
			Metric map[string]string
			Value  [2]any
		}
	}
	if err := s.ask("query?query="+url.QueryEscape(query), &got); err != nil {
		return err.Error()
	}
	for _, r := range got.Result {
		for _, label := range regexp.MustCompile(`\{\{(\w+)\}\}`).FindAllStringSubmatch(legend, -1) {
			if r.Metric[label[1]] == "" {
				return "no label " + label[1]
			}
		}
		if r.Value[1] != "NaN" {
			return ""
		}
	}
	return "no data"
}
