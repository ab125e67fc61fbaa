// Command grafana prints the dashboard in kvasir.json. After a change here, run: go run ./deploy/grafana > deploy/grafana/kvasir.json
package main

import (
	"encoding/json"
	"log"
	"os"
	"strings"
)

type panel struct {
	title, unit, help string
	// empty is what the panel shows if it has no data although the cluster runs.
	empty string
	// queries are expressions and their legends in turn. CLUSTER and NODES stand for the matchers of the variables.
	queries []string
}

const (
	requests = "kvasir_coordinator_request_duration_seconds"
	// failures are the codes that are no answer to what was asked, as in the alerts.
	failures = "Unavailable|DeadlineExceeded|ResourceExhausted|Internal|DataLoss|Unknown|Aborted"
	idle     = "No requests in this time"
	hidden   = "No requests in this time, or Prometheus may not see single namespaces"
)

var rows = []struct {
	title  string
	panels []panel
}{
	{"Does it work?", []panel{
		{title: "Vnodes that cannot be used", unit: "short", help: "Above 0, requests for some keys fail. kvctl health says why.", queries: []string{
			"sum(min by (namespace) (kvasir_cluster_unwritable_vnodes{CLUSTER}))", "cannot be written",
			"sum(min by (namespace) (kvasir_cluster_unreadable_vnodes{CLUSTER}))", "cannot be read",
		}, empty: "Prometheus may not see single namespaces, or reaches no orchestrator"},
		{title: "Nodes", unit: "short", help: "A node is healthy if at least one orchestrator reaches it.", queries: []string{
			"sum(max by (node) (kvasir_cluster_node_healthy{CLUSTER}))", "healthy",
			"max(kvasir_orchestrator_nodes{CLUSTER})", "all",
		}},
		{title: "Failed requests", unit: "reqps", help: "Requests that a node could not serve. Clients repeat most of them at another node.", queries: []string{
			`sum by (code) (rate(` + requests + `_count{NODES, code=~"` + failures + `"}[$__rate_interval]))`, "{{code}}",
		}, empty: "No request has failed"},
		{title: "Alerts", unit: "short", help: "Those of deploy/prometheus/alerts.yml. Each says what to do. A pending one has not lasted long enough to fire.", queries: []string{
			`count by (alertname, alertstate) (ALERTS{alertname=~"Kvasir.*", cluster=~"$cluster|"})`, "{{alertname}} ({{alertstate}})",
		}, empty: "No alert, or Prometheus has not loaded alerts.yml"},
	}},
	{"How fast is it?", []panel{
		{title: "Requests", unit: "reqps", help: "Requests that nodes coordinate, through all ports.", queries: []string{
			"sum by (operation) (rate(" + requests + "_count{NODES}[$__rate_interval]))", "{{operation}}",
		}, empty: idle},
		{title: "Latency", unit: "s", help: "From the arrival at a node to its reply, of requests that succeeded.", queries: []string{
			quantile("0.5", "operation"), "{{operation}} p50", quantile("0.99", "operation"), "{{operation}} p99",
		}, empty: idle},
		{title: "Latency by node, p99", unit: "s", help: "A node that stands out has a slow disk, little CPU or a long way to the others.", queries: []string{
			quantile("0.99", "name"), "{{name}}",
		}, empty: idle},
	}},
	{"Who uses it?", []panel{
		{title: "Keys by namespace", unit: "reqps", help: "Keys that the ten busiest namespaces read and write.", queries: []string{
			busiest("requests_total", "namespace"), "{{namespace}}",
		}, empty: hidden},
		{title: "Bytes by namespace", unit: "Bps", help: "The size of requests and replies.", queries: []string{
			busiest("bytes_total", "namespace, direction"), "{{namespace}} {{direction}}",
		}, empty: hidden},
		{title: "Time by namespace", unit: "short", help: "Seconds of requests for each second, which is how many are under way.", queries: []string{
			busiest("request_seconds_total", "namespace"), "{{namespace}}",
		}, empty: hidden},
		{title: "Slow and refused by namespace", unit: "reqps", help: "kvctl slow says why requests are slow. Refusals are for overload, or for a limit of the namespace.", queries: []string{
			busiest("slow_requests_total", "namespace"), "{{namespace}} slow", busiest("aborted_requests_total", "namespace"), "{{namespace}} aborted",
			busiest("refused_total", "namespace"), "{{namespace}} refused",
		}, empty: hidden},
	}},
	{"Will it last?", []panel{
		{title: "CPU", unit: "percentunit", help: "The share of what each node may use. Add nodes before it stays above 80%.", queries: []string{
			"kvasir_node_cpu_utilization_ratio{NODES}", "{{name}}",
		}},
		{title: "Disk", unit: "percentunit", help: "The used share of each node's file system. A node refuses writes when it is almost full.", queries: []string{
			"1 - kvasir_storage_disk_available_bytes{NODES} / kvasir_storage_disk_capacity_bytes{NODES}", "{{name}}",
		}},
		{title: "Hints", unit: "bytes", help: "Writes that each node keeps for nodes that have missed them.", queries: []string{
			"kvasir_hints_pending_bytes{NODES}", "{{name}}",
		}},
		{title: "Replicas to restore or move", unit: "short", help: "Both return to 0 when the nodes are back and the ring has changed.", queries: []string{
			"min(kvasir_cluster_degraded_vnodes{CLUSTER})", "vnodes that lack a replica", "max(kvasir_ring_moves_left{CLUSTER})", "moves left",
		}},
		{title: "Stalls and refusals", unit: "short", help: "Above 0, disks or processors do not keep up.", queries: []string{
			"sum(rate(kvasir_storage_stalled_seconds_total{NODES}[$__rate_interval]))", "stalled seconds per second",
			"sum(rate(kvasir_coordinator_requests_refused_total{NODES}[$__rate_interval]))", "refused requests per second",
		}},
	}},
}

func quantile(q, by string) string {
	return "histogram_quantile(" + q + ", sum by (" + by + ", le) (rate(" + requests + `_bucket{NODES, code="OK"}[$__rate_interval])))`
}

func busiest(counter, by string) string {
	return "topk(10, sum by (" + by + ") (rate(kvasir_namespace_" + counter + "{NODES}[$__rate_interval])))"
}

type object = map[string]any

var (
	source   = object{"type": "prometheus", "uid": "${datasource}"}
	matchers = strings.NewReplacer("CLUSTER", `cluster="$cluster"`, "NODES", `cluster="$cluster", name=~"$name"`)
)

func (p panel) object(id int, place object) object {
	var targets []object
	for i := 0; i < len(p.queries); i += 2 {
		targets = append(targets, object{"refId": string(rune('A' + i/2)), "expr": matchers.Replace(p.queries[i]), "legendFormat": p.queries[i+1]})
	}
	defaults := object{"unit": p.unit, "min": 0}
	if p.empty != "" {
		defaults["noValue"] = p.empty
	}
	return object{
		"id": id, "type": "timeseries", "title": p.title, "description": p.help, "gridPos": place, "datasource": source, "targets": targets,
		"fieldConfig": object{"defaults": defaults, "overrides": []object{}},
	}
}

// dashboard lays the panels out on Grafana's grid, which is 24 wide.
func dashboard() ([]byte, error) {
	const height = 8
	var panels []object
	for r, row := range rows {
		top, n := r*(height+1), len(row.panels)
		panels = append(panels, object{
			"id": len(panels) + 1, "type": "row", "title": row.title, "collapsed": false, "panels": []object{}, "gridPos": object{"x": 0, "y": top, "w": 24, "h": 1},
		})
		for i, p := range row.panels {
			panels = append(panels, p.object(len(panels)+1, object{"x": 24 * i / n, "y": top + 1, "w": 24*(i+1)/n - 24*i/n, "h": height}))
		}
	}
	const onTimeChange = 2
	text, err := json.MarshalIndent(object{
		"uid": "kvasir", "title": "Kvasir", "tags": []string{"kvasir"}, "schemaVersion": 39, "refresh": "30s", "graphTooltip": 1,
		"time": object{"from": "now-3h", "to": "now"}, "annotations": object{"list": []object{}}, "panels": panels,
		"templating": object{"list": []object{
			{"name": "datasource", "label": "Data source", "type": "datasource", "query": "prometheus"},
			{"name": "cluster", "label": "Cluster", "type": "query", "datasource": source, "refresh": onTimeChange, "query": "label_values(kvasir_build_info, cluster)"},
			{
				"name": "name", "label": "Node", "type": "query", "datasource": source, "refresh": onTimeChange, "multi": true, "includeAll": true, "allValue": ".*",
				"current": object{"text": "All", "value": "$__all"}, "query": `label_values(kvasir_node_serving{cluster="$cluster"}, name)`,
			},
		}},
	}, "", "  ")
	return append(text, '\n'), err
}

func main() {
	text, err := dashboard()
	if err == nil {
		_, err = os.Stdout.Write(text)
	}
	if err != nil {
		log.Fatal(err)
	}
}
