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
	// reportInterval is how often the peer is asked for its report, and reportTimeout how long that may take.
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
	v := &supervisor{Service: s, peer: peer{link: l, dial: s.cfg.Dial}, heard: time.Now(), updated: time.Now()}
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
	report, clockAhead, failure := v.ask(ctx)
	st, err := v.states.update(ctx, l.NamespaceID, l.Term, func(st state) error {
		p := st.Links[l.ID]
		switch {
		case p == nil:
			return errOtherTerm
		case failure == nil:
			p.Problem, p.Cut, p.ClockAheadMs = "", false, clockAhead
			if err := st.hear(l, report); err != nil {
				return err
			}
		case time.Since(v.heard) >= patience:
			p.Problem, p.Cut = v.explain(failure)
			p.InterruptedMs = max(p.InterruptedMs, uint64(patience.Milliseconds()))
		}
		// The time is added up, so that no jump of a clock gives a link up.
		if p.InterruptedMs += uint64(min(time.Since(v.updated), patience).Milliseconds()); works(st.status(l, v.now())) {
			p.InterruptedMs = 0
		}
		return nil
	})
	if errors.Is(err, errRolledBack) {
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
func (v *supervisor) ask(ctx context.Context) (_ *replicav1.LinkReport, clockAhead int64, _ error) {
	ctx, cancel := context.WithTimeout(ctx, reportTimeout)
	defer cancel()
	var resp *replicav1.GetReportResponse
	service, err := v.connect(ctx, v.progress.GetReport())
	asked := v.cfg.Clock.Now()
	if err == nil {
		resp, err = service.GetReport(ctx, &replicav1.GetReportRequest{Namespace: v.link.Namespace, Link: v.link.ID})
	}
	if err == nil && resp.Report == nil {
		err = errors.New("the report is empty")
	}
	if err != nil {
		v.hangUp()
		return nil, 0, err
	}
	v.heard = time.Now()
	return resp.Report, hlc.Timestamp(resp.Report.Now).Millis() - (asked+v.cfg.Clock.Now())/2, nil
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
