package orchestrator

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	"google.golang.org/protobuf/proto"

	"github.com/kvasirdb/kvasir/internal/core/topology"
	"github.com/kvasirdb/kvasir/internal/transport/kverror"
	adminv1 "github.com/kvasirdb/kvasir/proto/kvasir/admin/v1"
)

// archive has one node at a time write the changes of namespaces to the target of a continuous schedule. Only the leader does. The node
// finds in the target where to continue, and it does no harm if the one before it still writes. So the leader changes nodes on any doubt.
type archive struct {
	o  *Orchestrator
	mu struct {
		sync.Mutex
		// target is the one that the rest is about. status is nil unless the schedule is continuous and this is the leader.
		target string
		status *adminv1.ArchiveStatus
		// covered has for each namespace the newest moment that can be restored, or else when this leader first heard of it. Until a node
		// has answered, "" stands for all.
		covered map[string]time.Time
	}
}

const (
	// archiveSilence is how long a node may send nothing.
	archiveSilence = time.Minute
	// archiveStall is how long it may write nothing. A file server that is gone can block it for ever.
	archiveStall = 5 * time.Minute
	// archiveRetry is the pause before the next node is asked.
	archiveRetry = 5 * time.Second
)

// run maintains the archive until ctx ends.
func (a *archive) run(ctx context.Context) {
	for failures := 0; ; {
		pause := backupsEvery
		if t := a.wanted(); t != nil {
			if n := a.o.backups.nodeAfter(t, failures); n != nil && a.ended(t, n, a.ask(ctx, t, n)) {
				failures, pause = failures+1, archiveRetry
			}
		}
		select {
		case <-ctx.Done():
			return
		case <-time.After(pause):
		}
	}
}

// wanted returns the topology if a node should write changes now. These begin with a backup, so the first one has to be there.
func (a *archive) wanted() *topology.Topology {
	t, backups := a.o.machine.topology(), a.o.backups.status()
	a.mu.Lock()
	defer a.mu.Unlock()
	if t == nil || backups == nil || t.Settings.Backup.Continuous == topology.Off {
		a.mu.target, a.mu.status, a.mu.covered = "", nil, nil
		return nil
	}
	set := t.Settings.Backup
	if a.mu.target != set.Target {
		a.mu.target, a.mu.status, a.mu.covered = set.Target, &adminv1.ArchiveStatus{}, map[string]time.Time{"": time.Now()}
	}
	if !a.o.backups.wanted(backups.GetTarget()) || backups.GetNewestMs() == 0 && backups.GetUnreadMs() == 0 {
		return nil
	}
	return t
}

// errNotWanted is why a node stops without a failure.
var errNotWanted = errors.New("the schedule has changed")

// ask has a node write changes, and returns why it has stopped.
func (a *archive) ask(ctx context.Context, t *topology.Topology, n *topology.Node) error {
	cc, err := a.o.transport.NewConn(n.Address)
	if err != nil {
		return err
	}
	defer cc.Close()
	var watching sync.WaitGroup
	defer watching.Wait()
	ctx, cancel := context.WithCancelCause(ctx)
	defer cancel(nil)
	watching.Go(func() {
		for tick := time.Tick(backupsEvery); ; {
			select {
			case <-ctx.Done():
				return
			case <-tick:
			}
			if now := a.wanted(); now == nil || now.Settings.Backup.Target != t.Settings.Backup.Target {
				cancel(errNotWanted)
			} else if !a.o.health.healthy(n.Incarnation) {
				cancel(errors.New("the node is unhealthy"))
			}
		}
	})
	silent := time.AfterFunc(archiveSilence, func() { cancel(fmt.Errorf("the node has not answered for %s", archiveSilence)) })
	defer silent.Stop()
	stream, err := adminv1.NewBackupServiceClient(cc).Archive(ctx, &adminv1.ArchiveRequest{Epoch: t.Epoch})
	for written, advanced := uint64(0), time.Now(); err == nil; {
		var r *adminv1.ArchiveResponse
		if r, err = stream.Recv(); err != nil {
			break
		}
		silent.Reset(archiveSilence)
		a.heard(t, n, r)
		sum := uint64(0)
		for _, ns := range r.GetNamespaces() {
			sum += ns.GetWrittenMs()
		}
		if sum != written || len(r.GetNamespaces()) == 0 {
			written, advanced = sum, time.Now()
		} else if time.Since(advanced) > archiveStall {
			return fmt.Errorf("no changes were written for %s", archiveStall)
		}
	}
	if ctx.Err() != nil {
		return context.Cause(ctx)
	}
	return err
}

func (a *archive) heard(t *topology.Topology, n *topology.Node, r *adminv1.ArchiveResponse) {
	a.mu.Lock()
	defer a.mu.Unlock()
	if a.mu.target != t.Settings.Backup.Target {
		return
	}
	covered := map[string]time.Time{}
	for _, ns := range r.GetNamespaces() {
		at, known := a.mu.covered[ns.GetName()]
		if ms := ns.GetUntilMs(); ms != 0 {
			at = time.UnixMilli(int64(ms))
		} else if !known {
			at = time.Now()
		}
		covered[ns.GetName()] = at
	}
	s := a.mu.status
	// A node that cannot write answers, too, before it finds that out.
	if len(covered) == 0 || slices.ContainsFunc(r.GetNamespaces(), func(ns *adminv1.ArchivedNamespace) bool {
		before, known := a.mu.covered[ns.GetName()]
		return known && covered[ns.GetName()].After(before)
	}) {
		s.Failure = ""
	}
	s.Node, s.Namespaces, a.mu.covered = n.Name, r.GetNamespaces(), covered
}

// ended notes that a node has stopped, and reports whether that is a failure.
func (a *archive) ended(t *topology.Topology, n *topology.Node, err error) bool {
	a.mu.Lock()
	defer a.mu.Unlock()
	if a.mu.target != t.Settings.Backup.Target {
		return false
	}
	a.mu.status.Node = ""
	if errors.Is(err, errNotWanted) || errors.Is(err, context.Canceled) {
		return false
	}
	a.mu.status.Failure = fmt.Sprintf("on %s: %s", n.Name, kverror.AsError(err).Message)
	a.o.cfg.Logger.Warn("a node has stopped archiving changes", "node", n.Name, "target", a.mu.target, "err", err)
	return true
}

// status returns what is known of the archive, or nil.
func (a *archive) status() *adminv1.ArchiveStatus {
	a.mu.Lock()
	defer a.mu.Unlock()
	s := proto.CloneOf(a.mu.status)
	for _, at := range a.mu.covered {
		s.LagMs = max(s.LagMs, uint64(max(0, time.Since(at).Milliseconds())))
	}
	return s
}

func (a *archive) describe(reg prometheus.Registerer) {
	registerGauge(reg, "backup", "archive_lag_seconds",
		"Age of the latest point in time that can be restored, for the namespace that is furthest behind, as the leader knows it; 0 without continuous backups.",
		func() float64 { return float64(a.status().GetLagMs()) / 1000 })
}
