package coordinator

import (
	"cmp"
	"fmt"
	"slices"
	"strings"
	"time"

	"google.golang.org/grpc/codes"

	"github.com/kvasirdb/kvasir/internal/core/quorum"
	"github.com/kvasirdb/kvasir/internal/core/topology"
	"github.com/kvasirdb/kvasir/internal/transport/kverror"
)

// readOrder returns the slots that can be read now, the preferred ones first: those that do not move,
// since replies that include a moving slot never count as agreeing; those that are not slow; then this node; then those that reply fastest.
func (c *Coordinator) readOrder(slots []quorum.Slot) []int {
	alive := c.cfg.Peers.Alive
	order := make([]int, 0, len(slots))
	var ranks [quorum.MaxN]struct {
		moving  int
		slow    int
		typical time.Duration
	}
	for i, s := range slots {
		if s.Read == 0 || !alive(s.Read) {
			continue
		}
		order = append(order, i)
		r := &ranks[i]
		switch {
		case s.Write == [2]uint64{s.Read}: // it is alive
		case !s.Live(alive):
			r.moving = 2
		case s.Write[1] != 0:
			r.moving = 1
		}
		if c.cfg.Slow(s.Read) {
			r.slow = 1
		}
		if r.typical = -1; s.Read != c.cfg.Self {
			r.typical = c.latency.typical(s.Read)
		}
	}
	slices.SortStableFunc(order, func(a, b int) int {
		return cmp.Or(cmp.Compare(ranks[a].moving, ranks[b].moving), cmp.Compare(ranks[a].slow, ranks[b].slow), cmp.Compare(ranks[a].typical, ranks[b].typical))
	})
	return order
}

// writeTargets returns the distinct nodes that receive the writes of these slots, in order.
func writeTargets(slots []quorum.Slot) []uint64 {
	out := make([]uint64, 0, len(slots)+1)
	for _, s := range slots {
		for _, n := range s.Write {
			if n != 0 && !slices.Contains(out, n) {
				out = append(out, n)
			}
		}
	}
	return out
}

// names returns the sorted names of the nodes of slots for which is reports true.
func names(slots []quorum.Slot, t *topology.Topology, is func(node uint64) bool) (out []string) {
	for _, n := range writeTargets(slots) {
		if is(n) {
			out = append(out, t.NodeName(n))
		}
	}
	slices.Sort(out)
	return out
}

// notEnough is the error of a request that too few live replicas can serve.
func notEnough(live, need int, slots []quorum.Slot, t *topology.Topology, alive func(uint64) bool) error {
	down := names(slots, t, func(n uint64) bool { return !alive(n) })
	return kverror.Errorf(codes.Unavailable, kverror.ReasonNotEnoughReplicas, "%d of %d replicas are live, %d are needed; down: %s",
		live, len(slots), need, strings.Join(down, ", ")).
		With("live", live).With("needed", need).With("n", len(slots)).With("down", strings.Join(down, ","))
}

// shortOf is notEnough for a goal that the live slots do not meet. It names the region that has too few.
func shortOf(goal *quorum.Goal, live quorum.Set, slots []quorum.Slot, t *topology.Topology, alive func(uint64) bool) error {
	short := goal.Short(live)
	var there []quorum.Slot
	for i, s := range slots {
		if short.Slots.Has(i) {
			there = append(there, s)
		}
	}
	e := kverror.AsError(notEnough((live & short.Slots).Len(), int(short.Need), there, t, alive))
	if region := t.RegionOf(there[0].Write[0]); goal.Placed() {
		e.Message = fmt.Sprintf("in region %s, %s", region, e.Message)
		return e.With("region", region)
	}
	return e
}

func setOf(slots []int) (set quorum.Set) {
	for _, slot := range slots {
		set |= 1 << slot
	}
	return set
}

// strongIn returns the region for a receipt that is strong only there, or "".
func strongIn(region string, everywhere, there quorum.Strength) string {
	if everywhere == quorum.Eventual && there == quorum.Strong {
		return region
	}
	return ""
}

// readFailed is the error of a read that too few slots have replied to.
func readFailed(got, want, n int, cause error) error {
	e := kverror.Errorf(codes.Unavailable, kverror.ReasonReadFailed, "%d of the %d required replicas answered", got, want)
	if cause != nil {
		e.Message += ": " + kverror.AsError(cause).Message
	}
	return e.With("answered", got).With("needed", want).With("n", n)
}
