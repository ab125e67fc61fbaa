// Package backupjob runs scheduled backups, their verification, and continuous archiving for point-in-time recovery on a node. The
// orchestrators' leader decides when and on which node. Package backup defines the formats.
package backupjob

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"slices"
	"strings"
	"sync"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"

	"github.com/kvasirdb/kvasir/client"
	"github.com/kvasirdb/kvasir/internal/backup"
	"github.com/kvasirdb/kvasir/internal/core/topology"
	"github.com/kvasirdb/kvasir/internal/node/replica"
	"github.com/kvasirdb/kvasir/internal/node/storage"
	"github.com/kvasirdb/kvasir/internal/transport/kverror"
	adminv1 "github.com/kvasirdb/kvasir/proto/kvasir/admin/v1"
)

// Config is the configuration of a Service. Only KeyFile may be empty.
type Config struct {
	Name, DataDir, KeyFile string
	BytesPerSecond         int
	BufferBytes            int // see backup.Repository.LimitBuffers
	Store                  *storage.Store
	Fence                  *replica.Fence
	Refresh                func(ctx context.Context, epoch uint64, first ...string) error // waits for the topology of an epoch
	OpenTarget             func(name string) (backup.Target, error)
	Connect                func(context.Context, ...client.Option) (*client.Client, error) // returns a new client of the cluster
	Logger                 *slog.Logger
}

// Service makes backups by the cluster's schedule, when the orchestrators' leader asks for one.
type Service struct {
	adminv1.UnimplementedBackupServiceServer
	Config Config
	// running is held while a backup is made, reading while one is read back.
	running, reading sync.Mutex
}

const (
	progressEvery  = time.Second // how often progress is reported to the leader
	requestTimeout = 30 * time.Second
)

// Run makes a backup, unless the newest one is recent enough. If that one lacks namespaces, it backs up only those. It fails as long as
// a namespace is missing, so that the leader asks again.
func (s *Service) Run(r *adminv1.RunRequest, stream grpc.ServerStreamingServer[adminv1.RunResponse]) error {
	if !s.running.TryLock() {
		return kverror.Errorf(codes.Aborted, "BACKUP_RUNNING", "%s is making a backup already", s.Config.Name)
	}
	defer s.running.Unlock()
	ctx := stream.Context()
	b, last, err := s.open(ctx, r.GetEpoch(), r.GetKnown())
	if err != nil {
		return backupFailed(err)
	}
	var owed []string
	if last != nil {
		if err := stream.Send(b.response()); err != nil {
			return err
		}
		if time.Since(b.newest) < b.schedule.Every {
			if owed, err = b.repository.Owed(ctx, last); err != nil {
				return backupFailed(err)
			}
			except := strings.Split(b.schedule.Except, ",")
			owed = slices.DeleteFunc(owed, func(name string) bool { return b.topology.Namespace(name) == nil || slices.Contains(except, name) })
			if len(owed) == 0 {
				return nil
			}
		}
	}
	type result struct {
		began time.Time
		err   error
	}
	made := make(chan result, 1)
	go func() {
		began, err := b.make(ctx, owed)
		made <- result{began, err}
	}()
	tick := time.Tick(progressEvery)
	for {
		select {
		case r := <-made:
			if !r.began.IsZero() {
				b.newest, b.readByOther = r.began, false
				err = stream.Send(b.response())
			}
			if r.err != nil {
				return backupFailed(r.err)
			}
			return err
		case <-tick:
			if err := stream.Send(b.response()); err != nil {
				<-made // ctx has ended
				return err
			}
		}
	}
}

// ReadBack reads a backup of another node, and then deletes those that the schedule no longer keeps.
func (s *Service) ReadBack(r *adminv1.ReadBackRequest, stream grpc.ServerStreamingServer[adminv1.ReadBackResponse]) error {
	if !s.reading.TryLock() {
		return kverror.Errorf(codes.Aborted, "BACKUP_RUNNING", "%s is reading a backup already", s.Config.Name)
	}
	defer s.reading.Unlock()
	ctx := stream.Context()
	b, m, err := s.open(ctx, r.GetEpoch(), true)
	if err != nil {
		return backupFailed(err)
	}
	if r.GetBeganMs() == 0 {
		return stream.Send(&adminv1.ReadBackResponse{}) // the first one is being made
	}
	if began := int64(r.GetBeganMs()); m == nil || m.Began.UnixMilli() != began {
		if m, err = b.repository.NewestReadable(ctx, func(m *backup.Manifest) bool { return m.Began.UnixMilli() <= began }); err != nil {
			return backupFailed(err)
		}
		if m == nil || m.Began.UnixMilli() != began {
			return backupFailed(fmt.Errorf("%s has other backups on this machine: it is not mounted, or not shared by all nodes", b.repository))
		}
	}
	if err := b.repository.ReadBack(ctx, m); err != nil {
		if errors.Is(err, backup.ErrDamaged) {
			err = fmt.Errorf("%w\nThe next backup sends everything again. To make one now, run kvctl backup create %s --full", err, b.repository)
		}
		return backupFailed(err)
	}
	if err := stream.Send(&adminv1.ReadBackResponse{}); err != nil {
		return err
	}
	cleanupFailure := b.prune(ctx)
	// The note tells later leaders. It comes last because a full disk may have no space for it before.
	if err := b.repository.NoteReader(ctx, m.ID, s.Config.Name); err != nil {
		return backupFailed(err)
	}
	return stream.Send(&adminv1.ReadBackResponse{CleanupFailure: cleanupFailure})
}

// backupFailed returns the error for the leader, which adds the name of the node.
func backupFailed(err error) error {
	return kverror.Errorf(codes.FailedPrecondition, "BACKUP_FAILED", "%s", err)
}

// scheduledBackup is a backup of the cluster's schedule.
type scheduledBackup struct {
	cfg        *Config
	topology   *topology.Topology
	schedule   topology.BackupSchedule
	repository *backup.Repository
	progress   backup.Progress
	// newest is when the last backup began, total the size of what it has.
	newest time.Time
	total  int64
	// readByOther is set if another node has read the newest backup back.
	readByOther bool
}

// metaBackups begins the names under which a node notes that it has seen backups in a target.
const metaBackups = "backups in "

// open opens the target of the schedule, and returns the newest backup of the cluster, or nil. If known is set, or if this node has
// seen backups there before, an empty target is an error: a directory looks empty if a file system is not mounted on it.
func (s *Service) open(ctx context.Context, epoch uint64, known bool) (*scheduledBackup, *backup.Manifest, error) {
	if err := s.Config.Refresh(ctx, epoch); err != nil {
		return nil, nil, err
	}
	t := s.Config.Fence.Topology()
	b := &scheduledBackup{cfg: &s.Config, topology: t, schedule: t.Settings.Backup}
	target, err := s.Config.OpenTarget(b.schedule.Target)
	if err != nil {
		return nil, nil, err
	}
	var key *backup.Key
	if path := s.Config.KeyFile; path != "" {
		if key, err = backup.ReadKey(path); err != nil {
			return nil, nil, err
		}
	}
	seen := metaBackups + target.String()
	_, notSeen := s.Config.Store.Meta(seen)
	b.repository, err = backup.OpenOf(ctx, target, key, t.ClusterID)
	if errors.Is(err, backup.ErrNoBackups) {
		if known || notSeen == nil {
			return nil, nil, fmt.Errorf("%s looks empty on this machine, but nodes have made backups there: it is not mounted, or not shared by all nodes. If somebody has deleted them, run kvctl backup create %s to start again without them", target, target)
		}
		b.repository, err = backup.OpenFor(ctx, target, key, t.ClusterID)
	}
	if err != nil {
		return nil, nil, err
	}
	b.repository.TempDir = s.Config.DataDir // the system's may be in memory, or missing in a container
	b.repository.LimitBuffers(s.Config.BufferBytes)
	if notSeen != nil {
		if err := s.Config.Store.SetMeta(seen, []byte(t.ClusterID)); err != nil {
			return nil, nil, err
		}
	}
	last, err := b.repository.NewestReadable(ctx, (*backup.Manifest).OfCluster)
	if err != nil || last == nil {
		return b, nil, err
	}
	b.newest = last.Began
	for _, ns := range last.Namespaces {
		b.total += ns.Bytes
	}
	readers, err := b.repository.Readers(ctx)
	if err != nil {
		return nil, nil, err
	}
	// Unchanged parts refer to the files of the last backup, so a damaged one is replaced by sending everything again.
	if b.repository.Full, err = b.repository.Damaged(ctx, last.ID); err != nil {
		return nil, nil, err
	}
	b.readByOther = !b.repository.Full && slices.ContainsFunc(readers[last.ID], func(node string) bool { return node != "" && node != s.Config.Name })
	return b, last, nil
}

func (cfg *Config) source(c *client.Client, t *topology.Topology) *backup.Cluster {
	return &backup.Cluster{
		Client: c, Topology: t, Latest: func(context.Context) (*topology.Topology, error) { return cfg.Fence.Topology(), nil },
		Rate: cfg.BytesPerSecond, Say: func(text string) { cfg.Logger.Warn("backup: " + text) },
	}
}

// make backs up the namespaces that the last backup owes, or else the cluster. It returns when a backup of the cluster began, even if that
// is incomplete.
func (b *scheduledBackup) make(ctx context.Context, owed []string) (began time.Time, _ error) {
	c, err := b.cfg.Connect(ctx, client.WithTimeout(requestTimeout))
	if err != nil {
		return began, err
	}
	defer c.Close()
	if len(owed) > 0 {
		if _, err := b.makeOf(ctx, c, owed); err != nil {
			return began, fmt.Errorf("the newest backup is incomplete: %w", err)
		}
		return began, nil
	}
	cluster := b.cfg.source(c, b.topology)
	cluster.Reachable = true // a cut may last for days
	namespaces, err := cluster.Namespaces(strings.Split(b.schedule.Except, ",")...)
	if err != nil {
		return began, err
	}
	state, err := cluster.State(b.topology.Access.Proto())
	if err == nil {
		err = state.AddLogins(b.topology.Access.Logins())
	}
	if err != nil {
		return began, err
	}
	m, err := b.repository.Create(ctx, namespaces, state, cluster.Read, &b.progress)
	if m == nil {
		return began, err
	}
	b.cfg.Logger.Info("made a backup", "backup", m.ID, "target", b.schedule.Target, "sent", m.Sent)
	if lacks := m.Shortfalls(); len(lacks) > 0 {
		return m.Began, errors.New(strings.Join(lacks, "; "))
	}
	return m.Began, nil
}

// makeOf makes a partial backup, and reads it back. Like Create, it may return both a backup and an error.
func (b *scheduledBackup) makeOf(ctx context.Context, c *client.Client, names []string) (*backup.Manifest, error) {
	source := b.cfg.source(c, b.topology)
	namespaces, err := source.Chosen(names)
	if err != nil || len(namespaces) == 0 {
		return nil, err
	}
	b.repository.Partial = true
	m, failures := b.repository.Create(ctx, namespaces, nil, source.Read, &b.progress)
	if m == nil {
		return nil, failures
	}
	b.cfg.Logger.Info("made a backup of some namespaces", "backup", m.ID, "namespaces", names, "sent", m.Sent)
	if err := b.repository.ReadBack(ctx, m); err != nil {
		return nil, err
	}
	return m, failures
}

// prune deletes the backups that the schedule no longer keeps, and returns why that has failed, or "". It must follow a backup that was
// read back.
func (b *scheduledBackup) prune(ctx context.Context) (failure string) {
	if b.schedule.Keep == 0 {
		return ""
	}
	err := b.repository.Prune(ctx, b.schedule.Keep, b.schedule.KeepFor, time.Now())
	if err == nil {
		return ""
	}
	b.cfg.Logger.Warn("cannot delete old backups", "target", b.schedule.Target, "err", err)
	if errors.Is(err, backup.ErrDamaged) {
		return fmt.Sprintf("%s\nTo delete a damaged backup, run kvctl backup delete %s BACKUP", err, b.schedule.Target)
	}
	return err.Error()
}

func (b *scheduledBackup) response() *adminv1.RunResponse {
	r := &adminv1.RunResponse{
		Records: uint64(b.progress.Records.Load()), Bytes: uint64(b.progress.Bytes.Load()), TotalBytes: uint64(b.total), SentBytes: uint64(b.progress.Sent.Load()),
		ReadBack: b.readByOther,
	}
	if !b.newest.IsZero() {
		r.NewestMs = uint64(b.newest.UnixMilli())
	}
	return r
}
