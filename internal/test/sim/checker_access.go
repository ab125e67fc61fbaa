package sim

import (
	"slices"

	"github.com/kvasirdb/kvasir/internal/core/topology"
	"github.com/kvasirdb/kvasir/internal/test/invariant"
)

// revocation is an acknowledged loss of rights, or nil.
type revocation struct {
	user string
	// namespace is "" if the rights were lost for all namespaces.
	namespace string
	rights    topology.Rights
	// behind are the nodes that the response named, which may not know of the change.
	behind []string
	// over is set when the user may get the rights back.
	over bool
}

var rightFor = map[Kind]topology.Rights{
	OpGet: topology.Read, OpCopy: topology.Read, OpScan: topology.Read,
	OpPut: topology.Write, OpDelete: topology.Write, OpExpire: topology.Write,
}

func (r *revocation) concerns(op *Op) bool {
	return r != nil && r.user == op.Client && (r.namespace == "" || r.namespace == op.Namespace) && r.rights&rightFor[op.Kind] != 0
}

// holds reports whether a node must refuse what was lost. "" stands for all nodes.
func (r *revocation) holds(node string) bool {
	return r != nil && !r.over && (len(r.behind) == 0 || node != "" && !slices.Contains(r.behind, node))
}

// Revoked notes that a user has lost rights. There is one revocation at a time. restore must be called before the user
// may get the rights back.
func (c *Checker) Revoked(r *revocation) (restore func()) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.mu.revoked = r
	return func() {
		c.mu.Lock()
		defer c.mu.Unlock()
		c.mu.revoked, r.over = nil, true
	}
}

// refused checks invariant RevokedIsRefused for an operation that has returned.
// REQUIRES: c.mu is held.
func (c *Checker) refused(op *Op) {
	if (op.Outcome == OK || op.Outcome == NotFound) && op.revoked.holds(op.Receipt.Coordinator) {
		c.h.violate(invariant.RevokedIsRefused, "the user had lost the right to do this: %s", op)
	}
}
