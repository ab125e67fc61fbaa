package connect

import (
	"cmp"
	"slices"

	"github.com/kvasirdb/kvasir/internal/core/topology"
	topologyv1 "github.com/kvasirdb/kvasir/proto/kvasir/topology/v1"
)

// learnOrchestrators adds the cluster's other orchestrators to a context that names one of them. The context then still leads to the
// cluster after that one has been replaced. A context that names only nodes or a proxy stays as it is.
func (c *Connection) learnOrchestrators(t *topologyv1.Topology) {
	current := topology.Convert(t.GetOrchestrators(), (*topologyv1.Orchestrator).GetAddress)
	c.changeEndpoints(func(endpoints []string) []string {
		if !slices.ContainsFunc(current, func(address string) bool { return slices.Contains(endpoints, address) }) {
			return endpoints
		}
		for _, address := range current {
			if !slices.Contains(endpoints, address) {
				endpoints = append(endpoints, address)
			}
		}
		return endpoints
	})
}

// ForgetEndpoint removes an address from the context in use, unless it is the only one.
func (c *Connection) ForgetEndpoint(address string) {
	c.changeEndpoints(func(endpoints []string) []string {
		return slices.DeleteFunc(endpoints, func(e string) bool { return e == address })
	})
}

// changeEndpoints changes those of the context in use, if the command's endpoints come from it. It ignores errors: the command does not
// depend on the change, and the file may be read-only.
func (c *Connection) changeEndpoints(change func([]string) []string) {
	if len(c.Endpoints) > 0 || c.Getenv("KVCTL_ENDPOINTS") != "" {
		return
	}
	apply := func(all *Contexts) (changed bool) {
		name := cmp.Or(c.Context, c.Current, all.Current)
		at := all.ByName[name]
		next := change(slices.Clone(at.Endpoints))
		if len(next) == 0 || slices.Equal(next, at.Endpoints) {
			return false
		}
		at.Endpoints = next
		all.ByName[name] = at
		return true
	}
	// Usually nothing changes, and the file is neither locked nor written.
	if all, err := c.Config.LoadContexts(); err != nil || !apply(all) {
		return
	}
	_ = c.Config.ChangeContexts(func(all *Contexts) error {
		apply(all)
		return nil
	})
}
