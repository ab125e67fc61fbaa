package sim

import (
	"fmt"
	"math/rand/v2"
	"slices"

	"github.com/kvasirdb/kvasir/internal/control/clusterstate"
	"github.com/kvasirdb/kvasir/internal/core/topology"
	adminv1 "github.com/kvasirdb/kvasir/proto/kvasir/admin/v1"
	topologyv1 "github.com/kvasirdb/kvasir/proto/kvasir/topology/v1"
)

// isConverted reports whether a conversion fills a successor of a namespace. The successor of a standby is filled by its pair.
func isConverted(t *topology.Topology, name string) bool {
	ns := t.Namespace(name)
	if ns == nil || ns.Standby.Role == topology.Following {
		return false
	}
	return slices.ContainsFunc(t.Namespaces, func(next topology.Namespace) bool { return next.Replaces == ns.ID })
}

// convert gives a tenant another kind, and waits for that. A conditional namespace never becomes plain again, so new shops take the
// place of some that were converted.
func (r *run) convert(rng *rand.Rand) {
	t := r.tenants.pick(rng, shop, oneOf(rng, shop, cache, scratch))
	at, before := t.primary.Load(), t.namespace()
	rule := r.mostlySharded(rng, oneOf(rng, partitionRules...))
	if !before.Conditional && rng.IntN(3) > 0 {
		rule = "key" // only this copy is made by joins
	}
	if before.Conditional && rule == before.Partition.String() {
		return
	}
	if _, ok := at.kvctl("namespace set %s --conditional --partition %s --force --wait=false", t.name, rule); !ok {
		at.awaitConversion(t.name) // the reply may have been lost
		return
	}
	if rng.IntN(6) == 0 {
		at.interruptConversion(rng)
	}
	if !at.awaitConversion(t.name) {
		return
	}
	after := at.topology().Namespace(t.name)
	if after.ID == before.ID {
		r.did("conversion that has ended early")
		return
	}
	r.did(fmt.Sprintf("conversion from %s to %s", namespaceKind(before), namespaceKind(after)))
	at.kvctl("namespace drop %s-before --yes", t.name)
	if t.purpose == shop && !t.paired.Load() && rng.IntN(2) == 0 && r.openTenant(rng, shop) {
		t.closed.Store(true)
	}
}

func namespaceKind(ns *topology.Namespace) string {
	if ns.Conditional {
		return "conditional " + ns.Partition.String()
	}
	return "plain " + ns.Partition.String()
}

// conversion returns the conversion that is under way at a site, or nil.
func (s *site) conversion() (*adminv1.ObservedOperation, error) {
	listed, err := within(ringQuestion, s.control.ListOperations, &adminv1.ListOperationsRequest{})
	for _, o := range listed.GetOperations() {
		if op := o.GetOperation(); op.GetKind() == clusterstate.KindConvert && !clusterstate.OperationState(op.GetState()).Ended() {
			return o, nil
		}
	}
	return nil, err
}

// interruptConversion aborts the conversion of a site after a while, or pauses it for a while.
func (s *site) interruptConversion(rng *rand.Rand) {
	pause(rng, 15)
	if o, _ := s.conversion(); o != nil {
		s.kvctl("operation %s %d", oneOf(rng, "pause", "abort"), o.GetOperation().GetId())
		pause(rng, 15)
	}
}

// awaitConversion resumes a conversion that is paused, and reports whether it has ended in time.
func (s *site) awaitConversion(name string) bool {
	return s.r.await(func() string {
		o, err := s.conversion()
		switch {
		case err != nil:
			return "the operations cannot be listed: " + err.Error()
		case o == nil && !isConverted(s.topology(), name):
			return ""
		case o.GetOperation().GetState() == topologyv1.Operation_STATE_PAUSED:
			s.kvctl("operation resume %d", o.GetOperation().GetId())
		}
		return fmt.Sprintf("the conversion of %s in %s has not ended: %v", name, s.name, o)
	})
}
