package clusterlink

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"time"

	"github.com/kvasirdb/kvasir/internal/core/hlc"
	"github.com/kvasirdb/kvasir/internal/core/topology"
	adminv1 "github.com/kvasirdb/kvasir/proto/kvasir/admin/v1"
	replicav1 "github.com/kvasirdb/kvasir/proto/kvasir/replica/v1"
)

// List returns the status of all links.
func (s *Service) List(ctx context.Context) (*adminv1.ListLinksResponse, error) {
	t, resp := s.cfg.Topology(), &adminv1.ListLinksResponse{Now: uint64(s.now())}
	for _, l := range t.Links {
		if why := t.WhyStopped(&l); why != "" {
			resp.Links = append(resp.Links, stopped(&l, why))
			continue
		}
		switch st, err := s.states.read(ctx, l.NamespaceID); {
		case err == errNotConnected, err == errOtherTerm, err == nil && st.Links[l.ID] == nil:
			resp.Links = append(resp.Links, &adminv1.LinkStatus{Id: l.ID, State: topology.LinkStarting})
		case err != nil:
			return nil, err
		default:
			resp.Links = append(resp.Links, st.status(&l, s.now()))
		}
	}
	return resp, nil
}

// Supervised returns the last status of the links that this node supervises. It does not block.
func (s *Service) Supervised() (out []*adminv1.LinkStatus) {
	for _, status := range s.supervised.Range {
		out = append(out, status.(*adminv1.LinkStatus))
	}
	return out
}

func stopped(l *topology.Link, why string) *adminv1.LinkStatus {
	return &adminv1.LinkStatus{Id: l.ID, State: topology.LinkStopped, Problem: why + resetAdvice(l)}
}

func resetAdvice(l *topology.Link) string {
	return fmt.Sprintf(": begin again with kvctl link reset %s -n %s, or remove the link", l.Name, l.Namespace)
}

// maxClockDifference is how far the clocks of two clusters may differ before people are told.
const maxClockDifference = 5 * time.Second

func (s state) status(l *topology.Link, now hlc.Timestamp) *adminv1.LinkStatus {
	if why := s.t.WhyStopped(l); why != "" {
		return stopped(l, why)
	}
	p := s.Links[l.ID]
	out := &adminv1.LinkStatus{
		Id: l.ID, State: topology.LinkRunning, Problem: s.problem(l), BehindMs: behind(p, now), InterruptedMs: p.InterruptedMs,
		Conflicts: conflicts(p), PeerConflicts: p.Report.GetConflicts(), Watermark: uint64(least(p, (*replicav1.LinkPosition).GetWatermark)),
	}
	if p.Report != nil && p.Problem == "" {
		out.PeerBehindMs = p.Report.BehindMs
	}
	switch ahead := time.Duration(p.ClockAheadMs) * time.Millisecond; {
	case l.Paused:
		out.State, out.Problem = topology.LinkPaused, "continue with kvctl link resume "+l.Name
	case p.Cut:
		out.State = topology.LinkCut
	case p.Problem == "" && p.Report.GetPaused():
		out.State, out.Problem = topology.LinkPaused, "continue with kvctl link resume in cluster "+l.Name
	case out.Problem != "":
		out.State = topology.LinkStalled
	case p.Report.GetProblem() != "":
		out.State, out.Problem = topology.LinkStalled, fmt.Sprintf("%s reports: %s", l.Name, p.Report.GetProblem())
	case p.PeerTerm == 0 || p.Report.GetPeerTerm() != s.Term:
		out.State = topology.LinkStarting
	case ahead > maxClockDifference:
		out.Problem = fmt.Sprintf("the clock of %s is %s ahead, so its writes wait that long: check the clocks of both clusters", l.Name, ahead.Round(time.Second))
	case ahead < -maxClockDifference:
		out.Problem = fmt.Sprintf("the clock of %s is %s behind, so its writes lose conflicts: check the clocks of both clusters", l.Name, -ahead.Round(time.Second))
	}
	if out.State == topology.LinkRunning && (copying(p) || p.Report.GetCopying()) {
		out.State = topology.LinkCopying
	}
	return out
}

// problem returns what hinders this end of a link, or "".
func (s state) problem(l *topology.Link) string {
	p := s.Links[l.ID]
	problem := p.Problem
	if other := s.missing(l); other != nil && problem == "" {
		return fmt.Sprintf("%s also receives from %s, whose writes it does not pass on: link with %[2]s, too, or remove that link", l.Name, other.Name)
	}
	for _, c := range p.Checkpoints {
		problem = cmp.Or(problem, c.Problem)
	}
	return problem
}

func copying(p *replicav1.LinkProgress) bool {
	return slices.ContainsFunc(p.Checkpoints, (*replicav1.LinkCheckpoint).GetCopying)
}

func conflicts(p *replicav1.LinkProgress) (sum uint64) {
	for _, c := range p.Checkpoints {
		sum += c.Conflicts
	}
	return sum
}

// behind returns how many milliseconds the writes of the peer take to arrive, or nil if that is not known. During a long copy, the
// records that are missing are at least as old as the copy.
func behind(p *replicav1.LinkProgress, now hlc.Timestamp) *uint64 {
	if copying(p) && p.CopyingMs > uint64(topology.LinkFarBehind.Milliseconds()) {
		return new(p.CopyingMs)
	}
	sent := least(p, (*replicav1.LinkPosition).GetSent)
	if sent == 0 || sent == hlc.Max {
		return nil
	}
	if age := now.Millis() + p.ClockAheadMs - sent.Millis(); age > 2*checkpointInterval.Milliseconds() {
		return new(uint64(age))
	}
	return new(slices.Max(topology.Convert(p.Checkpoints, (*replicav1.LinkCheckpoint).GetLagMs)))
}
