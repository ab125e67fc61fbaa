package node

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"

	"github.com/kvasirdb/kvasir/internal/core/mutant"
	"github.com/kvasirdb/kvasir/internal/core/topology"
	"github.com/kvasirdb/kvasir/internal/node/chans"
	"github.com/kvasirdb/kvasir/internal/node/storage"
	"github.com/kvasirdb/kvasir/internal/transport/kverror"
	"github.com/kvasirdb/kvasir/internal/transport/witness"
	adminv1 "github.com/kvasirdb/kvasir/proto/kvasir/admin/v1"
)

// directoryState is what a directory says about whether it may be used. It is kept in the store.
type directoryState struct {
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

// loadDirectoryState reads the state of a directory that was just opened, and notes there how far it had got.
func loadDirectoryState(s *storage.Store) (d directoryState, _ error) {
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

func (d directoryState) save(s *storage.Store) error { return saveJSON(s, metaDirectory, d) }

const (
	// compareTimeout bounds one question to one process, with the first attempt to connect to it.
	compareTimeout = time.Second
	// compareInterval is the least time between two reports of a position. An orchestrator gets the reports of all
	// nodes, so it is longer in large clusters: comparePerNode for each node.
	compareInterval = 200 * time.Millisecond
	comparePerNode  = 10 * time.Millisecond
	// recheckInterval is how often witnesses that could not be reached are told again.
	recheckInterval = time.Second
	// repeatInterval is how often an idle node repeats its position: a witness that has started again confirms only what it
	// has heard since.
	repeatInterval = time.Minute
)

// copyGuard keeps a node from voting with an old copy of its data directory. It asks the witnesses of the directory what
// they have noted about it: the orchestrators, and the nodes that topology.Witnesses returns. Once the node votes, it tells
// them how far the directory gets. See docs/internals/adr/0034-old-copies.md.
//
// Invariant NoRegression: a node serves records only while no witness that it has reached knows a later position of its
// directory. Before the first one, every witness was asked, and one of these held: the orchestrators have registered the
// node, a witness has confirmed the position, or each quorum that the node may have been part of contains a witness that
// has answered from a note. A node that holds no vnodes needs one such answer.
type copyGuard struct {
	node  *Node
	boot  uint64
	found witness.Position
	// refusal is why the node does not vote, or nil.
	refusal atomic.Pointer[refusal]
	// wake holds a token when there may be something to decide.
	wake chan struct{}
	// asked is closed when every witness was asked once, voting when the node begins to vote, and renew when it is to
	// start again with an empty directory.
	asked, voting, renew chan struct{}
	// startAgain closes renew.
	startAgain func()
	calls      sync.WaitGroup
	// endVoting ends the work that a node must not do with an old copy.
	endVoting context.CancelFunc
	// The fields up to mu are only used by run.
	state    directoryState
	rejected bool
	conns    map[string]*grpc.ClientConn // to orchestrators
	// nodes are the witnesses by the topology known.
	known *topology.Topology
	nodes []uint64
	mu    struct {
		sync.Mutex
		// registered is set once the orchestrators have registered the directory, and led once their leader has answered.
		registered, led bool
		// objection is why the directory is an old copy, or "".
		objection string
		answers   map[witnessConn]*testimony
	}
}

// refusal is why a node does not vote.
type refusal struct {
	state adminv1.NodeStatus_State
	why   string
}

// witnessConn is a process that notes how far directories have got: a node, or the orchestrator at an address.
type witnessConn struct {
	node         uint64
	orchestrator string
}

// testimony is what a witness has answered.
type testimony struct {
	// busy is set while a question is under way, tried once one has ended, and heard if the last one was answered.
	busy, tried, heard bool
	// informed is set if it has answered, and has a note about the directory.
	informed, confirmed bool
	// told is the last position that the witness was told, and toldAt when.
	told   witness.Position
	toldAt time.Time
}

// newCopyGuard returns a guard. objection is why the orchestrators have rejected the directory as an old copy, or "".
func newCopyGuard(n *Node, registered bool, objection string) (*copyGuard, error) {
	g := &copyGuard{
		node: n, found: *n.directory.Found, state: n.directory, conns: map[string]*grpc.ClientConn{},
		wake: make(chan struct{}, 1), asked: make(chan struct{}), voting: make(chan struct{}), renew: make(chan struct{}),
	}
	g.startAgain = sync.OnceFunc(func() { close(g.renew) })
	g.mu.registered, g.mu.led, g.mu.answers = registered, registered || objection != "", map[witnessConn]*testimony{}
	g.mu.objection = cmp.Or(g.state.OldCopy, objection)
	g.refuse(adminv1.NodeStatus_STATE_STARTING, "finds out whether its data directory is an old copy")
	var err error
	g.boot, err = n.store.Boots()
	return g, err
}

func (g *copyGuard) refuse(state adminv1.NodeStatus_State, why string) {
	g.refusal.Store(&refusal{state, why})
}

// run asks the witnesses, decides, and tells them how far the directory gets, until ctx ends.
func (g *copyGuard) run(ctx context.Context) error {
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
		t := g.node.fence.Topology()
		if g.state.OldCopy == "" {
			g.ask(ctx, t)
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
		case <-g.node.store.Risen():
		}
	}
}

// witnesses returns all witnesses of the node's directory.
func (g *copyGuard) witnesses(t *topology.Topology) (all []witnessConn) {
	if t != g.known {
		g.known, g.nodes = t, t.Witnesses(g.node.id.Incarnation)
	}
	for _, n := range g.nodes {
		all = append(all, witnessConn{node: n})
	}
	for _, address := range g.node.topologies.orchestrators() {
		all = append(all, witnessConn{orchestrator: address})
	}
	return all
}

// ask sends a question to each witness that has not confirmed the position yet, or has not been told the present one.
func (g *copyGuard) ask(ctx context.Context, t *topology.Topology) {
	r := &adminv1.CompareRequest{ClusterId: g.node.id.ClusterID, Incarnation: g.node.id.Incarnation, Found: g.found.Proto(), BootId: g.node.registrar.bootID}
	now := witness.Position{}
	if g.refusal.Load() == nil {
		e := g.node.store.Extent()
		now = witness.Position{Boot: g.state.Boot, BootID: g.state.BootID, Reserved: e.Reserved, Mark: e.Mark}
		r.Now = now.Proto()
	}
	g.mu.Lock()
	defer g.mu.Unlock()
	for _, w := range g.witnesses(t) {
		a := g.mu.answers[w]
		if a == nil {
			a = &testimony{}
			g.mu.answers[w] = a
		}
		if a.busy || r.Now != nil && a.heard && a.told == now && time.Since(a.toldAt) < repeatInterval {
			continue
		}
		a.busy = true
		connect := g.connect(w)
		g.calls.Go(func() {
			ctx, cancel := context.WithTimeout(ctx, compareTimeout)
			defer cancel()
			resp, err := g.compare(ctx, w, connect, r)
			g.answered(w, a, now, resp, err)
		})
	}
}

// connect returns a function that returns the connection to a witness.
func (g *copyGuard) connect(w witnessConn) func(context.Context) (*grpc.ClientConn, error) {
	if w.node == 0 {
		cc, err := g.conns[w.orchestrator], error(nil)
		if cc == nil {
			if cc, err = g.node.transport.NewConn(w.orchestrator); err == nil {
				g.conns[w.orchestrator] = cc
			}
		}
		return func(context.Context) (*grpc.ClientConn, error) { return cc, err }
	}
	l := g.node.peers.link(w.node)
	return func(ctx context.Context) (*grpc.ClientConn, error) {
		if l != nil {
			chans.Await(ctx, l.Ready())
			if cc := l.Conn(); cc != nil {
				return cc, nil
			}
		}
		return nil, errNoLink(w.node)
	}
}

// compare asks a witness. Until the node votes, it also adopts the topology of each node that answers. The topology in an
// old copy is old, too: it may name replicas that have given their vnodes away, and that know nothing of later writes.
func (g *copyGuard) compare(ctx context.Context, w witnessConn, connect func(context.Context) (*grpc.ClientConn, error), r *adminv1.CompareRequest) (*adminv1.CompareResponse, error) {
	cc, err := connect(ctx)
	if err != nil {
		return nil, err
	}
	resp, err := adminv1.NewPositionServiceClient(cc).Compare(ctx, r)
	if err != nil && kverror.AsError(err).Code == codes.Unimplemented {
		resp, err = &adminv1.CompareResponse{Confirmed: true}, nil // it is of an older version, which knows nothing of positions
	}
	l := g.node.peers.link(w.node)
	if err != nil || r.Now != nil || l == nil || resp.GetObjection() != "" {
		return resp, err
	}
	if err := g.node.topologies.learn(ctx, cc, l.Address()); err != nil {
		return nil, err
	}
	return resp, nil
}

// answered notes what a witness has answered after it was told a position.
func (g *copyGuard) answered(w witnessConn, a *testimony, told witness.Position, resp *adminv1.CompareResponse, err error) {
	g.mu.Lock()
	defer g.mu.Unlock()
	a.busy, a.tried, a.heard = false, true, err == nil
	a.informed, a.confirmed = a.heard && !resp.GetUnknown(), resp.GetConfirmed()
	if err == nil {
		a.told, a.toldAt = told, time.Now()
	}
	if why := resp.GetObjection(); why != "" && g.mu.objection == "" {
		who := "orchestrator " + w.orchestrator
		if w.node != 0 {
			who = g.node.fence.Topology().NodeName(w.node)
		}
		g.mu.objection = fmt.Sprintf("%s has noted about it: %s", who, why)
	}
	if g.refusal.Load() != nil || g.mu.objection != "" {
		chans.Signal(g.wake)
	}
}

// noteRegistration notes that the orchestrators' leader has registered the node, or why it has rejected the directory as an
// old copy.
func (g *copyGuard) noteRegistration(objection string) {
	g.mu.Lock()
	defer g.mu.Unlock()
	g.mu.led, g.mu.registered = true, objection == ""
	g.mu.objection = cmp.Or(g.mu.objection, objection)
	for w, a := range g.mu.answers {
		if w.node == 0 {
			a.tried = false // it has just started, and may have an objection
		}
	}
	chans.Signal(g.wake)
}

// decide draws the conclusion from the answers so far. Errors are those of the disk.
func (g *copyGuard) decide() error {
	t := g.node.fence.Topology()
	g.mu.Lock()
	objection, led := g.mu.objection, g.mu.led
	asked, confirmed := true, g.mu.registered
	var silent []string
	informed := map[uint64]bool{}
	for _, w := range g.witnesses(t) {
		a := g.mu.answers[w]
		if a == nil || !a.tried {
			asked = false
			continue
		}
		confirmed = confirmed || a.confirmed
		if w.node != 0 {
			if informed[w.node] = a.informed; !a.heard {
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
		if led && g.replaceable(t) {
			return g.replace()
		}
	case waiting && asked && (confirmed || t.Witnessed(g.node.id.Incarnation, func(n uint64) bool { return informed[n] })):
		if err := g.vote(); err != nil {
			return err
		}
	case waiting && asked:
		why := "waits for an orchestrator: the other nodes do not know whether its data directory is an old copy"
		if len(silent) > 0 {
			why = fmt.Sprintf("waits for an orchestrator, or for %s: without them nobody knows whether its data directory is an old copy", strings.Join(silent, " and "))
		}
		if g.refusal.Load().why != why {
			g.node.cfg.Logger.Warn("this node does not vote yet, because its data directory may be an old copy: start an orchestrator, or the nodes that do not answer", "silent", silent)
			g.refuse(adminv1.NodeStatus_STATE_STARTING, why)
		}
	}
	if (asked || objection != "") && !chans.IsClosed(g.asked) {
		close(g.asked)
	}
	return nil
}

// vote lets the node serve. The directory says so first, so that it is not older than what witnesses are told.
func (g *copyGuard) vote() error {
	next := directoryState{Boot: g.boot, BootID: g.node.registrar.bootID}
	if err := next.save(g.node.store); err != nil {
		return err
	}
	g.state = next
	g.refusal.Store(nil)
	close(g.voting)
	g.node.updateHealth()
	g.node.announce()
	return nil
}

// reject keeps the node from voting for good.
func (g *copyGuard) reject(objection string) error {
	if g.rejected {
		return nil
	}
	g.rejected = true
	g.refuse(adminv1.NodeStatus_STATE_OLD_COPY, fmt.Sprintf("its data directory lacks acknowledged records (%s). An empty one takes its place once an orchestrator and enough other replicas serve", objection))
	g.node.cfg.Logger.Error("the data directory is an old copy, which lacks acknowledged records: this node does not serve, and starts with an empty directory once an orchestrator and enough other replicas serve",
		"reason", objection)
	g.endVoting()
	g.node.updateHealth()
	g.node.announce()
	g.state.OldCopy = objection
	return g.state.save(g.node.store)
}

// replaceable reports whether other nodes can fill an empty directory with all records that this one should have.
func (g *copyGuard) replaceable(t *topology.Topology) bool {
	self := g.node.id.Incarnation
	short := t.Short(func(n uint64) bool {
		state, ok := g.node.peers.reportedState(n)
		return n != self && ok && state == adminv1.NodeStatus_STATE_SERVING && g.node.peers.Alive(n)
	})
	return !slices.ContainsFunc(short, func(s topology.Shortage) bool {
		return t.Owns(self, s.Vnode, t.Namespace(s.Namespace).Wide())
	})
}

// replace has the node start again with an empty directory.
func (g *copyGuard) replace() error {
	g.state.SetAside = true
	if err := g.state.save(g.node.store); err != nil {
		return err
	}
	g.startAgain()
	return nil
}

// untilAsked returns once every witness was asked. Mostly the node then votes.
func (g *copyGuard) untilAsked(ctx context.Context) error {
	select {
	case <-g.asked:
		return nil
	case <-ctx.Done():
		return ctx.Err()
	}
}
