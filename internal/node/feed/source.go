package feed

import (
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"

	"github.com/kvasirdb/kvasir/internal/core/hlc"
	"github.com/kvasirdb/kvasir/internal/core/mutant"
	"github.com/kvasirdb/kvasir/internal/core/quorum"
	"github.com/kvasirdb/kvasir/internal/core/topology"
	replicav1 "github.com/kvasirdb/kvasir/proto/kvasir/replica/v1"
)

// source is a node whose log is read.
type source struct {
	node uint64
	// vnodes are those of which it answers reads. A node that slots only move to has none.
	vnodes []uint32
	// moving are the vnodes of a conditional namespace for which it is the other node of a slot. The end of the move may decide a round
	// that only this node of the slot has accepted, so its rows are read, too.
	moving []uint32
	// through is up to when its log is closed, and all rows have come. begins has for each vnode after when it has all rows.
	through hlc.Timestamp
	begins  []uint64
	// followCursor asks for the rows that have arrived since the last call. While unread is not 0, the rows after that time must be read
	// from disk first, and through then becomes closed.
	followCursor   uint64
	unread, closed hlc.Timestamp
	// wanted is what the log was asked to close when it closed that.
	wanted hlc.Timestamp
	// asked is when the call that is under way was sent, or zero. None is sent before next.
	asked, next time.Time
	failure     error
	// span is about how much time a page of its log covers, or 0. A replica that is asked for more reads several pages to find the first.
	span hlc.Timestamp
}

// adaptSpan aims at pages that are nearly full.
func (s *source) adaptSpan(call *replicav1.Changes, page *replicav1.ChangesResult) {
	switch {
	case page.GetCut() > call.GetAfter():
		s.span = hlc.Timestamp(page.GetCut()-call.GetAfter())/4*3 + 1
	case page.SizeVT() < int(call.GetLimitBytes())/4 && call.GetUntil() < call.GetClose():
		s.span *= 2
	}
}

// sources are the nodes of some vnodes, by one topology.
type sources struct {
	topology  *topology.Topology
	namespace *topology.Namespace
	cover     quorum.Cover
	byNode    map[uint64]*source
	// slots has those of each vnode.
	slots [][]slotSource
}

// slotSource is a slot. It has no reader while it is being rebuilt.
type slotSource struct {
	reader, other *source
	index         int // in reader.vnodes
}

func newSources(t *topology.Topology, ns *topology.Namespace, vnodes []uint32) *sources {
	s := &sources{topology: t, namespace: ns, cover: ns.Cover(), byNode: map[uint64]*source{}}
	of := func(node uint64) *source {
		if s.byNode[node] == nil {
			s.byNode[node] = &source{node: node}
		}
		return s.byNode[node]
	}
	for _, v := range vnodes {
		slots := make([]slotSource, ns.N)
		for i, slot := range t.Slots(v, ns.N) {
			if slot.Read == 0 {
				continue
			}
			reader := of(slot.Read)
			slots[i], reader.vnodes = slotSource{reader: reader, index: len(reader.vnodes)}, append(reader.vnodes, v)
			for _, n := range slot.Write {
				if n != 0 && n != slot.Read && !mutant.On("feed-both") {
					if slots[i].other = of(n); ns.Conditional {
						of(n).moving = append(of(n).moving, v)
					}
				}
			}
		}
		s.slots = append(s.slots, slots)
	}
	return s
}

// unchangedIn reports whether a newer topology has the same sources.
func (s *sources) unchangedIn(t *topology.Topology, ns *topology.Namespace) bool {
	return ns.ChangedEpoch <= s.topology.Epoch && !slices.ContainsFunc(t.Ring, func(v topology.Vnode) bool { return v.ChangedEpoch > s.topology.Epoch })
}

// allNodes reports whether a slot has a log, and its nodes meet a condition.
func (s slotSource) allNodes(meet func(*source) bool) bool {
	return s.reader != nil && meet(s.reader) && (s.other == nil || meet(s.other))
}

// begins returns after when the log of a slot has all rows, or 0 if that is not known.
func (s slotSource) begins() hlc.Timestamp {
	if s.reader == nil || s.index >= len(s.reader.begins) || mutant.On("feed-begin") {
		return 0
	}
	return hlc.Timestamp(s.reader.begins[s.index])
}

// through returns up to when a slot is closed and read, or 0 if its log begins after from. Both nodes of a slot that moves have to
// close, or the newcomer could take over and accept what the old node had closed (rule 3).
func (s slotSource) through(from hlc.Timestamp) hlc.Timestamp {
	switch {
	case s.reader == nil || s.begins() > from:
		return 0
	case s.other != nil:
		return min(s.reader.through, s.other.through)
	}
	return s.reader.through
}

// isCover reports whether the logs of some slots let the watermark advance (rule 3).
func (s *sources) isCover(logs quorum.Set) bool {
	return s.cover.MetBy(logs) || mutant.On("feed-one") && logs != 0
}

func slotsWhere(slots []slotSource, meets func(slotSource) bool) quorum.Set {
	return quorum.First(len(slots)).Where(func(i int) bool { return meets(slots[i]) })
}

// through returns up to when enough slots of every vnode are closed and read, and up to when all are.
func (s *sources) through(from hlc.Timestamp, suffice func(quorum.Set) bool) (enough, all hlc.Timestamp) {
	enough, all = hlc.Max, hlc.Max
	for _, slots := range s.slots {
		var best hlc.Timestamp
		for _, slot := range slots {
			t := min(enough, slot.through(from))
			if all = min(all, t); t > best && suffice(slotsWhere(slots, func(o slotSource) bool { return o.through(from) >= t })) {
				best = t
			}
		}
		enough = best
	}
	return enough, all
}

// coveredFrom returns the earliest time after which enough logs of every vnode may have all rows (rule 7).
func (s *sources) coveredFrom(enough func(quorum.Set) bool) (latest hlc.Timestamp) {
	for _, slots := range s.slots {
		best := hlc.Max
		for _, slot := range slots {
			if t := max(latest, slot.begins()); t < best && enough(slotsWhere(slots, func(o slotSource) bool { return o.begins() <= t })) {
				best = t
			}
		}
		latest = best
	}
	return latest
}

// latestBeginning returns the time after which all logs that have answered have all rows.
func (s *sources) latestBeginning() (latest hlc.Timestamp) {
	for _, slots := range s.slots {
		for _, slot := range slots {
			latest = max(latest, slot.begins())
		}
	}
	return latest
}

// slowNodeTimeout is how long the watermark waits for a node that is not needed.
const slowNodeTimeout = 2 * time.Second

// responsive reports whether a node is expected to answer soon.
func (s *source) responsive(now time.Time) bool {
	return s.failure == nil && (s.asked.IsZero() || now.Sub(s.asked) < slowNodeTimeout)
}

// allResponsive reports whether every slot has a log that can be read.
func (s *sources) allResponsive(now time.Time) bool {
	for _, slots := range s.slots {
		if slices.ContainsFunc(slots, func(s slotSource) bool { return s.reader == nil || !s.reader.responsive(now) }) {
			return false
		}
	}
	return true
}

// stallReason returns why too few logs can be read from a time on, or "" if enough can.
func (s *sources) stallReason(from hlc.Timestamp, answers func(*source) bool, enough func(quorum.Set) bool) string {
	short, fewest, down := 0, quorum.First(s.namespace.N), map[string]bool{}
	for _, slots := range s.slots {
		usable := slotsWhere(slots, func(slot slotSource) bool { return slot.allNodes(answers) && slot.begins() <= from })
		if enough(usable) {
			continue
		}
		if short++; usable.Len() < fewest.Len() {
			fewest = usable
		}
		for _, slot := range slots {
			for _, n := range []*source{slot.reader, slot.other} {
				if n != nil && !answers(n) {
					down[s.topology.NodeName(n.node)] = true
				}
			}
		}
	}
	if short == 0 {
		return ""
	}
	missed, where := s.cover.Missed(fewest), ""
	part := missed.Short(fewest)
	if missed.Placed() {
		where = " in region " + s.namespace.Layout.Names(part.Slots)
	}
	text := fmt.Sprintf("too few replicas are live in %d of %d vnodes: some have %d%s, and %d are needed", short, len(s.slots), (fewest & part.Slots).Len(), where, part.Need)
	if len(down) > 0 {
		text += "; down: " + strings.Join(slices.Sorted(maps.Keys(down)), ", ")
	}
	return text
}
