// Package cutover replaces a namespace while it serves: by one of another kind, or by its standby in another cluster. The leader of the
// orchestrators runs it. It has a node copy the records, holds the requests for a moment, and switches by one Raft command. It keeps nothing
// that the next leader needs. DESIGN.md has the rules, which comments cite.
package cutover

import (
	"context"
	"log/slog"
	"maps"
	"slices"
	"strings"
	"sync"
	"time"

	"google.golang.org/protobuf/proto"

	"github.com/kvasirdb/kvasir/internal/control/clusterstate"
	"github.com/kvasirdb/kvasir/internal/core/topology"
	"github.com/kvasirdb/kvasir/internal/sys/chans"
	"github.com/kvasirdb/kvasir/internal/transport/kverror"
	"github.com/kvasirdb/kvasir/internal/transport/rpc"
	adminv1 "github.com/kvasirdb/kvasir/proto/kvasir/admin/v1"
	topologyv1 "github.com/kvasirdb/kvasir/proto/kvasir/topology/v1"
)

// Decide returns the command for a state, or nil if there is nothing to change.
type Decide func(*clusterstate.State) (*topologyv1.Command, error)

// Config is what a Runner works with. All fields are required.
type Config struct {
	// State returns what the orchestrators have agreed on, and Changed a channel that is closed when that changes.
	State   func() *clusterstate.State
	Changed func() <-chan struct{}
	Leads   func() bool
	// Change decides on a command again until no other change has come in between, and returns the state after it.
	Change func(context.Context, Decide) (*clusterstate.State, error)
	// Running returns the nodes that may be serving.
	Running   func(*topology.Topology) []*topology.Node
	Healthy   func(node uint64) bool
	Transport rpc.Transport
	Logger    *slog.Logger
}

// Runner has a goroutine for each conversion and each pair while its orchestrator leads.
type Runner struct {
	cfg Config
	mu  struct {
		sync.Mutex
		jobs map[jobKey]*job
	}
}

// New returns a runner. Run does the work.
func New(cfg Config) *Runner {
	r := &Runner{cfg: cfg}
	r.mu.jobs = map[jobKey]*job{}
	return r
}

// jobKey has all that a job takes for granted. If that changes, the job ends, and another one begins.
type jobKey struct {
	name      string
	namespace uint32
	// A conversion has an operation in a state, and an end of a pair has the rest.
	operation uint64
	state     clusterstate.OperationState
	standby   topology.Standby
	pair      uint64
	route     string
}

// job is the work for one namespace.
type job struct {
	*Runner
	jobKey
	stop context.CancelFunc
	// failures counts the copiers that have failed. Each failure brings another node.
	failures int
	// overruns counts the attempts of a conversion to switch that have run out of time.
	overruns int
	// governor belongs to the goroutine of copier.throttle.
	governor governor
	// settled is set once all replicas of a namespace that is not conditional were compared, and settleToken says how far that is.
	settled     bool
	settleToken []byte
	status      struct {
		sync.Mutex
		status
		// changed is closed, and set to nil, when the status changes.
		changed chan struct{}
	}
}

// status is what a job knows beyond the state of the cluster.
type status struct {
	// waitsFor says why it makes no progress.
	waitsFor string
	// copier is the last response of its copier, and peer that of the other cluster. The times say when they came.
	copier           *adminv1.RunCopierResponse
	peer             *adminv1.GetStandbyResponse
	copierAt, peerAt time.Time
	// unreachable is why the other cluster has not answered, the last time.
	unreachable string
	// writeRate is the governor's limit for each node, or 0.
	writeRate uint64
}

func (j *job) note(change func(*status)) {
	j.status.Lock()
	defer j.status.Unlock()
	if change(&j.status.status); j.status.changed != nil {
		close(j.status.changed)
		j.status.changed = nil
	}
}

func (j *job) known() status {
	j.status.Lock()
	defer j.status.Unlock()
	return j.status.status
}

// awaitStatus returns the first status that meets a condition. The error is that of the context.
func (j *job) awaitStatus(ctx context.Context, meets func(status) bool) (status, error) {
	for {
		j.status.Lock()
		if j.status.changed == nil {
			j.status.changed = make(chan struct{})
		}
		s, changed := j.status.status, j.status.changed
		if j.status.Unlock(); meets(s) {
			return s, nil
		} else if !chans.Await(ctx, changed) {
			return s, ctx.Err()
		}
	}
}

func (j *job) waitFor(what string) { j.note(func(s *status) { s.waitsFor = what }) }

func wanted(s *clusterstate.State) (keys []jobKey) {
	for _, op := range s.Operations {
		if op.Kind == clusterstate.KindConvert && !op.State.Ended() {
			keys = append(keys, jobKey{name: s.Topology.NamespaceByID(op.Namespace).Name, namespace: op.Namespace, operation: op.ID, state: op.State})
		}
	}
	for i := range s.Topology.Namespaces {
		if ns := &s.Topology.Namespaces[i]; ns.Standby.Role != topology.Unpaired {
			pair := s.Pair(ns.Name)
			route, _ := proto.MarshalOptions{Deterministic: true}.Marshal(pair.GetRoute()) // it was decoded before
			keys = append(keys, jobKey{name: ns.Name, namespace: ns.ID, standby: ns.Standby, pair: pair.GetId(), route: string(route)})
		}
	}
	return keys
}

const (
	// superviseInterval is how often a runner looks whether its orchestrator leads.
	superviseInterval = 200 * time.Millisecond
	// retryPause is the pause after a failure.
	retryPause = 500 * time.Millisecond
	// stepPause is that after any step, by which a job that is outdated has mostly been stopped.
	stepPause     = 10 * time.Millisecond
	changeTimeout = 5 * time.Second
)

// Run starts and stops jobs until ctx ends.
func (r *Runner) Run(ctx context.Context) {
	var running sync.WaitGroup
	defer running.Wait()
	for tick := time.Tick(superviseInterval); ctx.Err() == nil; {
		var keys []jobKey
		changed, s := r.cfg.Changed(), r.cfg.State()
		leads := s != nil && r.cfg.Leads()
		if leads {
			keys = wanted(s)
		}
		r.mu.Lock()
		for key, j := range r.mu.jobs {
			if !slices.Contains(keys, key) {
				j.stop()
				delete(r.mu.jobs, key)
			}
		}
		for _, key := range keys {
			if r.mu.jobs[key] == nil {
				ctx, stop := context.WithCancel(ctx)
				j := &job{Runner: r, jobKey: key, stop: stop}
				j.status.copierAt, j.status.peerAt, r.mu.jobs[key] = time.Now(), time.Now(), j
				running.Go(func() { j.run(ctx) })
			}
		}
		r.mu.Unlock()
		if leads {
			_, _ = r.change(ctx, tidy) // the next tick tries again
			_, _ = r.change(ctx, r.noteTrouble)
		}
		select {
		case <-ctx.Done():
		case <-changed:
		case <-tick:
		}
	}
}

func (j *job) run(ctx context.Context) {
	if j.operation == 0 {
		var polling sync.WaitGroup
		defer polling.Wait()
		polling.Go(func() { j.poll(ctx) })
	}
	for {
		step := j.convert
		if j.operation == 0 {
			step = j.serveRole
		}
		if err := step(ctx); err != nil && err != errOutdated && ctx.Err() == nil {
			why := kverror.AsError(err).Message
			if why != j.known().waitsFor {
				j.cfg.Logger.Warn("a copy of a namespace has to wait", "namespace", j.name, "err", err)
			}
			j.waitFor(why)
			sleep(ctx, retryPause)
		}
		if !sleep(ctx, stepPause) {
			return
		}
	}
}

// change is Config.Change with a timeout. It proposes nothing for a nil command.
func (r *Runner) change(ctx context.Context, decide Decide) (*clusterstate.State, error) {
	s := r.cfg.State()
	if cmd, err := decide(s); err != nil {
		return nil, err
	} else if cmd == nil {
		return s, nil
	}
	ctx, cancel := context.WithTimeout(ctx, changeTimeout)
	defer cancel()
	return r.cfg.Change(ctx, decide)
}

// change changes the namespace of a job, unless the job is outdated. So a job that is about to be stopped can do no harm.
func (j *job) change(ctx context.Context, decide func(*clusterstate.State, topology.Namespace) (*topologyv1.Command, error)) (*clusterstate.State, error) {
	return j.Runner.change(ctx, func(s *clusterstate.State) (*topologyv1.Command, error) {
		if !slices.Contains(wanted(s), j.jobKey) {
			return nil, errOutdated
		}
		return decide(s, *s.Topology.NamespaceByID(j.namespace))
	})
}

// awaitChange returns when the state is no longer one that was seen. That is nil after an error.
func (r *Runner) awaitChange(ctx context.Context, seen *clusterstate.State) {
	if changed := r.cfg.Changed(); r.cfg.State() == seen {
		chans.Await(ctx, changed)
	}
}

func (r *Runner) jobs() []*job {
	r.mu.Lock()
	defer r.mu.Unlock()
	return slices.SortedFunc(maps.Values(r.mu.jobs), func(a, b *job) int { return strings.Compare(a.name, b.name) })
}

// statusOf returns that of the first job which meets a condition, or the zero one.
func (r *Runner) statusOf(which func(*job) bool) status {
	if jobs := r.jobs(); slices.ContainsFunc(jobs, which) {
		return jobs[slices.IndexFunc(jobs, which)].known()
	}
	return status{}
}

// sleep reports false if ctx ends first.
func sleep(ctx context.Context, d time.Duration) bool { return chans.Await(ctx, time.After(d)) }
