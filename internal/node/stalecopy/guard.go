// Package stalecopy is rollback detection for data directories: it keeps a node that was restored from an old copy, such as a snapshot
// of its machine, out of quorums. This is the side of the node that is checked. Package witness is the side of those that check it.
package stalecopy

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"log/slog"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"google.golang.org/grpc"

	"github.com/kvasirdb/kvasir/internal/core/mutant"
	"github.com/kvasirdb/kvasir/internal/core/topology"
	"github.com/kvasirdb/kvasir/internal/node/replica"
	"github.com/kvasirdb/kvasir/internal/node/storage"
	"github.com/kvasirdb/kvasir/internal/sys/chans"
	"github.com/kvasirdb/kvasir/internal/transport/rpc"
	"github.com/kvasirdb/kvasir/internal/transport/witness"
	adminv1 "github.com/kvasirdb/kvasir/proto/kvasir/admin/v1"
	replicav1 "github.com/kvasirdb/kvasir/proto/kvasir/replica/v1"
)

// DirectoryState is what a directory says about whether it may be used. It is kept in the store.
type DirectoryState struct {
	// Boot and BootID are those of the last start after which the node voted.
	Boot   uint64 `json:"boot,omitempty"`
	BootID string `json:"boot_id,omitempty"`
	// Found is how far the directory had got when the node last voted. It is set from a start until the node votes, so
	// that an old copy does not look newer after each attempt to start with it.
	Found *witness.Position `json:"found,omitempty"`
	// OldCopy is why the directory is an old copy, or "". SetAside is set once an empty one is to take its place.
	OldCopy  string `json:"old_copy,omitempty"`
	SetAside bool   `json:"set_aside,omitempty"`
}

const metaDirectory = "directory"

// LoadDirectoryState reads the state of a directory that was just opened, and notes there how far it had got.
func LoadDirectoryState(s *storage.Store) (d DirectoryState, _ error) {
	b, err := s.Meta(metaDirectory)
	switch {
	case errors.Is(err, storage.ErrNotFound): // it is new, or was last used by a version that did not check this
	case err != nil:
		return d, err
	default:
		if err := json.Unmarshal(b, &d); err != nil {
			return d, fmt.Errorf("%w: %s %q of the data directory", storage.ErrCorrupt, metaDirectory, b)
		}
	}
	if d.Found != nil {
		return d, nil
	}
	e := s.FoundExtent()
	d.Found = &witness.Position{Boot: d.Boot, BootID: d.BootID, Reserved: e.Reserved, Mark: e.Mark}
	return d, d.save(s)
}

func (d DirectoryState) save(s *storage.Store) error {
	b, err := json.Marshal(d)
	if err != nil {
		return err
	}
	return s.SetMeta(metaDirectory, b)
}

const (
	// compareTimeout bounds one question to one process, with the first attempt to connect to it.
	compareTimeout = time.Second
	// compareInterval is the least time between two reports of a position. An orchestrator gets the reports of all
	// nodes, so it is longer in large clusters: comparePerNode for each node.
	compareInterval = 200 * time.Millisecond
	comparePerNode  = 10 * time.Millisecond
	// recheckInterval is how often witnesses that could not be reached are asked again.
	recheckInterval = time.Second
	// repeatInterval is how often an idle node repeats its position: a witness that has started again confirms only what it
	// has heard since.
	repeatInterval = time.Minute
)

// Config is the configuration of a Guard. All fields are required.
type Config struct {
	Self            uint64
	Cluster, BootID string
	Store           *storage.Store
	Fence           *replica.Fence
	Transport       rpc.Transport
	Orchestrators   func() []string
	Link            func(node uint64) *rpc.Link[*replicav1.Call, *replicav1.Reply] // nil if there is none
	Serves          func(node uint64) bool
	Learn           func(ctx context.Context, cc *grpc.ClientConn, address string) error // adopts the topology of another node
	Changed         func()                                                               // called when Refusal has changed
	Restart         func()                                                               // restarts the node, which then sets the directory aside
	Logger          *slog.Logger
}

// Guard keeps a node from voting with an old copy of its data directory. It asks the witnesses of the directory what
// they have noted about it: the orchestrators, and the nodes that topology.Witnesses returns. Once the node votes (takes part in
// quorums), it reports the position of the directory to them. See docs/internals/adr/0034-old-copies.md.
//
// Invariant NoRegression: a node serves records only while no witness that it has reached knows a later position of its
// directory. Before the first one, every witness was asked, and one of these held: the orchestrators have registered the
// node, a witness has confirmed the position, or each quorum that the node may have been part of contains a witness that
// has answered from a note. A node that holds no vnodes needs one such answer.
type Guard struct {
	cfg     Config
	boot    uint64
	found   witness.Position
	refusal atomic.Pointer[Refusal]
	// wake is signalled when there may be something to decide.
	wake chan struct{}
	// asked is closed when every witness was asked once, and voting when the node begins to vote.
	asked, voting chan struct{}
	calls         sync.WaitGroup
	// The fields up to mu are only used by Run.
	endVoting context.CancelFunc
	state     DirectoryState
	rejected  bool
	conns     map[string]*grpc.ClientConn // to orchestrators
	// nodes are the witnesses by the topology known.
	known *topology.Topology
	nodes []uint64
	mu    struct {
		sync.Mutex
		// registered is set once the orchestrators have registered the directory, and leaderAnswered once their leader has answered.
		registered, leaderAnswered bool
		// objection is why the directory is an old copy, or "".
		objection string
		answers   map[witnessID]*witnessState
	}
}

// Refusal is why a node does not vote.
type Refusal struct {
	State  adminv1.NodeStatus_State
	Reason string
}

// witnessID identifies a process that notes how far directories have got: a node, or the orchestrator at an address.
type witnessID struct {
	node         uint64
	orchestrator string
}

// witnessState is what a witness has answered.
type witnessState struct {
	// inFlight is set while a question is under way, tried once one has ended, and answered if the last one was answered.
	inFlight, tried, answered bool
	// hasNote is set if it has answered, and has a note about the directory.
	hasNote, confirmed bool
	// reported is the last position that the witness has received, and reportedAt when.
	reported   witness.Position
	reportedAt time.Time
}

// NewGuard returns a Guard. objection is why the orchestrators have rejected the directory as an old copy, or "".
func NewGuard(cfg Config, state DirectoryState, registered bool, objection string) (_ *Guard, err error) {
	g := &Guard{
		cfg: cfg, found: *state.Found, state: state, conns: map[string]*grpc.ClientConn{},
		wake: make(chan struct{}, 1), asked: make(chan struct{}), voting: make(chan struct{}),
	}
	g.mu.registered, g.mu.leaderAnswered, g.mu.answers = registered, registered || objection != "", map[witnessID]*witnessState{}
	g.mu.objection = cmp.Or(g.state.OldCopy, objection)
	g.refusal.Store(&Refusal{adminv1.NodeStatus_STATE_STARTING, "finds out whether its data directory is an old copy"})
	g.boot, err = cfg.Store.Boots()
	return g, err
}

// Refusal returns why the node does not vote, or nil.
func (g *Guard) Refusal() *Refusal { return g.refusal.Load() }

// Voting returns a channel that is closed when the node begins to vote.
func (g *Guard) Voting() <-chan struct{} { return g.voting }

// Run asks the witnesses, decides, and reports the position of the directory to them, until ctx ends. It calls endVoting if the
// directory turns out to be an old copy.
func (g *Guard) Run(ctx context.Context, endVoting context.CancelFunc) error {
	g.endVoting = endVoting
	defer func() {
		g.calls.Wait()
		for _, cc := range g.conns {
			cc.Close()
		}
	}()
	for {
		if err := g.decide(); err != nil {
			return err
		}
		t := g.cfg.Fence.Topology()
		if g.state.OldCopy == "" {
			g.queryWitnesses(ctx, t)
		}
		next := time.After(max(compareInterval, comparePerNode*time.Duration(len(t.Nodes))))
		for paused := false; !paused; {
			select {
			case <-ctx.Done():
				return nil
			case <-next:
				paused = true
			case <-g.wake:
				if err := g.decide(); err != nil {
					return err
				}
			}
		}
		if g.refusal.Load() != nil && g.state.OldCopy == "" {
			continue
		}
		select {
		case <-ctx.Done():
		case <-time.After(recheckInterval):
		case <-g.wake:
		case <-g.cfg.Store.ExtentChanged():
		}
	}
}

// witnesses returns all witnesses of the node's directory.
func (g *Guard) witnesses(t *topology.Topology) (all []witnessID) {
	if t != g.known {
		g.known, g.nodes = t, t.Witnesses(g.cfg.Self)
	}
	for _, n := range g.nodes {
		all = append(all, witnessID{node: n})
	}
	for _, address := range g.cfg.Orchestrators() {
		all = append(all, witnessID{orchestrator: address})
	}
	return all
}

// queryWitnesses sends a question to each witness that has not confirmed the position yet, or has not received the present one.
func (g *Guard) queryWitnesses(ctx context.Context, t *topology.Topology) {
	r := &adminv1.CompareRequest{ClusterId: g.cfg.Cluster, Incarnation: g.cfg.Self, Found: g.found.Proto(), BootId: g.cfg.BootID}
	now := witness.Position{}
	if g.refusal.Load() == nil {
		e := g.cfg.Store.Extent()
		now = witness.Position{Boot: g.state.Boot, BootID: g.state.BootID, Reserved: e.Reserved, Mark: e.Mark}
		r.Now = now.Proto()
	}
	g.mu.Lock()
	defer g.mu.Unlock()
	for _, w := range g.witnesses(t) {
		a := g.mu.answers[w]
		if a == nil {
			a = &witnessState{}
			g.mu.answers[w] = a
		}
		if a.inFlight || r.Now != nil && a.answered && a.reported == now && time.Since(a.reportedAt) < repeatInterval {
			continue
		}
		a.inFlight = true
		connect := g.connect(w)
		g.calls.Go(func() {
			ctx, cancel := context.WithTimeout(ctx, compareTimeout)
			defer cancel()
			resp, err := g.compare(ctx, w, connect, r)
			g.recordAnswer(w, a, now, resp, err)
		})
	}
}

// connect returns a function that returns the connection to a witness.
func (g *Guard) connect(w witnessID) func(context.Context) (*grpc.ClientConn, error) {
	if w.node == 0 {
		cc, err := g.conns[w.orchestrator], error(nil)
		if cc == nil {
			if cc, err = g.cfg.Transport.NewConn(w.orchestrator); err == nil {
				g.conns[w.orchestrator] = cc
			}
		}
		return func(context.Context) (*grpc.ClientConn, error) { return cc, err }
	}
	l := g.cfg.Link(w.node)
	return func(ctx context.Context) (*grpc.ClientConn, error) {
		if l != nil {
			chans.Await(ctx, l.Ready())
			if cc := l.Conn(); cc != nil {
				return cc, nil
			}
		}
		return nil, fmt.Errorf("no connection to #%d", w.node)
	}
}

// compare asks a witness. Until the node votes, it also adopts the topology of each node that answers. The topology in an
// old copy is old, too: it may name replicas that have given their vnodes away, and that know nothing of later writes.
func (g *Guard) compare(ctx context.Context, w witnessID, connect func(context.Context) (*grpc.ClientConn, error), r *adminv1.CompareRequest) (*adminv1.CompareResponse, error) {
	cc, err := connect(ctx)
	if err != nil {
		return nil, err
	}
	resp, err := adminv1.NewPositionServiceClient(cc).Compare(ctx, r)
	l := g.cfg.Link(w.node)
	if err != nil || r.Now != nil || l == nil || resp.GetObjection() != "" {
		return resp, err
	}
	if err := g.cfg.Learn(ctx, cc, l.Address()); err != nil {
		return nil, err
	}
	return resp, nil
}

// recordAnswer records the answer of a witness to a reported position.
func (g *Guard) recordAnswer(w witnessID, a *witnessState, reported witness.Position, resp *adminv1.CompareResponse, err error) {
	g.mu.Lock()
	defer g.mu.Unlock()
	a.inFlight, a.tried, a.answered = false, true, err == nil
	a.hasNote, a.confirmed = a.answered && !resp.GetUnknown(), resp.GetConfirmed()
	if err == nil {
		a.reported, a.reportedAt = reported, time.Now()
	}
	if why := resp.GetObjection(); why != "" && g.mu.objection == "" {
		who := "orchestrator " + w.orchestrator
		if w.node != 0 {
			who = g.cfg.Fence.Topology().NodeName(w.node)
		}
		g.mu.objection = fmt.Sprintf("%s has noted about it: %s", who, why)
	}
	if g.refusal.Load() != nil || g.mu.objection != "" {
		chans.Signal(g.wake)
	}
}

// NoteRegistration notes that the orchestrators' leader has registered the node, or why it has rejected the directory as an
// old copy.
func (g *Guard) NoteRegistration(objection string) {
	g.mu.Lock()
	defer g.mu.Unlock()
	g.mu.leaderAnswered, g.mu.registered = true, objection == ""
	g.mu.objection = cmp.Or(g.mu.objection, objection)
	for w, a := range g.mu.answers {
		if w.node == 0 {
			a.tried = false // it has just started, and may have an objection
		}
	}
	chans.Signal(g.wake)
}

// decide draws the conclusion from the answers so far. Errors are those of the disk.
func (g *Guard) decide() error {
	t := g.cfg.Fence.Topology()
	g.mu.Lock()
	objection, leaderAnswered := g.mu.objection, g.mu.leaderAnswered
	asked, confirmed := true, g.mu.registered
	var silent []string
	hasNote := map[uint64]bool{}
	for _, w := range g.witnesses(t) {
		a := g.mu.answers[w]
		if a == nil || !a.tried {
			asked = false
			continue
		}
		confirmed = confirmed || a.confirmed
		if w.node != 0 {
			if hasNote[w.node] = a.hasNote; !a.answered {
				silent = append(silent, t.NodeName(w.node))
			}
		}
	}
	g.mu.Unlock()
	if mutant.On("old-copy-votes") {
		objection, asked, confirmed = "", true, true
	}
	waiting := g.refusal.Load() != nil
	switch {
	case g.state.SetAside:
	case objection != "":
		if err := g.reject(objection); err != nil {
			return err
		}
		if leaderAnswered && g.replaceable(t) {
			g.state.SetAside = true
			if err := g.state.save(g.cfg.Store); err != nil {
				return err
			}
			g.cfg.Restart()
			return nil
		}
	case waiting && asked && (confirmed || t.Witnessed(g.cfg.Self, func(n uint64) bool { return hasNote[n] })):
		if err := g.vote(); err != nil {
			return err
		}
	case waiting && asked:
		why := "waits for an orchestrator: the other nodes do not know whether its data directory is an old copy"
		if len(silent) > 0 {
			why = fmt.Sprintf("waits for an orchestrator, or for %s: without them nobody knows whether its data directory is an old copy", strings.Join(silent, " and "))
		}
		if g.refusal.Load().Reason != why {
			g.cfg.Logger.Warn("this node does not vote yet, because its data directory may be an old copy: start an orchestrator, or the nodes that do not answer", "silent", silent)
			g.refusal.Store(&Refusal{adminv1.NodeStatus_STATE_STARTING, why})
		}
	}
	if (asked || objection != "") && !chans.IsClosed(g.asked) {
		close(g.asked)
	}
	return nil
}

// vote lets the node serve. The directory says so first, so that it is not older than what the witnesses record.
func (g *Guard) vote() error {
	next := DirectoryState{Boot: g.boot, BootID: g.cfg.BootID}
	if err := next.save(g.cfg.Store); err != nil {
		return err
	}
	g.state = next
	g.refusal.Store(nil)
	close(g.voting)
	g.cfg.Changed()
	return nil
}

// reject keeps the node from voting for good.
func (g *Guard) reject(objection string) error {
	if g.rejected {
		return nil
	}
	g.rejected = true
	g.refusal.Store(&Refusal{adminv1.NodeStatus_STATE_OLD_COPY, fmt.Sprintf("its data directory lacks acknowledged records (%s). An empty one takes its place once an orchestrator and enough other replicas serve", objection)})
	g.cfg.Logger.Error("the data directory is an old copy, which lacks acknowledged records: this node does not serve, and starts with an empty directory once an orchestrator and enough other replicas serve",
		"reason", objection)
	g.endVoting()
	g.cfg.Changed()
	g.state.OldCopy = objection
	return g.state.save(g.cfg.Store)
}

// replaceable reports whether other nodes can fill an empty directory with all records that this one should have.
func (g *Guard) replaceable(t *topology.Topology) bool {
	short := t.Short(func(n uint64) bool { return n != g.cfg.Self && g.cfg.Serves(n) })
	return !slices.ContainsFunc(short, func(s topology.Shortage) bool {
		return t.Owns(g.cfg.Self, s.Vnode, t.Namespace(s.Namespace).Wide())
	})
}

// WaitUntilAsked returns once every witness was asked. Mostly the node then votes.
func (g *Guard) WaitUntilAsked(ctx context.Context) error {
	if !chans.Await(ctx, g.asked) {
		return ctx.Err()
	}
	return nil
}
