package backupjob

import (
	"cmp"
	"context"
	"errors"
	"iter"
	"maps"
	"slices"
	"sync"
	"time"

	"google.golang.org/grpc"

	"github.com/kvasirdb/kvasir/client"
	"github.com/kvasirdb/kvasir/internal/backup"
	"github.com/kvasirdb/kvasir/internal/sys/chans"
	adminv1 "github.com/kvasirdb/kvasir/proto/kvasir/admin/v1"
)

const (
	// archiveReportEvery is how often the leader hears of the archive, and how soon a new feed is archived.
	archiveReportEvery = 2 * time.Second
	// archiveRetry is the pause after the feed of a namespace has failed.
	archiveRetry = 10 * time.Second
	// A namespace gets a backup of its own at most once in baseRetry. A feed that loses changes all the time would fill the target.
	baseRetry = 5 * time.Minute
)

// archiver is the work of one call of Archive. Each namespace has a goroutine that writes its changes, and one more goroutine makes the
// backups without which changes are of no use.
type archiver struct {
	service    *Service
	repository *backup.Repository
	client     *client.Client
	// stop ends the call, so that the leader asks another node.
	stop    context.CancelCauseFunc
	workers sync.WaitGroup
	mu      struct {
		sync.Mutex
		moments    backup.Moments
		namespaces map[string]*archivedNamespace
	}
}

// archivedNamespace is guarded by archiving.mu, but for the first two fields.
type archivedNamespace struct {
	id     uint32
	cancel context.CancelFunc
	// unwantedSince is when the namespace was found to be no longer wanted.
	unwantedSince        time.Time
	stretch              backup.Stretch
	failure, baseFailure string
	// stalled says why the watermark of the feed stands still.
	stalled   string
	baseTried time.Time
}

// Archive writes the changes of all archived namespaces to the target, until the leader ends the call.
func (s *Service) Archive(r *adminv1.ArchiveRequest, stream grpc.ServerStreamingServer[adminv1.ArchiveResponse]) error {
	ctx, stop := context.WithCancelCause(stream.Context())
	defer stop(nil)
	b, _, err := s.open(ctx, r.GetEpoch(), true)
	if err != nil {
		return backupFailed(err)
	}
	a := &archiver{service: s, repository: b.repository, stop: stop}
	a.mu.namespaces = map[string]*archivedNamespace{}
	if a.mu.moments, err = a.repository.Moments(ctx, nil); err != nil {
		return backupFailed(err)
	}
	if a.client, err = s.Config.Connect(ctx, client.WithTimeout(requestTimeout)); err != nil {
		return backupFailed(err)
	}
	defer a.client.Close()
	defer a.workers.Wait()
	a.workers.Go(func() { a.maintainBaseBackups(ctx) })
	for tick := time.Tick(archiveReportEvery); ; {
		if err := a.reconcile(ctx); err != nil {
			stop(err)
		}
		if !chans.Await(ctx, tick) {
			return backupFailed(context.Cause(ctx))
		}
		if err := stream.Send(a.response()); err != nil {
			stop(err)
		}
	}
}

// reconcile starts and stops goroutines, so that the namespaces of the present topology are archived.
func (a *archiver) reconcile(ctx context.Context) error {
	t := a.service.Config.Fence.Topology()
	a.mu.Lock()
	defer a.mu.Unlock()
	wanted := map[string]bool{}
	var missing []string
	for _, name := range backup.ToArchive(t) {
		if ns := a.mu.namespaces[name]; ns == nil {
			missing = append(missing, name)
		} else {
			wanted[name] = ns.id == t.Namespace(name).ID
		}
	}
	for name, ns := range a.mu.namespaces {
		switch {
		case wanted[name]:
			ns.unwantedSince = time.Time{}
		case ns.unwantedSince.IsZero():
			ns.unwantedSince = time.Now()
		case time.Since(ns.unwantedSince) > archiveRetry: // after a drop or a swap, it has written its last changes by now
			ns.cancel()
			delete(a.mu.namespaces, name)
		}
	}
	if len(missing) == 0 {
		return nil
	}
	chosen, err := a.service.Config.source(a.client, t).Chosen(missing)
	for _, ns := range chosen {
		ctx, cancel := context.WithCancel(ctx)
		state := &archivedNamespace{id: ns.Feed.ID(), cancel: cancel}
		a.mu.namespaces[ns.Name] = state
		a.workers.Go(func() { a.write(ctx, &ns, state) })
	}
	return err
}

// write archives the changes of a namespace until ctx ends.
func (a *archiver) write(ctx context.Context, ns *backup.Namespace, state *archivedNamespace) {
	log, gap := a.service.Config.Logger.With("namespace", ns.Name), backup.Stretch{}
	stalled := func(why string) {
		a.mu.Lock()
		defer a.mu.Unlock()
		state.stalled = why
	}
	ns.Feed = observedFeed{ns.Feed, stalled}
	for {
		if err := ns.Probe(ctx); err != nil { // a watch that cannot begin sends no watermark
			stalled(err.Error())
		}
		a.mu.Lock()
		_, newest := a.mu.moments.Of(ns.Name, state.id, 0)
		a.mu.Unlock()
		err := a.repository.Archive(ctx, ns, newest, backup.SegmentEvery, func(s backup.Stretch) {
			if s.Gap != "" && s.From != gap.From {
				log.Warn("the archive of changes has a gap", "before", s.From.Time(), "reason", s.Gap)
				gap = s
			}
			a.mu.Lock()
			defer a.mu.Unlock()
			state.stretch, state.failure = s, ""
		})
		if errors.Is(err, backup.ErrNotWritten) && ctx.Err() == nil {
			a.stop(err)
		}
		a.mu.Lock()
		state.failure = err.Error()
		a.mu.Unlock()
		if !chans.Await(ctx, time.After(archiveRetry)) {
			return
		}
	}
}

// observedFeed reports why each watermark is stalled, or "". Archive fails only after minutes of that.
type observedFeed struct {
	backup.Feed
	stalled func(why string)
}

func (f observedFeed) Changes(ctx context.Context, from backup.Mark) iter.Seq2[client.Change, error] {
	return func(yield func(client.Change, error) bool) {
		var last uint64
		for c, err := range f.Feed.Changes(ctx, from) {
			if c.Kind == client.Watermark {
				if c.Stalled != "" || last != 0 && c.Timestamp > last { // a new stream does not know of a stall at first
					f.stalled(c.Stalled)
				}
				last = max(last, c.Timestamp)
			}
			if !yield(c, err) {
				return
			}
		}
	}
}

// maintainBaseBackups backs up the namespaces that have no backup, or none since their last gap. Otherwise they could not be restored
// until the next scheduled backup. The base backup is partial, so it does not count among the backups that the schedule keeps.
func (a *archiver) maintainBaseBackups(ctx context.Context) {
	var listed time.Time
	for tick := time.Tick(archiveReportEvery); chans.Await(ctx, tick); {
		if time.Since(listed) < backup.SegmentEvery && len(a.withoutBase()) == 0 {
			continue
		}
		if err := a.listBackups(ctx); err != nil {
			a.stop(err)
			return
		}
		listed = time.Now()
		lacking := a.withoutBase()
		if len(lacking) == 0 {
			continue
		}
		m, err := a.backUp(ctx, slices.Collect(maps.Keys(lacking)))
		a.mu.Lock()
		for name, ns := range lacking {
			if ns.baseTried, ns.baseFailure = time.Now(), ""; err != nil && (m == nil || m.Namespace(name) == nil) {
				ns.baseFailure = "the backup that the changes begin with has failed: " + err.Error()
			}
		}
		a.mu.Unlock()
		listed = time.Time{}
	}
}

func (a *archiver) listBackups(ctx context.Context) error {
	a.mu.Lock()
	known := a.mu.moments
	a.mu.Unlock()
	moments, err := a.repository.Moments(ctx, known)
	if err != nil { // a backup may have been deleted between the listing and the reading
		moments, err = a.repository.Moments(ctx, known)
	}
	if err == nil {
		a.mu.Lock()
		defer a.mu.Unlock()
		a.mu.moments = moments
	}
	return err
}

// withoutBase returns the namespaces that need a backup now.
func (a *archiver) withoutBase() map[string]*archivedNamespace {
	a.mu.Lock()
	defer a.mu.Unlock()
	out := map[string]*archivedNamespace{}
	for name, ns := range a.mu.namespaces {
		first, _ := a.mu.moments.Of(name, ns.id, ns.stretch.From)
		if first == nil && ns.stretch.To != 0 && ns.unwantedSince.IsZero() && time.Since(ns.baseTried) > baseRetry {
			out[name] = ns
		}
	}
	return out
}

func (a *archiver) backUp(ctx context.Context, names []string) (*backup.Manifest, error) {
	b, _, err := a.service.open(ctx, 0, true)
	if err != nil {
		return nil, err
	}
	return b.makeOf(ctx, a.client, names)
}

func (a *archiver) response() *adminv1.ArchiveResponse {
	a.mu.Lock()
	defer a.mu.Unlock()
	resp := &adminv1.ArchiveResponse{}
	for _, name := range slices.Sorted(maps.Keys(a.mu.namespaces)) {
		ns := a.mu.namespaces[name]
		if !ns.unwantedSince.IsZero() {
			continue
		}
		pb := &adminv1.ArchivedNamespace{Name: name, Gap: ns.stretch.Gap, Failure: cmp.Or(ns.failure, ns.stalled)}
		if ns.stretch.To != 0 {
			pb.WrittenMs = uint64(ns.stretch.Until().UnixMilli())
		}
		if first, _ := a.mu.moments.Of(name, ns.id, ns.stretch.From); first == nil {
			pb.Failure = cmp.Or(pb.Failure, ns.baseFailure)
		} else if first.Time < ns.stretch.To {
			pb.FromMs, pb.UntilMs = uint64(first.At().UnixMilli()), pb.WrittenMs
		}
		resp.Namespaces = append(resp.Namespaces, pb)
	}
	return resp
}
