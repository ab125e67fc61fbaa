package clusterlink

import (
	"cmp"
	"errors"
	"slices"
	"time"

	"github.com/kvasirdb/kvasir/internal/core/changelog"
	"github.com/kvasirdb/kvasir/internal/core/hlc"
	"github.com/kvasirdb/kvasir/internal/core/mutant"
	"github.com/kvasirdb/kvasir/internal/core/topology"
	replicav1 "github.com/kvasirdb/kvasir/proto/kvasir/replica/v1"
)

// state is what a cluster knows about the links of a namespace. This file has the rules by which it changes, and does no I/O.
type state struct {
	*replicav1.LinkState
	t         *topology.Topology
	namespace uint32
}

// follow gives the state the links and the term of its topology.
func (s state) follow() error {
	term := s.t.Term(s.namespace)
	if s.t.Epoch < s.Epoch { // what this node takes for removed may be new
		if s.Term != term || len(s.Links) != len(slices.Collect(s.t.LinksOf(s.namespace))) {
			return errOtherTerm
		}
	}
	links := map[uint64]*replicav1.LinkProgress{}
	for l := range s.t.LinksOf(s.namespace) {
		p := s.Links[l.ID]
		if p == nil && s.t.Epoch < s.Epoch {
			return errOtherTerm
		}
		if p == nil {
			p = &replicav1.LinkProgress{}
			for l.Receives && len(p.Checkpoints) < sharesOf(s.t) {
				p.Checkpoints = append(p.Checkpoints, &replicav1.LinkCheckpoint{})
			}
		}
		if links[l.ID] = p; s.Term != term {
			s.Settled = 0
			restart(p, 0)
		}
	}
	s.Term, s.Epoch, s.Links = term, max(s.Epoch, s.t.Epoch), links
	return nil
}

// restart forgets what has arrived, and has all records copied again (rule 8). It ends the leases, and keeps the positions.
func restart(p *replicav1.LinkProgress, peerTerm uint64) {
	p.PeerTerm, p.Pending, p.Received, p.Acknowledged = peerTerm, nil, 0, 0
	for _, c := range p.Checkpoints {
		c.Holder = 0
		beginCopy(c)
	}
}

func beginCopy(c *replicav1.LinkCheckpoint) {
	c.Copying, c.CopyToken, c.NewestBeforeCopy = true, nil, c.Newest
}

// complete returns up to when this cluster has every write of all its sources.
func (s state) complete() hlc.Timestamp {
	least := hlc.Max
	for _, l := range s.t.Sources(s.namespace) {
		least = min(least, hlc.Timestamp(s.Links[l.ID].Received))
	}
	return least
}

// bound returns up to when dead records may be certified (rule 5).
func (s state) bound() hlc.Timestamp {
	least := s.complete()
	if mutant.On("link-collects-unreceived") {
		least = hlc.Max
	}
	for l := range s.t.LinksOf(s.namespace) {
		if l.Sends && !mutant.On("link-collects-unsent") {
			least = min(least, hlc.Timestamp(s.Links[l.ID].Acknowledged))
		}
	}
	return least
}

// least returns the least of a timestamp in the positions of a link. That is 0 during a copy, and hlc.Max if the link does not receive.
func least(p *replicav1.LinkProgress, of func(*replicav1.LinkPosition) uint64) hlc.Timestamp {
	ts := hlc.Max
	for _, c := range p.Checkpoints {
		if ts = min(ts, hlc.Timestamp(of(c.Position))); c.Copying {
			return 0
		}
	}
	return ts
}

// errRolledBack says that the peer remembers a later state of this cluster than the present one (rule 11).
var errRolledBack = errors.New("this cluster has gone back to an earlier state, as after its disks were restored")

// errConfused says that the progress of a link may be about this cluster's own feed. Tombstones may be gone that the peer never got, so a
// copy would not be enough (rule 11).
var errConfused = errors.New("records may be missing, because both clusters advertise the same addresses, and an earlier version did not check which one answers")

// mayBeFalse reports whether the stored progress of a link may come from a version that took its own cluster for the peer. That needs an
// address that both clusters advertise, and a link without TLS: with TLS, the link's token is valid only in the peer.
func (s state) mayBeFalse(l *topology.Link) bool {
	p := s.Links[l.ID]
	if p.Identified || l.Route.Authority != "" {
		return false
	}
	return slices.ContainsFunc(s.t.Nodes, func(n topology.Node) bool { return slices.Contains(p.Report.GetAddresses(), n.Address) })
}

// maxSkew is more than the clocks within a cluster differ.
const maxSkew = 2 * time.Second

// hear takes in a report of a link's peer.
func (s state) hear(l *topology.Link, r *replicav1.LinkReport) error {
	p := s.Links[l.ID]
	switch {
	case mutant.On("link-ignores-rollback"):
	case r.Echo > p.Report.GetSequence():
		return errRolledBack
	case r.Sequence < p.Report.GetSequence() || r.Heard < p.Report.GetHeard() || r.Term < p.Report.GetTerm():
		return nil // it was overtaken, or the peer has gone back and will find that out
	}
	if p.Report = r; r.Term != p.PeerTerm {
		restart(p, r.Term)
	}
	if s.missing(l) != nil {
		return nil
	}
	// Rule 4: the rows of what the peer had settled are in its logs by the time of the report.
	p.Pending = cmp.Or(p.Pending, &replicav1.LinkReport{Now: r.Now, Settled: r.Settled, Complete: r.Complete, PeerTerm: r.PeerTerm})
	if read := changelog.Before(least(p, (*replicav1.LinkPosition).GetAllRead), maxSkew); uint64(read) < p.Pending.Now && !mutant.On("link-believes-early") {
		return nil
	}
	p.Received = max(p.Received, p.Pending.Settled)
	if p.Pending.PeerTerm == s.Term {
		p.Acknowledged = max(p.Acknowledged, p.Pending.Complete)
	}
	p.Pending = nil
	return nil
}

// missing returns a source of a link's peer that this cluster lacks (rule 9), or nil.
func (s state) missing(l *topology.Link) *replicav1.LinkSource {
	for _, other := range s.Links[l.ID].Report.GetSources() {
		if other.ClusterId != s.t.ClusterID && l.Misses(other.ClusterId, string(other.Prefix), s.t.Sources(s.namespace)) {
			return other
		}
	}
	return nil
}

// reportedAddresses is how many nodes a report names. They replace endpoints that are gone.
const reportedAddresses = 5

// report returns what the peer of a link is told.
func (s state) report(l *topology.Link, now hlc.Timestamp) *replicav1.LinkReport {
	p, members := s.Links[l.ID], s.t.Members()
	return &replicav1.LinkReport{
		Term: s.Term, PeerTerm: p.PeerTerm, Sequence: s.Sequence, Heard: p.Report.GetSequence(), Echo: p.Report.GetHeard(),
		Settled: s.Settled, Complete: uint64(s.complete()), Now: uint64(now), HasDead: s.HasDead, ClusterId: s.t.ClusterID,
		Sources: topology.Convert(s.t.Sources(s.namespace), func(l *topology.Link) *replicav1.LinkSource {
			return &replicav1.LinkSource{ClusterId: l.Peer, Name: l.Name, Prefix: []byte(l.Prefix)}
		}),
		Addresses: topology.Convert(members[:min(len(members), reportedAddresses)], func(n *topology.Node) string { return n.Address }),
		Paused:    l.Paused, Copying: copying(p), Problem: s.problem(l), BehindMs: behind(p, now), Conflicts: conflicts(p),
	}
}
