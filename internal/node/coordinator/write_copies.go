package coordinator

import (
	"slices"
	"strings"

	"google.golang.org/grpc/codes"

	"github.com/kvasirdb/kvasir/internal/core/mutant"
	"github.com/kvasirdb/kvasir/internal/core/topology"
	"github.com/kvasirdb/kvasir/internal/transport/kverror"
)

// Copies for reports get every write, and count in no quorum. No write is acknowledged while a copy lacks
// it that writes have to wait for, until the topology says otherwise. By then the lease of the copy's node
// is over (invariant ExactReports).

// checkCopies refuses a write that has to wait for a copy whose node is down.
func (w *replicatedWrite) checkCopies() error {
	if w.namespace.Reporting.Policy != topology.ReportingBlock {
		return nil
	}
	var down []string
	for _, c := range w.copies {
		if w.awaited(c) && !w.c.cfg.Peers.Alive(c.Node) {
			down = append(down, w.name(c.Node))
		}
	}
	if len(down) == 0 {
		return nil
	}
	return kverror.Errorf(codes.Unavailable, kverror.ReasonNotEnoughReplicas,
		"writes to namespace %s wait for its copies on reporting nodes, and %s is down: start it, or let writes continue without it with kvctl namespace set %s --reporting degrade",
		w.namespace.Name, strings.Join(down, ", "), w.namespace.Name).
		With("down", strings.Join(down, ",")).With("reporting", true)
}

// isCopy reports whether a node has one of the copies.
func (w *replicatedWrite) isCopy(node uint64) bool {
	return slices.ContainsFunc(w.copies, func(c topology.Copy) bool { return c.Node == node })
}

// awaited reports whether the write has to wait for a copy: it had to when it began, and the
// present topology still says so.
func (w *replicatedWrite) awaited(c topology.Copy) bool {
	if !c.State.Awaited() {
		return false
	}
	now := w.c.cfg.Fence.Topology()
	if now.Epoch <= w.topology.Epoch {
		return true
	}
	if int(w.vnode) >= len(now.Ring) {
		return false
	}
	present, ok := now.Copy(w.vnode, w.namespace.ID, c.Node)
	return ok && present.State.Awaited() && !(present.State == topology.Evicting && mutant.On("ack-before-eviction"))
}

// lacking returns the nodes whose copies the write has to wait for and that have not acknowledged it.
// REQUIRES: w.mu is held.
func (w *replicatedWrite) lacking() (nodes []uint64) {
	for _, c := range w.copies {
		if !slices.Contains(w.mu.Acked, c.Node) && w.awaited(c) {
			nodes = append(nodes, c.Node)
		}
	}
	return nodes
}

// evaluateCopies is evaluate for a write that enough slots have.
// REQUIRES: w.mu is held.
func (w *replicatedWrite) evaluateCopies() (settled bool, _ error) {
	lacking := w.lacking()
	failed := len(lacking) > 0 && !slices.ContainsFunc(lacking, func(n uint64) bool { return !slices.Contains(w.mu.Failed, n) })
	switch {
	case len(lacking) == 0:
		return true, nil
	case failed && w.mu.Stale > 0:
		w.mu.abandoned = true
		return true, &staleError{w.withoutCopies(lacking, copyStale), w.mu.Stale, w.mu.StaleBy}
	case failed && w.namespace.Reporting.Policy == topology.ReportingBlock:
		return true, w.withoutCopies(lacking, copyFailed)
	}
	return false, nil
}

// Why the outcome of a write is unknown that enough slots have, but not all copies.
const (
	copyFailed = "write outcome unknown: %d replicas acknowledged, of %d required, but the copy for reports on %s failed; " +
		"the write may or may not have taken effect"
	copyStale = "write outcome unknown: %d replicas acknowledged, of %d required, but the copy for reports on %s did not before the topology changed; " +
		"the write may or may not have taken effect"
	copyLate = "write outcome unknown: %d replicas acknowledged, of %d required, but the copy for reports on %s did not in time; " +
		"the write may or may not have taken effect"
	copyNotEvicted = "write outcome unknown: %d replicas acknowledged, of %d required, but the copy for reports on %s did not in time, and was not evicted " +
		"(kvctl cluster status shows whether the orchestrators have a leader); the write may or may not have taken effect"
)

// withoutCopies is the error of such a write. sentence is one of the above.
// REQUIRES: w.mu is held.
func (w *replicatedWrite) withoutCopies(lacking []uint64, sentence string) error {
	names := topology.Convert(lacking, w.name)
	acked := w.mu.AckedSlots()
	return kverror.Errorf(codes.Unavailable, kverror.ReasonOutcomeUnknown, sentence, acked, w.need(), strings.Join(names, ", ")).
		With("acknowledged", acked).With("needed", w.need()).With("n", w.goals[0].N).With("reporting", strings.Join(names, ","))
}

// wakeOnNewTopology wakes the write when another topology may no longer ask for its copies.
func (w *replicatedWrite) wakeOnNewTopology() (stop func()) {
	if len(w.copies) == 0 {
		return func() {}
	}
	return w.c.cfg.Fence.OnAdvance(w.run.wake)
}

// evict asks for the eviction of the copies that the write still waits for, if writes may continue without them. It is
// called again and again, since the orchestrators may have no leader.
func (w *replicatedWrite) evict() {
	if w.namespace.Reporting.Policy != topology.ReportingDegrade {
		return
	}
	w.mu.Lock()
	lacking := w.lacking()
	w.mu.Unlock()
	for _, n := range lacking {
		w.c.cfg.Evict(Laggard{Namespace: w.namespace.ID, Vnode: w.vnode, Node: n})
	}
}

// Laggard is a copy that writes wait for.
type Laggard struct {
	Namespace, Vnode uint32
	Node             uint64
}
