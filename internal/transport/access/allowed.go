package access

import "github.com/kvasirdb/kvasir/internal/core/topology"

// WouldBeAllowed reports whether the caller has some rights in a namespace. It notes nothing, so it only serves to choose which
// request to make: that request is still checked.
func (c *Caller) WouldBeAllowed(t *topology.Topology, namespace string, want topology.Rights) bool {
	return !c.enforced(t) || includes(c.rights(t, namespace), want)
}
