package raftgroup

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/hashicorp/raft"

	"github.com/kvasirdb/kvasir/internal/core/slowness"
)

// maxCalls bounds the calls of Propose, Barrier and VerifyLeader that are under way. Further ones wait. It is
// the length of the library's queue for VerifyLeader, so that this queue never blocks the main goroutine of
// the library.
const maxCalls = 64

// maxConns is how many idle connections to each server are kept.
const maxConns = 3

// rpcTimeout bounds a dial, and the wait for an answer of another server. Sending a snapshot takes this for each 256 KiB.
const rpcTimeout = 2 * time.Second

// Raft is the server of this process. Its methods are safe for concurrent use.
type Raft struct {
	// raft is the library's server; nil while this server does not take part. absence says why.
	raft    atomic.Pointer[raft.Raft]
	absence atomic.Pointer[Absence]
	// library is the same server from its start on, also while it catches up. Close reads it after the workers have ended.
	library *raft.Raft
	// disk is how slow the disk is.
	disk atomic.Pointer[slowness.State]
	// leads passes on whether this server leads.
	leads     chan bool
	transport *transport
	streams   *streams
	store     *store
	logger    *raftLogger
	// calls holds a token for each call that is under way.
	calls chan struct{}
	// stopping is closed when Close begins, so that calls give up. workers are the goroutines of this package that end then.
	// closed is closed when Close has ended, and closeErr is set before that.
	stopping chan struct{}
	workers  sync.WaitGroup
	closing  atomic.Bool
	closed   chan struct{}
	closeErr error
}

// Status is the state of a server at one moment.
type Status struct {
	// State is follower, candidate, leader, closed, or absent while the server does not take part yet.
	State string
	// Leader is the name of the server that leads; empty when it is not known.
	Leader string
	Term   uint64
	// Applied is the index of the last entry that was handed to the state machine.
	Applied uint64
	// LastContact is when the leader was last heard of: now on the leader itself, the
	// zero time on a server that never heard of one.
	LastContact time.Time
}

// Open starts the server of this process. An existing store must be that of a server with this name. With an
// empty one the server takes part later, once the servers found a new group or it has found out that it harms none;
// see Absent. The state machine must be empty. When Open returns, it has the state of the newest snapshot, and it gets
// later changes once there is a leader.
func Open(cfg Config, sm StateMachine) (*Raft, error) {
	cfg = cfg.withDefaults()
	if err := cfg.Validate(); err != nil {
		if cfg.Streams != nil {
			cfg.Streams.Close()
		}
		return nil, err
	}
	s, err := openOrReplaceStore(cfg)
	if err != nil {
		cfg.Streams.Close()
		return nil, err
	}
	r, err := start(cfg, s, sm)
	if err != nil {
		cfg.Streams.Close()
		return nil, errors.Join(fmt.Errorf("consensus: store in %s: %w", cfg.Dir, err), s.close())
	}
	r.workers.Go(r.probeDisk)
	r.workers.Go(func() { r.watchDisk(cfg) })
	return r, nil
}

// start runs a server on an open store.
func start(cfg Config, s *store, sm StateMachine) (*Raft, error) {
	logger := newRaftLogger(cfg.Logger)
	if err := raft.ValidateConfig(cfg.raftConfig(logger)); err != nil {
		return nil, err
	}
	found, err := s.recover(cfg.Logger)
	if err != nil {
		return nil, err
	}
	if !found.empty {
		if err := s.checkOwner(cfg.Name, found.servers); err != nil {
			return nil, err
		}
	} else if cfg.Group != "" {
		if err := s.setGroup(cfg.Group); err != nil {
			return nil, fmt.Errorf("cannot create the Raft group: %w", err)
		}
	}
	group, err := s.group()
	if err != nil {
		return nil, err
	}
	if cfg.Group != "" && cfg.Group != group {
		return nil, fmt.Errorf("the store is of group %q, not %q: %w", group, cfg.Group, ErrOtherGroup)
	}
	if cfg.CheckCommand != nil {
		if err := s.checkCommands(cfg.CheckCommand); err != nil {
			return nil, err
		}
	}
	if found.restore {
		if err := sm.Restore(found.snapshot); err != nil {
			return nil, fmt.Errorf("restoring the newest snapshot: %w", err)
		}
	}

	r := &Raft{
		streams:  newStreams(cfg.Streams, group, found.empty && group == ""),
		store:    s,
		logger:   logger,
		calls:    make(chan struct{}, maxCalls),
		stopping: make(chan struct{}),
		closed:   make(chan struct{}),
		leads:    make(chan bool, 1),
	}
	r.transport = &transport{NetworkTransport: raft.NewNetworkTransportWithConfig(&raft.NetworkTransportConfig{
		Logger:  logger,
		Stream:  r.streams,
		MaxPool: maxConns,
		Timeout: rpcTimeout,
	}), book: newAddressBook(cfg), pipelineTimeout: 3 * rpcTimeout, leads: r.leadsIn, campaigns: r.campaignsIn}
	r.disk.Store(&slowness.State{})
	admission := newAdmission(r, cfg)
	if found.empty && admission.founds() { // there is no other server
		found.empty, err = false, admission.found()
	}
	if !found.empty {
		if err == nil {
			err = r.startServer(cfg, sm)
		}
		if err != nil {
			r.transport.Close()
			return nil, err
		}
		return r, nil
	}
	r.absence.Store(admission.absence())
	r.workers.Go(func() {
		err := admission.run()
		if err == nil {
			err = r.startServer(cfg, sm)
		}
		if err != nil && !r.closing.Load() {
			cfg.Fatal(fmt.Errorf("consensus: store in %s: %w", cfg.Dir, err))
		}
	})
	return r, nil
}

// checkOwner returns an error if a store that is not empty cannot be that of a server. An admitted server may not have received
// the entry that adds it yet.
func (s *store) checkOwner(name string, named raft.Configuration) error {
	admitted, err := s.admittedIn()
	if err != nil || admitted != 0 || slices.ContainsFunc(named.Servers, func(s raft.Server) bool { return string(s.ID) == name }) {
		return err
	}
	return fmt.Errorf("server %s is not one of the servers in this store: it was removed, or the store belongs to a server with another name; "+
		"correct the name, or start with an empty directory and add the server", name)
}

// startServer starts the library's server.
func (r *Raft) startServer(cfg Config, sm StateMachine) error {
	r.streams.settle()
	caughtUp, err := r.store.hasCaughtUp()
	if err != nil {
		return err
	}
	conf := cfg.raftConfig(r.logger)
	if !caughtUp {
		conf.HeartbeatTimeout, conf.ElectionTimeout = neverTimeout, neverTimeout
	}
	in := &inbox{transport: r.transport, store: r.store, voting: &r.raft, self: cfg.header(), calls: make(chan raft.RPC), spawn: r.workers.Go}
	in.mayStore.Store(r.store.keyring != nil)
	in.lacksKey = sync.OnceFunc(func() { cfg.Fatal(ErrKeyRequired) })
	in.keyQuestion = func(call raft.RPC) { r.answerKeyQuestion(cfg, call) }
	server, err := raft.NewRaft(conf, machine{to: sm}, r.store, r.store, r.store, in)
	if err != nil {
		return err
	}
	r.library = server
	if caughtUp {
		r.takePart(server)
	} else {
		r.absence.Store(&Absence{Joins: true, CatchingUp: true})
		r.workers.Go(func() {
			if err := r.catchUp(server, cfg); err == nil {
				r.takePart(server)
			} else if !r.closing.Load() {
				cfg.Fatal(fmt.Errorf("consensus: store in %s: %w", cfg.Dir, err))
			}
		})
	}
	r.workers.Go(func() { in.run(server, r.stopping) })
	return nil
}

// takePart ends the absence of the server.
func (r *Raft) takePart(server *raft.Raft) {
	r.raft.Store(server)
	r.absence.Store(nil)
	r.workers.Go(func() {
		for {
			select {
			case leads := <-server.LeaderCh():
				select {
				case <-r.leads: // nobody has read it
				default:
				}
				r.leads <- leads
			case <-r.stopping:
				return
			}
		}
	})
}

// Absent returns why this server does not take part yet, or nil.
func (r *Raft) Absent() *Absence { return r.absence.Load() }

// Propose replicates a command, and returns what the Apply method of the state machine returned for it. It
// must run on the leader. After ErrNotLeader the command will never be applied. After any other error it may
// or may not be. Commands should be shorter than 512 KiB, because longer ones delay the heartbeats.
func (r *Raft) Propose(ctx context.Context, command []byte) (any, error) {
	return r.call(ctx, func(server *raft.Raft) (any, error) {
		f := server.Apply(command, untilDeadline(ctx))
		if err := f.Error(); err != nil {
			return nil, err
		}
		return f.Response(), nil
	})
}

// Barrier waits until the state machine holds everything that was committed before
// the call. It must run on the leader, and writes to the log.
func (r *Raft) Barrier(ctx context.Context) error {
	_, err := r.call(ctx, func(server *raft.Raft) (any, error) { return nil, server.Barrier(untilDeadline(ctx)).Error() })
	return err
}

// VerifyLeader asks a majority whether this server still leads, and returns
// ErrNotLeader or ErrLeadershipLost where it does not.
func (r *Raft) VerifyLeader(ctx context.Context) error {
	_, err := r.call(ctx, func(server *raft.Raft) (any, error) { return nil, server.VerifyLeader().Error() })
	return err
}

// HandOver makes the most up-to-date server the leader, and returns when this one no longer leads. Calls fail
// with ErrNotLeader in the meantime. It must run on the leader. It fails if no other server can lead, and
// this one then continues to lead.
func (r *Raft) HandOver(ctx context.Context) error {
	_, err := r.call(ctx, func(server *raft.Raft) (any, error) { return nil, server.LeadershipTransfer().Error() })
	return err
}

// call runs f, which waits for the library and cannot be cancelled. call returns when ctx ends. f then ends
// by itself, at the latest when this server no longer leads.
func (r *Raft) call(ctx context.Context, f func(*raft.Raft) (any, error)) (any, error) {
	if r.closing.Load() {
		return nil, ErrClosed
	}
	server := r.raft.Load()
	if server == nil {
		return nil, ErrNotLeader
	}
	if ctx.Err() != nil { // select would choose by chance
		return nil, timeoutError(ctx)
	}
	select {
	case r.calls <- struct{}{}:
	case <-r.stopping:
		return nil, ErrClosed
	case <-ctx.Done():
		return nil, timeoutError(ctx)
	}
	type outcome struct {
		value any
		err   error
	}
	done := make(chan outcome, 1)
	go func() {
		value, err := f(server)
		done <- outcome{value, err}
		<-r.calls
	}()
	select {
	case o := <-done:
		return o.value, translate(o.err)
	case <-ctx.Done():
		return nil, timeoutError(ctx)
	}
}

func timeoutError(ctx context.Context) error {
	return fmt.Errorf("%w: %w", ErrTimeout, context.Cause(ctx))
}

// untilDeadline returns how long a command may wait until the library accepts it. 0 means no limit.
func untilDeadline(ctx context.Context) time.Duration {
	deadline, ok := ctx.Deadline()
	if !ok {
		return 0
	}
	return max(time.Until(deadline), time.Nanosecond)
}

// translate maps the library's errors to this package's.
func translate(err error) error {
	switch {
	case err == nil:
		return nil
	case errors.Is(err, raft.ErrNotLeader), errors.Is(err, raft.ErrLeadershipTransferInProgress):
		return ErrNotLeader
	case errors.Is(err, raft.ErrLeadershipLost):
		return ErrLeadershipLost
	case errors.Is(err, raft.ErrEnqueueTimeout):
		return fmt.Errorf("%w: %w", ErrTimeout, context.DeadlineExceeded)
	case errors.Is(err, raft.ErrRaftShutdown):
		return ErrClosed
	}
	return fmt.Errorf("consensus: %w", err)
}

// Group returns the group that the server is of: the one it was founded with.
func (r *Raft) Group() string {
	group, _ := r.streams.name()
	return group
}

// IsLeader reports whether this server believes that it leads. Only VerifyLeader is certain.
func (r *Raft) IsLeader() bool {
	server := r.raft.Load()
	return server != nil && server.State() == raft.Leader
}

// leadsIn reports whether this server believes that it leads a follower in a term, and is not stopping.
func (r *Raft) leadsIn(term uint64, follower Server) bool {
	isMember := slices.ContainsFunc(r.Members(), func(m Member) bool { return m.Server == follower })
	return isMember && !r.closing.Load() && r.IsLeader() && r.raft.Load().CurrentTerm() == term
}

// campaignsIn reports whether this server is a candidate in a term, and is not stopping.
func (r *Raft) campaignsIn(term uint64) bool {
	server := r.raft.Load()
	return !r.closing.Load() && server != nil && server.State() == raft.Candidate && server.CurrentTerm() == term
}

// Leader returns the name of the server that leads, as far as this one knows.
func (r *Raft) Leader() (name string, ok bool) {
	server := r.raft.Load()
	if server == nil {
		return "", false
	}
	_, id := server.LeaderWithID()
	return string(id), id != ""
}

// LeaderChanges returns a channel that receives true when this server begins to lead, and false when it no
// longer leads. The channel holds only the latest value. So a slow reader misses earlier ones, and may
// receive true twice in a row if the server lost and regained the leadership. There is one channel, for one
// reader, and it is never closed.
func (r *Raft) LeaderChanges() <-chan bool { return r.leads }

// Status returns the state of the server. Its fields are not read at the same instant.
func (r *Raft) Status() Status {
	server := r.raft.Load()
	if server == nil {
		return Status{State: "absent"}
	}
	s := Status{
		State:       stateNames[server.State()],
		Term:        server.CurrentTerm(),
		Applied:     server.AppliedIndex(),
		LastContact: server.LastContact(),
	}
	s.Leader, _ = r.Leader()
	if r.IsLeader() {
		s.LastContact = time.Now()
	}
	return s
}

var stateNames = map[raft.RaftState]string{raft.Follower: "follower", raft.Candidate: "candidate", raft.Leader: "leader", raft.Shutdown: "closed"}

// Close stops the server and waits for its goroutines. It does not hand leadership
// over, as HandOver does. The others find out as they would after a crash.
func (r *Raft) Close() error {
	if !r.closing.CompareAndSwap(false, true) {
		<-r.closed
		return r.closeErr
	}
	defer close(r.closed)
	close(r.stopping)
	r.logger.quiet.Store(true)

	// When the library stops, it never answers calls whose command is committed at that moment. So
	// connections are cut first. A leader without connections commits nothing, and steps down after
	// LeaderLease at the latest, which answers all calls. A leader without other servers answers them at
	// once.
	r.streams.cut()
	for range maxCalls {
		r.calls <- struct{}{}
	}
	r.workers.Wait()

	// Idle connections are closed before the transport, which would lose them.
	r.transport.CloseStreams()
	var err error
	if r.library != nil {
		err = r.library.Shutdown().Error()
	} else {
		err = r.transport.Close()
	}
	r.streams.handlers.Wait()
	r.closeErr = errors.Join(err, r.store.close())
	return r.closeErr
}
