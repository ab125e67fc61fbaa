package coordinator

import (
	"context"
	"slices"
	"time"

	"google.golang.org/grpc/codes"

	"github.com/kvasirdb/kvasir/internal/core/mutant"
	"github.com/kvasirdb/kvasir/internal/core/quorum"
	"github.com/kvasirdb/kvasir/internal/core/record"
	"github.com/kvasirdb/kvasir/internal/core/topology"
	"github.com/kvasirdb/kvasir/internal/transport/kverror"
	kvv1 "github.com/kvasirdb/kvasir/proto/kvasir/kv/v1"
	replicav1 "github.com/kvasirdb/kvasir/proto/kvasir/replica/v1"
)

// repairHedgeDelay is how long a blocking repair waits for the replicas that were read before it sends the
// record to the others, too.
const repairHedgeDelay = 200 * time.Millisecond

// readRepair is the read repair that follows a quorum read.
type readRepair struct{ *keyRead }

// repair brings stale replicas up to what a read found, as the repair mode says.
//
// If it blocks, it returns once slotsToHold slots hold the winner, where a moving slot counts with both
// its nodes. Any later read of R slots then includes one of them, in whatever phase of a move. Repairing
// only the stale ones among the R would let later reads go back to an older value.
func (k readRepair) repair() error {
	if k.winner.Kind == 0 || k.job.repair == topology.RepairOff {
		return nil
	}
	holders, stale := k.holders()
	for _, n := range stale {
		k.trace.add(kvv1.TraceEvent_KIND_STALE, k.name(n), "does not have %s", k.winner.Version)
	}
	blocking := k.job.repair == topology.RepairBlocking && k.goal.Need > 1
	targets := k.repairTargets(holders, stale, blocking)
	if len(targets) == 0 {
		return nil
	}
	k.c.metrics.repairs.Inc()
	if !blocking {
		_, _ = k.startRepair(holders, targets) // if this fails, the next read finds the stale replicas again
		return nil
	}
	tried := targets
	for first := true; ; first = false {
		w, err := k.startRepair(holders, targets)
		if err != nil {
			return err
		}
		late := false
		timeout := repairHedgeDelay
		if !first {
			timeout = time.Until(k.run.deadline)
		}
		err = k.run.within(timeout, func() error {
			err := w.wait()
			late = k.run.err() != nil
			return err
		})
		if err == nil {
			k.repaired += len(targets)
			return nil
		}
		if _, ok := err.(*staleError); ok {
			return err
		}
		// A replica that cannot store the record, since its disk is full or hangs, must not fail a read if
		// there are enough slots beyond R. A replica that is only late gets the record again: either reply counts.
		holders = w.holdersNow()
		rest := slices.DeleteFunc(writeTargets(w.slots), func(n uint64) bool {
			return slices.Contains(holders, n) || !late && slices.Contains(tried, n)
		})
		if len(rest) == 0 || k.run.err() != nil {
			return kverror.Errorf(codes.Unavailable, kverror.ReasonRepairFailed,
				"replicas are stale and too few of them could be repaired: %s; read again, or with read repair off", err).
				With("needed", w.need()).With("n", w.goals[0].N)
		}
		targets, tried = rest, append(tried, rest...)
	}
}

// startRepair sends the winner to targets. The write finishes the trace.
func (k readRepair) startRepair(holders, targets []uint64) (*replicatedWrite, error) {
	for _, n := range targets {
		k.trace.add(kvv1.TraceEvent_KIND_REPAIR, k.name(n), "is sent %s", k.winner.Version)
	}
	if mutant.On("repair-writes-older") {
		for _, a := range k.found {
			if a.Record.Kind != 0 && record.CompareHeaders(a.Record, k.winner) < 0 {
				older := a.Record
				older.Payload = nil
				k.raw = record.Encode(older)
			}
		}
	}
	w, err := k.c.newWrite(writeJob{
		topology: k.topology, namespace: k.namespace, vnode: k.vnode,
		entries: []*replicav1.Entry{{Key: k.key, Record: k.raw}},
		source:  replicav1.Source_SOURCE_REPAIR, readAt: k.readAt,
		goals: k.goals(), holders: holders, targets: targets, trace: k.trace, run: k.run,
	})
	if err == nil {
		k.background = true
		w.send()
	}
	return w, err
}

// holders returns the nodes that replied with the winner, and the stale ones, which replied with less.
func (k readRepair) holders() (holders, stale []uint64) {
	for _, a := range k.found {
		if k.holdsWinner(a) {
			holders = append(holders, a.node)
		} else {
			stale = append(stale, a.node)
		}
	}
	return holders, stale
}

// goals are the slots that must hold what is repaired: while N changes, for reads of either number of
// slots.
func (k readRepair) goals() quorum.Goals {
	if k.goal.Placed() && !mutant.On("repair-waits-for-far-slots") { // no slot is waited for that the quorum does not count
		goals := k.namespace.WritesFrom(k.c.regionIn(k.topology, k.namespace), k.job.quorum.Or(k.namespace.R))
		for i, g := range goals {
			goals[i] = g.Resized(heldInRegion)
		}
		return goals
	}
	goals := quorum.Goals{{N: k.namespace.N, Need: k.slotsToHold()}}
	if n := k.namespace.AlsoN; n > 0 {
		goals[1] = quorum.Goal{N: n, Need: k.slotsToHoldOf(n)}
	}
	return goals
}

// repairTargets returns the nodes to send the winner to.
func (k readRepair) repairTargets(holders, stale []uint64, blocking bool) []uint64 {
	targets := slices.Clone(stale)
	if !blocking || mutant.On("repair-only-stale") {
		return targets
	}
	add := func(nodes []uint64) {
		for _, n := range nodes {
			if n != 0 && !slices.Contains(holders, n) && !slices.Contains(targets, n) {
				targets = append(targets, n)
			}
		}
	}
	counted := make([]bool, len(k.slots))
	for _, a := range k.found {
		counted[a.slot] = true
		add(k.slots[a.slot].Write[:])
	}
	if len(targets) == 0 {
		return nil // all that were asked agree
	}
	if k.namespace.AlsoN > 0 {
		// Reads of the other number of slots must find it as well.
		add(writeTargets(k.topology.Slots(k.vnode, k.namespace.Wide())))
		return targets
	}
	if k.goal.Placed() {
		return targets // slotsToAsk has seen to it that these are enough
	}
	have := len(k.found)
	for _, live := range []bool{true, false} {
		for slot := range k.slots {
			if have < k.slotsToHold() && !counted[slot] && k.slots[slot].Live(k.c.cfg.Peers.Alive) == live {
				add(k.slots[slot].Write[:])
				have++
			}
		}
	}
	return targets
}

// compareRest asks the slots beyond R for their headers, after the answer, and repairs stale ones.
func (k readRepair) compareRest(order []int) {
	c := k.c
	if !c.checks.TryAcquire(1) {
		return
	}
	k.background = true
	c.background.Go(func() {
		defer c.checks.Release(1)
		ctx, cancel := context.WithTimeout(context.Background(), requestTimeout)
		defer cancel()
		rest := readRepair{k.again(c.ownGoroutine(ctx), order)}
		rest.fullAsked = true
		rest.collectAll() // slots that fail cannot be compared
		rest.winner, rest.raw = k.winner, k.raw
		var stale []uint64
		newer := false
		for _, r := range rest.found {
			d := record.CompareHeaders(r.Record, k.winner)
			if newer = newer || d > 0; d < 0 {
				stale = append(stale, r.node)
			}
		}
		if newer {
			rest.repairAll()
		} else if len(stale) > 0 {
			holders, _ := k.holders()
			c.metrics.repairs.Inc()
			if _, err := rest.startRepair(holders, stale); err == nil {
				return // the write finishes the trace
			}
		}
		k.trace.finish()
	})
}

// repairAll reads every slot, and repairs without anybody waiting.
func (k readRepair) repairAll() {
	all := readRepair{k.again(k.run, k.c.readOrder(k.slots))}
	all.trace, all.job.repair = nil, topology.RepairAsync
	all.collectAll()
	all.decide()
	if all.fetch() == nil {
		_ = all.repair() // it does not block, and so does not fail
	}
}
