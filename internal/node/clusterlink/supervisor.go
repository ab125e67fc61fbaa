package clusterlink

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/kvasirdb/kvasir/internal/core/hlc"
	"github.com/kvasirdb/kvasir/internal/core/topology"
	adminv1 "github.com/kvasirdb/kvasir/proto/kvasir/admin/v1"
	replicav1 "github.com/kvasirdb/kvasir/proto/kvasir/replica/v1"
)

const (
	// reportInterval is how often the peer is asked for its report, and reportTimeout how long a quick line may be silent then.
	reportInterval = time.Second
	reportTimeout  = 4 * time.Second
	// patience is how long failures last before people are told. The death of one node is over by then.
	patience = 10 * time.Second
)

// supervisor hears the reports of a link's peer, and shows the state of the link.
type supervisor struct {
	*Service
	peer
	progress *replicav1.LinkProgress
	// heard is when the peer last answered, and updated when the state was last stored.
	heard, updated time.Time
}

func (s *Service) supervise(ctx context.Context, l *topology.Link) {
	v := &supervisor{Service: s, peer: peer{link: l, line: line{dialer: s.cfg.Dial, minSilence: reportTimeout}}, heard: time.Now(), updated: time.Now()}
	defer v.hangUp()
	defer s.metrics.hide(l)
	defer s.supervised.Delete(l.ID)
	for last := ""; ctx.Err() == nil; sleep(ctx, reportInterval) {
		status, err := v.step(ctx)
		if ctx.Err() != nil || err != nil && time.Since(v.updated) < patience {
			continue
		}
		if err != nil {
			status = &adminv1.LinkStatus{Id: l.ID, State: topology.LinkStalled, Problem: err.Error()}
		}
		if status.State != last {
			s.cfg.Logger.Info("the state of a link has changed", "link", l.Name, "namespace", l.Namespace, "state", status.State, "problem", status.Problem)
		}
		last = status.State
		s.supervised.Store(l.ID, status)
		s.metrics.show(l, status, s.cfg.Topology().Settings.MaxLinkAge, time.Duration(v.progress.GetClockAheadMs())*time.Millisecond)
	}
}

func (v *supervisor) step(ctx context.Context) (*adminv1.LinkStatus, error) {
	l := v.link
	if l.GivenUp != "" {
		return stopped(l, l.GivenUp), nil
	}
	// Times are added up, so that no jump of a clock gives a link up.
	longestStep := patience + v.timeout()
	report, clockAhead, failure := v.ask(ctx)
	elapsedMs := uint64(min(time.Since(v.updated), longestStep).Milliseconds())
	st, err := v.states.update(ctx, l.NamespaceID, l.Term, func(st state) error {
		p := st.Links[l.ID]
		switch {
		case p == nil:
			return errOtherTerm
		case st.mayBeFalse(l):
			return errConfused
		case failure == nil:
			p.Problem, p.Cut, p.ClockAheadMs = "", false, clockAhead
			if err := st.hear(l, report); err != nil {
				return err
			}
		case time.Since(v.heard) >= patience:
			p.Problem, p.Cut = v.explain(failure)
			p.InterruptedMs = max(p.InterruptedMs, uint64(patience.Milliseconds()))
		}
		p.Identified = p.Report != nil
		if p.CopyingMs += elapsedMs; !copying(p) {
			p.CopyingMs = 0
		}
		if p.InterruptedMs += elapsedMs; works(st.status(l, v.now())) {
			p.InterruptedMs = 0
		}
		return nil
	})
	if errors.Is(err, errRolledBack) || errors.Is(err, errConfused) {
		return v.giveUp(ctx, err.Error())
	}
	if err != nil {
		return nil, fmt.Errorf("its progress cannot be stored: %w", err)
	}
	v.progress, v.updated = st.Links[l.ID], time.Now()
	if limit := st.t.Settings.MaxLinkAge; v.progress.InterruptedMs > uint64(limit.Milliseconds()) {
		return v.giveUp(ctx, fmt.Sprintf("the link was interrupted for longer than max_link_age (%s)", limit))
	}
	return st.status(l, v.now()), nil
}

func works(s *adminv1.LinkStatus) bool {
	return s.State == topology.LinkRunning || s.State == topology.LinkCopying
}

// ask returns the report of the peer, and about how many milliseconds its clock is ahead.
func (v *supervisor) ask(ctx context.Context) (report *replicav1.LinkReport, clockAhead int64, _ error) {
	err := v.connect(ctx, v.progress.GetReport())
	asked := time.Now()
	if err == nil {
		err = v.await(ctx, func(ctx context.Context) (err error) {
			report, err = v.getReport(ctx, v.conn)
			return err
		})
	}
	if err != nil {
		v.hangUp()
		return nil, 0, err
	}
	v.heard = time.Now()
	took, least := v.heard.Sub(asked), hlc.Timestamp(report.Now).Millis()-v.cfg.Clock.Now()
	v.observeDelay(took)
	if took > reportInterval { // a full line delays one direction only, so the last estimate stays if it is possible
		return report, min(max(v.progress.GetClockAheadMs(), least), least+took.Milliseconds()), nil
	}
	return report, least + took.Milliseconds()/2, nil
}

// giveUp ends the link for good, so that dead records are removed again.
func (v *supervisor) giveUp(ctx context.Context, why string) (*adminv1.LinkStatus, error) {
	ctx, cancel := context.WithTimeout(ctx, reportTimeout)
	defer cancel()
	if _, err := v.cfg.Leader.ChangeLinks(ctx, &adminv1.ChangeLinksRequest{GiveUp: map[uint64]string{v.link.ID: why}}); err != nil {
		return nil, fmt.Errorf("%s, and the link cannot be given up yet: %w", why, err)
	}
	return stopped(v.link, why), nil
}
