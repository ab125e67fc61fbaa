package node

import (
	"github.com/prometheus/client_golang/prometheus"

	"github.com/kvasirdb/kvasir/internal/node/replica"
	adminv1 "github.com/kvasirdb/kvasir/proto/kvasir/admin/v1"
)

// load returns how close the node is to its limit of requests, 0 to 1.
func (n *Node) load() float64 {
	f := n.coordinator.InFlight()
	return max(float64(f.Requests)/float64(f.MaxRequests), float64(f.WriteBytes)/float64(f.MaxWriteBytes))
}

// listHints describes the hints that this node keeps for a target, or for all targets if it is 0.
func (n *Node) listHints(target uint64) *adminv1.ListHintsResponse {
	t := n.fence.Topology()
	bounds, totals := n.hints.Bounds(), n.hints.Totals()
	resp := &adminv1.ListHintsResponse{
		Bytes: uint64(totals.Bytes), MaxBytes: uint64(bounds.Bytes), MaxCount: bounds.Count, MaxAgeMs: uint64(bounds.Age.Milliseconds()),
		Dropped: totals.Dropped(), Expired: totals.Lost[replica.LossExpired], Count: totals.Count, SampledAtMs: uint64(n.clock.Wall()),
	}
	for _, g := range n.hints.Groups() {
		if target != 0 && g.Target != target {
			continue
		}
		name := ""
		if ns := t.NamespaceByID(g.Namespace); ns != nil {
			name = ns.Name
		}
		resp.Groups = append(resp.Groups, &adminv1.HintGroup{
			Target: g.Target, Namespace: name, Vnode: g.Vnode, Count: g.Count, Bytes: uint64(g.Bytes), OldestMs: uint64(g.OldestMillis),
		})
	}
	return resp
}

// describeHints registers metrics of hints: those that the node keeps for others, and those that it has
// received.
func (n *Node) describeHints() {
	n.gauge("hints", "pending", "Hints kept for replicas that could not be reached.", func() float64 { return float64(n.hints.Totals().Count) })
	n.gauge("hints", "pending_bytes", "Bytes of the hints kept.", func() float64 { return float64(n.hints.Totals().Bytes) })
	n.gauge("hints", "limit_bytes", "Bytes of hints that are kept at most.", func() float64 { return float64(n.hints.Bounds().Bytes) })
	n.gauge("hints", "queued", "Lots of hints that wait to be written.", func() float64 { return float64(n.hints.Queued()) })
	n.counter("hints", "kept_total", "Hints that were written to disk.", nil, func() float64 { return float64(n.hints.Totals().Kept) })
	n.counter("hints", "delivered_total", "Hints that their target has taken.", nil, func() float64 { return float64(n.hints.Totals().Delivered) })
	for why := range replica.HintLosses {
		n.counter("hints", "lost_total", "Hints that were not kept or given up, by reason.", prometheus.Labels{"reason": why.String()},
			func() float64 { return float64(n.hints.Totals().Lost[why]) })
	}
	n.gauge("hints", "credit_bytes", "What the targets that get hints now would take in a second.", func() float64 { return float64(n.replayer.Credits()) })
	n.gauge("hints", "granted_bytes", "The credit that this node gave last to one that brought it hints.", func() float64 {
		_, granted := n.replica.HintIntake()
		return float64(granted)
	})
	n.counter("hints", "taken_bytes_total", "Bytes of hints that others have brought.", nil, func() float64 {
		taken, _ := n.replica.HintIntake()
		return float64(taken)
	})
	n.gauge("hints", "dirty_vnodes", "Vnodes that repair has to compare because hints for them were lost.", func() float64 { return float64(len(n.store.Dirty.List())) })
}
