package orchestrator

import (
	"context"
	"errors"
	"fmt"
	"net"
	"slices"
	"sync"
	"sync/atomic"
	"syscall"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/backoff"
	"google.golang.org/grpc/codes"

	"github.com/kvasirdb/kvasir/internal/core/topology"
	"github.com/kvasirdb/kvasir/internal/transport/kverror"
	adminv1 "github.com/kvasirdb/kvasir/proto/kvasir/admin/v1"
	topologyv1 "github.com/kvasirdb/kvasir/proto/kvasir/topology/v1"
)

const (
	// suspectTimeout limits the probe of a node that is dead according to gossip, which has waited
	// for seconds.
	suspectTimeout = 2 * time.Second
	// witnessTimeout limits a request to a node about another one, maxWitnesses how many nodes are
	// asked.
	witnessTimeout = time.Second
	maxWitnesses   = 16
	// firstPause follows the first check of a node that has started again. It doubles while the node is unhealthy.
	firstPause = time.Second
)

// watch checks a node in intervals until ctx ends.
func (h *probes) watch(ctx context.Context, incarnation uint64, trigger <-chan struct{}) {
	var l probeConn
	defer func() { l.close() }()
	starts, pause := h.o.machine.state.Load().Starts(incarnation), h.o.machine.topology().Settings.HealthChecks.Interval
	for {
		s := h.o.machine.state.Load()
		if n := s.Topology.Node(incarnation); n != nil {
			h.check(ctx, s.Topology, n, &l)
		}
		// A new process does not wait for whole intervals to be rid of its predecessor's verdict, unless that happens again and again.
		interval := s.Topology.Settings.HealthChecks.Interval
		if v := h.of(incarnation).verdict; v.state != topologyv1.NodeHealth_STATE_UNHEALTHY || v.flapping > 0 {
			pause = interval
		} else if pause = min(2*pause, interval); s.Starts(incarnation) != starts {
			pause = min(firstPause, interval)
		}
		starts = s.Starts(incarnation)
		select {
		case <-ctx.Done():
			return
		case <-trigger:
		case <-time.After(pause):
		}
	}
}

// check evaluates a node once. If the probe or the reports of other nodes speak against it, check asks
// others again before it decides.
func (h *probes) check(ctx context.Context, t *topology.Topology, n *topology.Node, l *probeConn) {
	began, checks := time.Now(), t.Settings.HealthChecks
	timeout := checks.Timeout
	if h.gossipStateOf(n.Incarnation) == gossipDead {
		timeout = min(timeout, suspectTimeout)
	}
	r := h.probe(ctx, n, timeout, l)
	f := h.evidence(t, n.Incarnation, r, began.Add(-2*checks.Interval-checks.Timeout)).evaluate()
	if !f.passed && ctx.Err() == nil {
		h.probeIndirectly(ctx, t, n.Incarnation, min(timeout, witnessTimeout))
		f = h.evidence(t, n.Incarnation, r, began).evaluate()
	}
	if ctx.Err() == nil {
		h.note(n, healthCheck{f, began, time.Since(began)}, checks)
	}
}

// reply is the result of a probe, with the reason that the node gave.
type reply struct {
	answer probeResult
	detail string
}

// probeConn is the connection on which a node last answered, if any.
type probeConn struct {
	cc      *grpc.ClientConn
	address string
}

func (l *probeConn) close() {
	if l.cc != nil {
		l.cc.Close()
	}
	*l = probeConn{}
}

// hedgeAfterPart is the part of the timeout after which a probe uses a new connection, too.
const hedgeAfterPart = 0.25

// probe asks a node for its status. It uses the present connection if there is one, because a new
// connection costs an idle node more than all other requests. Only a new connection shows why a
// node does not answer, so probe opens one as soon as the present one fails or is slow. The first
// answer counts.
func (h *probes) probe(ctx context.Context, n *topology.Node, timeout time.Duration, l *probeConn) reply {
	if l.cc == nil || l.address != n.Address {
		l.close()
		return h.ask(ctx, n, timeout, l)
	}
	ctx, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()
	old, fresh := make(chan *adminv1.NodeStatus, 1), make(chan reply, 1)
	go func() {
		resp, err := adminv1.NewStatusServiceClient(l.cc).GetNodeStatus(ctx, &adminv1.GetNodeStatusRequest{})
		if err == nil && resp.GetStatus().GetIncarnation() == n.Incarnation {
			old <- resp.GetStatus()
		}
		close(old)
	}()
	slow := time.NewTimer(time.Duration(hedgeAfterPart * float64(timeout)))
	defer slow.Stop()
	select {
	case s := <-old:
		if s != nil {
			return h.answered(n, s)
		}
	case <-slow.C:
	}
	var next probeConn
	go func() { fresh <- h.ask(ctx, n, timeout, &next) }()
	answers := old
	for {
		select {
		case s := <-answers:
			answers = nil
			if s == nil {
				continue
			}
			cancel()
			<-fresh
			next.close()
			return h.answered(n, s)
		case r := <-fresh:
			cancel()
			for range old { // until it has ended
			}
			l.close()
			*l = next
			return r
		}
	}
}

var errHungUp = errors.New("the connection has ended")

// ask asks a node for its status on a new connection, and records the status. If the node answers,
// l keeps the connection.
func (h *probes) ask(ctx context.Context, n *topology.Node, timeout time.Duration, l *probeConn) reply {
	ctx, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()
	// The dialer notices whether a process listens at the address, which the error of the call does
	// not tell. After an answer it does not dial again, so that a broken connection stays broken.
	var connected, nobody, over atomic.Bool
	transport := h.o.transport
	dial := transport.Dial
	transport.Dial = func(ctx context.Context, address string) (c net.Conn, err error) {
		if over.Load() {
			return nil, errHungUp
		}
		c, err = dial(ctx, address)
		if err == nil {
			connected.Store(true)
		} else if errors.Is(err, syscall.ECONNREFUSED) {
			nobody.Store(true)
			cancel()
		}
		return c, err
	}
	// A busy node may take long to complete a handshake. The timeout is the only limit.
	transport.HandshakeTimeout = timeout
	cc, err := transport.NewConn(n.Address, grpc.WithConnectParams(grpc.ConnectParams{Backoff: backoff.DefaultConfig, MinConnectTimeout: timeout}))
	if err != nil {
		return reply{wrongProcess, err.Error()}
	}
	resp, err := adminv1.NewStatusServiceClient(cc).GetNodeStatus(ctx, &adminv1.GetNodeStatusRequest{}, grpc.WaitForReady(true))
	over.Store(true)
	if err != nil {
		cc.Close()
		return failed(kverror.AsError(err), connected.Load(), nobody.Load())
	}
	status := resp.GetStatus()
	if got := status.GetIncarnation(); got != n.Incarnation {
		cc.Close()
		return reply{wrongProcess, fmt.Sprintf("#%d answers at its address", got)}
	}
	*l = probeConn{cc, n.Address}
	return h.answered(n, status)
}

// answered records a node's status and returns it as a reply.
func (h *probes) answered(n *topology.Node, status *adminv1.NodeStatus) reply {
	h.o.noteEpoch(status.GetEpoch())
	h.recordStatus(n.Incarnation, status)
	return answerOf(status, h.o.machine.topology().Formed())
}

// failed classifies the error of a call.
func failed(err *kverror.Error, connected, nobody bool) reply {
	// If the handshake of a connection fails, only the error of TLS says why.
	said := ""
	if err.Handshake {
		said = err.Message
	}
	switch {
	case nobody:
		return reply{answer: refused}
	case err.Code != codes.DeadlineExceeded && err.Code != codes.Unavailable:
		return reply{wrongProcess, err.Message}
	case connected:
		return reply{silent, said}
	}
	return reply{answer: unconnected}
}

// answerOf classifies a status.
func answerOf(s *adminv1.NodeStatus, formed bool) reply {
	switch {
	case s.GetState() == adminv1.NodeStatus_STATE_SERVING:
		return reply{answered, s.GetReason()}
	case s.GetState() == adminv1.NodeStatus_STATE_STALLED:
		return reply{stalled, s.GetReason()}
	case formed:
		return reply{notServing, s.GetReason()}
	}
	return reply{answer: answered}
}

// probeIndirectly asks healthy nodes for their status, which says which nodes they can reach.
func (h *probes) probeIndirectly(ctx context.Context, t *topology.Topology, about uint64, timeout time.Duration) {
	var asking sync.WaitGroup
	for _, p := range h.witnesses(t, about) {
		asking.Go(func() {
			var l probeConn
			h.ask(ctx, p, timeout, &l)
			l.close()
		})
	}
	asking.Wait()
}

// witnesses returns some healthy nodes that can report about a node. They are the next of its observers,
// so that not the same nodes are asked about all others.
func (h *probes) witnesses(t *topology.Topology, about uint64) []*topology.Node {
	observers := t.Observers(about)
	first, _ := slices.BinarySearch(observers, about)
	h.mu.Lock()
	defer h.mu.Unlock()
	var out []*topology.Node
	for i := range observers {
		n := t.Node(observers[(first+i)%len(observers)])
		if obs := h.mu.nodes[n.Incarnation]; obs != nil && obs.passedLastChecks() && len(out) < maxWitnesses {
			out = append(out, n)
		}
	}
	return out
}

// recordStatus records a node's status.
func (h *probes) recordStatus(incarnation uint64, status *adminv1.NodeStatus) {
	h.mu.Lock()
	defer h.mu.Unlock()
	if obs := h.mu.nodes[incarnation]; obs != nil {
		obs.status, obs.at = status, time.Now()
	}
}

// gossipStateOf returns what gossip says about a node.
func (h *probes) gossipStateOf(incarnation uint64) gossipState {
	if h.o.gossip == nil {
		return gossipUnknown
	}
	switch alive, known := h.o.gossip.Alive(gossipName(incarnation)); {
	case alive:
		return gossipAlive
	case known:
		return gossipDead
	}
	return gossipUnknown
}

// evidence collects what is known about a node: the reply to a probe, gossip, and what others have
// reported since some time.
func (h *probes) evidence(t *topology.Topology, incarnation uint64, r reply, since time.Time) evidence {
	e := evidence{by: h.o.cfg.Name, answer: r.answer, detail: r.detail, gossip: h.gossipStateOf(incarnation)}
	observers := t.Observers(incarnation)
	h.mu.Lock()
	defer h.mu.Unlock()
	var accounts []peerReport
	for _, n := range append([]uint64{incarnation}, observers...) { // the others may have no link to it
		if obs := h.mu.nodes[n]; obs != nil && obs.status != nil {
			accounts = append(accounts, peerReport{n, t.NodeName(n), obs.passedLastChecks(), obs.at, obs.status.GetUnreachable()})
		}
	}
	e.reachability = collectReachability(incarnation, accounts, since)
	return e
}

// note records a check and updates the node's verdict.
func (h *probes) note(n *topology.Node, l healthCheck, checks topology.HealthChecks) {
	h.mu.Lock()
	defer h.mu.Unlock()
	obs := h.mu.nodes[n.Incarnation]
	if obs == nil {
		return
	}
	obs.checks = append(slices.Clone(obs.checks[max(0, len(obs.checks)+1-keptChecks):]), l)
	before, why := obs.verdict.state, obs.verdict.reason()
	obs.verdict = obs.verdict.update(l.finding, checks, time.Now())
	if obs.verdict.state != before {
		obs.changed, obs.sinceMillis = time.Now(), h.o.cfg.Seams.WallClock()
	} else if (why == "") == (obs.verdict.reason() == "") {
		return // reasons contain the number of failures, which is not worth a log line
	}
	h.o.cfg.Logger.Info("node health changed", "node", n.Name, "incarnation", n.Incarnation,
		"healthy", obs.verdict.state == topologyv1.NodeHealth_STATE_HEALTHY, "reason", obs.verdict.reason())
	h.announce()
}
