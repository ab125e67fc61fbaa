package orchestrator

import (
	"context"
	"errors"
	"fmt"
	"io"
	"slices"
	"sync"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	"google.golang.org/protobuf/proto"

	"github.com/kvasirdb/kvasir/internal/control/clusterstate"
	"github.com/kvasirdb/kvasir/internal/core/mutant"
	"github.com/kvasirdb/kvasir/internal/core/topology"
	"github.com/kvasirdb/kvasir/internal/transport/kverror"
	adminv1 "github.com/kvasirdb/kvasir/proto/kvasir/admin/v1"
	topologyv1 "github.com/kvasirdb/kvasir/proto/kvasir/topology/v1"
)

// backups has the nodes make backups by the schedule. Only the leader does. It gets its information from the nodes, which look
// into the target, so a new leader has to know nothing.
//
// A backup counts as made once another node has read it back. Otherwise the schedule would seem to work where each node writes to a
// directory of its own, and a lost machine would take the only backups along. Until then status.UnreadMs has its time.
type backups struct {
	o  *Orchestrator
	mu struct {
		sync.Mutex
		// target is the one that the rest is about, since is when this orchestrator took charge of it.
		target string
		since  time.Time
		status *adminv1.BackupStatus
		// id is the number under which the backup under way is listed.
		id uint64
		// retryAt is when the next attempt begins after a failure, and failures counts those in a row.
		retryAt  time.Time
		failures int
		// runFailure is why the last node that was asked for a backup has failed, or "". It may have made one that lacks namespaces,
		// so nodes are asked until one succeeds, however recent the newest backup is.
		runFailure string
		// readings counts the attempts to have a backup read back. Each begins with another node, so that all nodes prove in time
		// that they reach the target.
		readings int
	}
}

const (
	backupsEvery = 2 * time.Second
	// A failed backup is tried again after backupRetry, and later after up to backupMaxRetry.
	backupRetry    = 30 * time.Second
	backupMaxRetry = 30 * time.Minute
	// readTimeout is how long a node may take to read a sample of a backup. A file server that is gone can block it for ever.
	readTimeout = 10 * time.Minute
	// cleanupTimeout is how long it may then take to delete old backups, which can have millions of files.
	cleanupTimeout = 6 * time.Hour
	// maxReaders is how many nodes are asked in one attempt.
	maxReaders = 3
	// visibilityTimeout is how long nodes may take to find the files of a backup under way.
	visibilityTimeout = 30 * time.Second
)

// run maintains the schedule until ctx ends.
func (b *backups) run(ctx context.Context) {
	tick := time.NewTicker(backupsEvery)
	defer tick.Stop()
	for {
		if t := b.due(); t != nil {
			b.make(ctx, t)
		}
		select {
		case <-ctx.Done():
			return
		case <-tick.C:
		}
	}
}

// due returns the topology if a backup has to be made, or if it is not known when the last one was.
func (b *backups) due() *topology.Topology {
	t := b.o.machine.topology()
	b.mu.Lock()
	defer b.mu.Unlock()
	if t == nil || !t.Formed() || !b.o.leads() || t.Settings.Backup.Target == "" {
		b.mu.target, b.mu.status = "", nil
		return nil
	}
	set := t.Settings.Backup
	if b.mu.target != set.Target {
		b.mu.target, b.mu.since, b.mu.failures, b.mu.retryAt = set.Target, time.Now(), 0, time.Time{}
		b.mu.status, b.mu.runFailure = &adminv1.BackupStatus{Target: set.Target}, ""
	}
	newest := time.UnixMilli(int64(b.mu.status.GetNewestMs()))
	if set.Paused == topology.On || time.Since(newest) < set.Every && b.mu.runFailure == "" || time.Now().Before(b.mu.retryAt) {
		return nil
	}
	return t
}

// wanted reports whether a backup to a target should continue.
func (b *backups) wanted(target string) bool {
	t := b.o.machine.topology()
	return t != nil && b.o.leads() && t.Settings.Backup.Target == target && t.Settings.Backup.Paused == topology.Off
}

// make has a node make a backup, or has one read back that was made, and notes the result.
func (b *backups) make(ctx context.Context, t *topology.Topology) {
	var watching sync.WaitGroup
	defer watching.Wait()
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	target := t.Settings.Backup.Target
	watching.Go(func() {
		tick := time.NewTicker(backupsEvery)
		defer tick.Stop()
		for b.wanted(target) {
			select {
			case <-ctx.Done():
				return
			case <-tick.C:
			}
		}
		cancel()
	})
	unread, began := b.unread(t), time.Now()
	var err error
	if unread != nil {
		err = b.haveRead(ctx, t, unread)
	} else if n := b.node(t); n == nil {
		return
	} else if err = b.ask(ctx, t, n); err != nil {
		err = fmt.Errorf("on %s: %s", n.Name, kverror.AsError(err).Message)
	}
	b.mu.Lock()
	defer b.mu.Unlock()
	s := b.mu.status
	if s == nil || s.Target != target {
		return
	}
	if unread == nil && err != nil {
		b.mu.runFailure = err.Error()
	}
	if unread == nil && err == nil {
		b.mu.runFailure = ""
	}
	s.Node, s.Progress = "", nil
	switch {
	case err == nil && s.UnreadMs != 0:
		b.mu.retryAt = time.Time{} // it is read next, and a failure of an earlier reading remains until then
	case err == nil && b.mu.runFailure != "":
		s.Failure = b.mu.runFailure
	case err == nil:
		s.Failure, b.mu.failures, b.mu.retryAt = "", 0, time.Time{}
	case b.wanted(target):
		s.Failure = err.Error()
		b.mu.retryAt = time.Now().Add(min(backupRetry<<min(b.mu.failures, 10), backupMaxRetry))
		// A namespace that keeps failing delays neither the reading of the backup of the others, nor their next one.
		if next := time.UnixMilli(int64(max(s.NewestMs, s.UnreadMs))).Add(t.Settings.Backup.Every); unread == nil && began.Before(next) {
			if s.UnreadMs != 0 {
				b.mu.retryAt = time.Time{}
			} else if next.Before(b.mu.retryAt) {
				b.mu.retryAt = next
			}
		}
		b.mu.failures++
		b.o.cfg.Logger.Warn("no complete backup was made", "target", target, "read", unread == nil, "err", err)
	}
}

// unread returns the status if it has a backup that is only to be read back. Once that is older than the schedule allows, the next
// one is made.
func (b *backups) unread(t *topology.Topology) *adminv1.BackupStatus {
	s := b.status()
	if s.GetUnreadMs() == 0 || time.Since(time.UnixMilli(int64(s.GetUnreadMs()))) >= t.Settings.Backup.Every {
		return nil
	}
	return s
}

// haveRead has another node read a backup back. The node that made it does so itself if there is no other one.
func (b *backups) haveRead(ctx context.Context, t *topology.Topology, unread *adminv1.BackupStatus) error {
	var maker *topology.Node
	var others []*topology.Node
	down := false
	for i := range t.Nodes {
		switch n := &t.Nodes[i]; {
		case n.LostEpoch != 0:
		case n.Name == unread.GetUnreadNode():
			maker = n
		case b.o.health.healthy(n.Incarnation):
			others = append(others, n)
		default:
			down = true
		}
	}
	if len(others) == 0 && down {
		return fmt.Errorf("no other node than %s is up to read the newest backup back", unread.GetUnreadNode())
	}
	b.mu.Lock()
	first := b.mu.readings
	b.mu.readings++
	b.mu.Unlock()
	var failures []error
	for i := range others {
		n := others[(first+i)%len(others)]
		err := b.askToRead(ctx, t, n, unread, "")
		if err == nil || ctx.Err() != nil {
			return err
		}
		b.o.cfg.Logger.Warn("a node cannot read the newest backup", "node", n.Name, "target", unread.GetTarget(), "err", err)
		if failures = append(failures, fmt.Errorf("%s: %s", n.Name, kverror.AsError(err).Message)); len(failures) == maxReaders {
			break
		}
	}
	if len(failures) > 0 {
		return fmt.Errorf("no other node can read what %s has written: on %w", unread.GetUnreadNode(), failures[0])
	}
	if maker == nil {
		return fmt.Errorf("%s has made the newest backup and left the cluster, and no other node can read it back", unread.GetUnreadNode())
	}
	if err := b.askToRead(ctx, t, maker, unread, maker.Name); err != nil {
		return fmt.Errorf("on %s, which has made the newest backup: %s", maker.Name, kverror.AsError(err).Message)
	}
	return nil
}

// askToRead has a node read a backup back, which counts as made then. alone is the node if it has made the backup.
func (b *backups) askToRead(ctx context.Context, t *topology.Topology, n *topology.Node, unread *adminv1.BackupStatus, alone string) error {
	cc, err := b.o.transport.NewConn(n.Address)
	if err != nil {
		return err
	}
	defer cc.Close()
	ctx, cancel := context.WithCancelCause(ctx)
	defer cancel(nil)
	late := time.AfterFunc(readTimeout, func() {
		cancel(fmt.Errorf("the node has not read the backup within %s: check whether %s answers on its machine", readTimeout, unread.GetTarget()))
	})
	defer late.Stop()
	stream, err := adminv1.NewBackupServiceClient(cc).ReadBack(ctx, &adminv1.ReadBackRequest{Epoch: t.Epoch, BeganMs: unread.GetUnreadMs()})
	if err == nil {
		_, err = stream.Recv()
	}
	if err != nil {
		if cause := context.Cause(ctx); cause != nil && !errors.Is(cause, context.Canceled) {
			return cause
		}
		return err
	}
	late.Stop()
	if unread.GetUnreadMs() == 0 {
		return nil // the backup is being made
	}
	b.count(unread, alone)
	hangs := time.AfterFunc(cleanupTimeout, func() {
		cancel(fmt.Errorf("old backups were not deleted within %s: check whether %s answers there", cleanupTimeout, unread.GetTarget()))
	})
	defer hangs.Stop()
	last, err := stream.Recv() // when old backups are deleted
	if cause := context.Cause(ctx); cause != nil {
		if errors.Is(cause, context.Canceled) {
			return nil
		}
		err = cause
	}
	b.update(func(s *adminv1.BackupStatus) {
		if s.CleanupFailure = last.GetCleanupFailure(); err != nil {
			s.CleanupFailure = fmt.Sprintf("on %s: %s", n.Name, kverror.AsError(err).Message)
		}
	})
	return nil
}

// checkVisibility finds out whether other nodes see the files of the first backup, which may take hours. It continues nevertheless: a backup
// that only one node reaches is better than none.
func (b *backups) checkVisibility(ctx context.Context, t *topology.Topology, maker string) {
	ctx, cancel := context.WithTimeoutCause(ctx, visibilityTimeout, fmt.Errorf("a node has not found the files of %s within %s: check whether %s answers on all machines", maker, visibilityTimeout, t.Settings.Backup.Target))
	defer cancel()
	err := b.haveRead(ctx, t, &adminv1.BackupStatus{Target: t.Settings.Backup.Target, UnreadNode: maker})
	if err != nil && !errors.Is(err, context.Canceled) {
		b.update(func(s *adminv1.BackupStatus) { s.Failure = kverror.AsError(err).Message })
	}
}

// count has a backup count as made.
func (b *backups) count(unread *adminv1.BackupStatus, alone string) {
	b.update(func(s *adminv1.BackupStatus) {
		s.NewestMs, s.Alone, s.UnreadMs, s.UnreadNode = unread.GetUnreadMs(), alone, 0, ""
	})
}

// update changes the status, if there still is one.
func (b *backups) update(change func(*adminv1.BackupStatus)) {
	b.mu.Lock()
	defer b.mu.Unlock()
	if b.mu.status != nil {
		change(b.mu.status)
	}
}

// node chooses who makes the backup: a reporting node if there is one, and another node after each failure.
func (b *backups) node(t *topology.Topology) *topology.Node {
	b.mu.Lock()
	failures := b.mu.failures
	b.mu.Unlock()
	return b.nodeAfter(t, failures)
}

func (b *backups) nodeAfter(t *topology.Topology, failures int) *topology.Node {
	nodes := t.NodesWhere(func(n *topology.Node) bool { return b.o.health.healthy(n.Incarnation) })
	if len(nodes) == 0 {
		return nil
	}
	slices.SortStableFunc(nodes, func(a, b *topology.Node) int { return int(b.Role) - int(a.Role) })
	return nodes[failures%len(nodes)]
}

func (b *backups) ask(ctx context.Context, t *topology.Topology, n *topology.Node) error {
	cc, err := b.o.transport.NewConn(n.Address)
	if err != nil {
		return err
	}
	defer cc.Close()
	before := b.status()
	known := before.GetNewestMs() != 0 || before.GetUnreadMs() != 0
	stream, err := adminv1.NewBackupServiceClient(cc).Run(ctx, &adminv1.RunRequest{Epoch: t.Epoch, ReadBack: true, Known: known})
	since := uint64(time.Now().UnixMilli())
	b.mu.Lock()
	b.mu.id = clusterstate.NewBackupID()
	b.mu.Unlock()
	for looked := false; err == nil; {
		var r *adminv1.RunResponse
		if r, err = stream.Recv(); err != nil {
			break
		}
		b.update(func(s *adminv1.BackupStatus) {
			s.Node, s.SinceMs, s.Progress = n.Name, since, r
			switch newest := r.GetNewestMs(); {
			case newest == s.NewestMs: // another node has read it back, or this one has, alone
			case newest == 0 || r.GetReadBack() || mutant.On("unread-counts"):
				s.NewestMs, s.Alone, s.UnreadMs, s.UnreadNode = newest, "", 0, ""
			case newest != s.UnreadMs: // else another node may have made it
				s.UnreadMs, s.UnreadNode = newest, n.Name
			}
		})
		if r.GetNewestMs() == 0 && !looked {
			looked = true
			b.checkVisibility(ctx, t, n.Name)
		}
	}
	if errors.Is(err, io.EOF) {
		return nil
	}
	return err
}

// status returns what is known of the scheduled backups, or nil.
func (b *backups) status() *adminv1.BackupStatus {
	b.mu.Lock()
	defer b.mu.Unlock()
	return proto.CloneOf(b.mu.status)
}

// operation returns the backup under way as an operation, or nil.
func (b *backups) operation() *adminv1.ObservedOperation {
	b.mu.Lock()
	defer b.mu.Unlock()
	s := b.mu.status
	if s.GetNode() == "" {
		return nil
	}
	p := s.GetProgress()
	return &adminv1.ObservedOperation{TotalBytes: p.GetTotalBytes(), SentBytes: p.GetSentBytes(), Operation: &topologyv1.Operation{
		Id: b.mu.id, Kind: clusterstate.KindBackup, Title: fmt.Sprintf("to %s by the schedule, on %s", s.GetTarget(), s.GetNode()), State: topologyv1.Operation_STATE_RUNNING,
		StartedMs: s.GetSinceMs(), MovedRecords: p.GetRecords(), MovedBytes: p.GetBytes(),
	}}
}

// describe registers the metrics. Those of the leader count.
func (b *backups) describe(reg prometheus.Registerer) {
	gauge := func(name, help string, f func(*adminv1.BackupStatus) float64) {
		registerGauge(reg, "backup", name, help, func() float64 {
			if s := b.status(); s != nil {
				return f(s)
			}
			return 0
		})
	}
	gauge("age_ratio", "Age of the newest verified backup (read back by another node) divided by the interval of the schedule, as the leader knows it; 0 without a schedule.", func(s *adminv1.BackupStatus) float64 {
		t := b.o.machine.topology()
		newest := time.UnixMilli(int64(s.GetNewestMs()))
		b.mu.Lock()
		defer b.mu.Unlock()
		if s.GetNewestMs() == 0 {
			newest = b.mu.since
		}
		return time.Since(newest).Seconds() / t.Settings.Backup.Every.Seconds()
	})
	gauge("failing", "1 if the last backup of the schedule failed, or if no other node can read it back; 0 during a pause.", func(s *adminv1.BackupStatus) float64 {
		return oneIf(s.GetFailure() != "" && b.o.machine.topology().Settings.Backup.Paused == topology.Off)
	})
}
