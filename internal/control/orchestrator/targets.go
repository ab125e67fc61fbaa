package orchestrator

import (
	"encoding/json"
	"net/http"

	"github.com/kvasirdb/kvasir/internal/core/topology"
)

// targetGroup is an admin server in the format of Prometheus' HTTP service discovery.
type targetGroup struct {
	Targets []string          `json:"targets"`
	Labels  map[string]string `json:"labels"`
}

// targetsOf returns the admin servers of a cluster: those of its orchestrators and of all
// registered nodes. So Prometheus follows when scaling adds and removes nodes.
func targetsOf(t *topology.Topology) []targetGroup {
	out := []targetGroup{}
	add := func(address, role, name, zone string) {
		out = append(out, targetGroup{[]string{address}, map[string]string{"cluster": t.ClusterID, "role": role, "name": name, "zone": zone}})
	}
	for _, o := range t.Orchestrators {
		add(o.AdminAddress, "orchestrator", o.Name, "") // Prometheus drops a label that is empty
	}
	for _, n := range t.Nodes {
		add(n.AdminAddress, n.Role.String(), n.Name, n.Zone)
	}
	return out
}

// serveTargets answers Prometheus. Before the cluster is founded, it returns an error, and
// Prometheus keeps the targets that it has.
func (o *Orchestrator) serveTargets(w http.ResponseWriter, _ *http.Request) {
	t := o.machine.topology()
	if t == nil {
		http.Error(w, "the cluster has not been founded", http.StatusServiceUnavailable)
		return
	}
	w.Header().Set("Content-Type", "application/json")
	json.NewEncoder(w).Encode(targetsOf(t)) // a client that has gone misses nothing
}
