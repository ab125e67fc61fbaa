// Package recovery recreates the orchestrators of a cluster that has lost them, from what its nodes know. It asks
// the nodes, says whether a new generation of orchestrators can begin, seals the nodes, and creates the first
// state of the new orchestrators. It starts no processes, and only people decide which nodes are given up.
//
// A recovery is a round of Paxos (Lamport, "The Part-Time Parliament", 1998) with people as proposers: the
// generation is the ballot, a seal is the promise to apply nothing older, and the accepted value is a topology
// with the name of the recovery.
package recovery

import (
	"cmp"
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"slices"
	"strings"
	"sync"
	"time"

	"golang.org/x/sync/errgroup"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"

	"github.com/kvasirdb/kvasir/internal/control/clusterstate"
	"github.com/kvasirdb/kvasir/internal/core/quorum"
	"github.com/kvasirdb/kvasir/internal/core/topology"
	"github.com/kvasirdb/kvasir/internal/transport/kverror"
	"github.com/kvasirdb/kvasir/internal/transport/rpc"
	adminv1 "github.com/kvasirdb/kvasir/proto/kvasir/admin/v1"
	topologyv1 "github.com/kvasirdb/kvasir/proto/kvasir/topology/v1"
)

// Options say how a cluster is recovered.
type Options struct {
	Transport rpc.Transport
	// Endpoints are some of the nodes, which know the others.
	Endpoints []string
	// Timeout bounds each request.
	Timeout time.Duration
	// Without are the names of nodes that are lost for good, or that the cluster can do without.
	Without []string
	// AcceptLoss continues even if too few replicas are left without these nodes.
	AcceptLoss bool
	// TakeOver begins a new recovery instead of others that have begun.
	TakeOver bool
	// Orchestrators are the addresses of the new orchestrators, if they are not those of the lost ones.
	Orchestrators []string
	// By says who recovers the cluster. Now is in milliseconds since 1970.
	By  string
	Now int64
}

// Answer is what a node answered.
type Answer struct {
	State    *adminv1.RecoveryState
	Topology *topology.Topology
	// Address is the address of the node.
	Address string
}

// Orchestrator is an orchestrator that the nodes know.
type Orchestrator struct {
	topology.Orchestrator
	// There is set if it answers, belongs to the current generation, and has what the nodes have.
	There bool
	// What says for people what it does.
	What string
}

// View is what the nodes and orchestrators of a cluster answered.
type View struct {
	opts Options
	// Newest is the newest topology that a node has.
	Newest *topology.Topology
	// NewestAt is the name of a node that has it.
	NewestAt string
	// Answers are the answers of the nodes, by incarnation.
	Answers map[uint64]Answer
	// Missing are the nodes that did not answer, without those in Without.
	Missing, Without []*topology.Node
	Orchestrators    []Orchestrator
	// Unsealed are the vnodes without a majority of sealed replicas. Lost are the nodes that have to be given up with
	// their disks.
	Unsealed []topology.Shortage
	Lost     []uint64
	// Seal is the seal for the nodes. Resumed is set if some of them already have it.
	Seal    *adminv1.Seal
	Resumed bool
	// refusal says why the cluster cannot be recovered now.
	refusal *kverror.Error
}

// maxAsked bounds the requests in flight.
const maxAsked = 32

// Inspect asks all nodes and orchestrators. It returns an error if the cluster is not found. Refusal says why a
// cluster cannot be recovered.
func Inspect(ctx context.Context, o Options) (*View, error) {
	v := &View{opts: o, Answers: map[uint64]Answer{}}
	asked := map[string]bool{}
	var last error
	for todo := o.Endpoints; len(todo) > 0; {
		found, err := askAll(ctx, o, todo, func(ctx context.Context, node adminv1.RecoveryServiceClient) (stateResponse, error) {
			return node.GetRecoveryState(ctx, &adminv1.GetRecoveryStateRequest{})
		})
		last = cmp.Or(last, err)
		for _, a := range todo {
			asked[a] = true
		}
		todo = nil
		for _, a := range found {
			if v.Newest != nil && a.Topology.ClusterID != v.Newest.ClusterID {
				return nil, kverror.Errorf(codes.InvalidArgument, kverror.ReasonBadRequest, "the endpoints belong to two clusters, %s and %s: give endpoints of only one", v.Newest.ClusterID, a.Topology.ClusterID)
			}
			v.add(a)
			for _, n := range a.Topology.Nodes {
				if !asked[n.Address] && !slices.Contains(todo, n.Address) {
					todo = append(todo, n.Address)
				}
			}
		}
	}
	if v.Newest == nil {
		return nil, kverror.Errorf(codes.Unavailable, kverror.ReasonNotSent, "none of the nodes answers with a topology: give the addresses of other nodes with --endpoints (%v)", last)
	}
	if err := v.weigh(); err != nil {
		return nil, err
	}
	v.chooseSeal()
	v.askOrchestrators(ctx)
	v.refusal = cmp.Or(v.evaluate(), v.refusal)
	return v, nil
}

// add adds the answer of a node.
func (v *View) add(a Answer) {
	v.Answers[a.State.GetIncarnation()] = a
	if v.Newest == nil || a.Topology.Epoch > v.Newest.Epoch {
		v.Newest, v.NewestAt = a.Topology, a.State.GetName()
	}
}

// weigh finds the nodes that are missing, and what would be lost without them.
func (v *View) weigh() error {
	for _, name := range v.opts.Without {
		n := v.Newest.Resolve(name)
		if n == nil {
			return kverror.Errorf(codes.NotFound, "NODE_NOT_FOUND", "--without %s: there is no node with this name in the newest topology, which %s has", name, v.NewestAt).With("name", name)
		}
		if !slices.Contains(v.Without, n) {
			v.Without = append(v.Without, n)
		}
	}
	for i := range v.Newest.Nodes {
		n := &v.Newest.Nodes[i]
		if _, ok := v.Answers[n.Incarnation]; !ok && n.LostEpoch == 0 && !slices.Contains(v.Without, n) {
			v.Missing = append(v.Missing, n)
		}
	}
	here := func(inc uint64) bool { _, ok := v.Answers[inc]; return ok && !v.Newest.Lost(inc) }
	v.Unsealed = v.Newest.Unsealed(here)
	if len(v.Newest.Short(here)) > 0 {
		for _, n := range v.Without {
			if n.Role == topology.Data && n.LostEpoch == 0 {
				v.Lost = append(v.Lost, n.Incarnation)
			}
		}
	}
	return nil
}

// chooseSeal continues the recovery that has begun, or begins one.
func (v *View) chooseSeal() {
	var without []string
	for _, n := range v.Without {
		without = append(without, n.Name)
	}
	slices.Sort(without)
	greatest := topology.Generation(v.Newest.Epoch)
	var begun []*adminv1.Seal
	for _, a := range v.Answers {
		greatest = max(greatest, a.State.GetSealedGeneration(), topology.Generation(a.Topology.Epoch))
		s := a.State.GetSeal()
		if s != nil && s.GetGeneration() > topology.Generation(v.Newest.Epoch) && !slices.ContainsFunc(begun, func(o *adminv1.Seal) bool { return o.GetRecovery() == s.GetRecovery() }) {
			begun = append(begun, s)
		}
	}
	switch {
	case len(begun) == 0 || v.opts.TakeOver:
		v.Seal = &adminv1.Seal{Recovery: rand.Text(), Generation: greatest + 1, Without: without, By: v.opts.By, AtMs: uint64(v.opts.Now), Orchestrators: v.opts.Orchestrators}
	case len(begun) == 1 && slices.Equal(begun[0].GetWithout(), without) && begun[0].GetGeneration() == greatest:
		v.Seal, v.Resumed = begun[0], true
		if len(v.opts.Orchestrators) > 0 {
			v.Seal.Orchestrators = v.opts.Orchestrators
		}
	default:
		v.Seal, v.refusal = begun[0], conflict(begun)
	}
}

func conflict(begun []*adminv1.Seal) *kverror.Error {
	var what []string
	for _, s := range begun {
		without := ""
		if len(s.GetWithout()) > 0 {
			without = ", without " + strings.Join(s.GetWithout(), ", ")
		}
		what = append(what, fmt.Sprintf("%s by %s at %s%s", s.GetRecovery(), s.GetBy(), time.UnixMilli(int64(s.GetAtMs())).UTC().Format(time.RFC3339), without))
	}
	slices.Sort(what)
	return kverror.Errorf(codes.Aborted, "RECOVERY_BEGUN", "another recovery has begun: %s; continue it by using the same --without, or begin a new one with --take-over, which makes the recovery file of the other one useless", strings.Join(what, "; ")).
		With("recoveries", strings.Join(what, "; "))
}

// askOrchestrators finds out which orchestrators still answer.
func (v *View) askOrchestrators(ctx context.Context) {
	v.Orchestrators = make([]Orchestrator, len(v.Newest.Orchestrators))
	var wg sync.WaitGroup
	for i, o := range v.Newest.Orchestrators {
		wg.Go(func() {
			there, what := v.askOrchestrator(ctx, o.Address)
			v.Orchestrators[i] = Orchestrator{o, there, what}
		})
	}
	wg.Wait()
}

// maxOlder is how often an orchestrator is asked whose state is older than that of the nodes. With a leader it has applied
// what it lacks long before that, unless all have lost it.
const maxOlder = 4

func (v *View) askOrchestrator(ctx context.Context, address string) (there bool, what string) {
	for range maxOlder {
		var older bool
		if there, older, what = v.askOnce(ctx, address); !older {
			break
		}
		select {
		case <-ctx.Done():
		case <-time.After(500 * time.Millisecond):
		}
	}
	return there, what
}

func (v *View) askOnce(ctx context.Context, address string) (there, older bool, what string) {
	err := ask(ctx, v.opts, address, func(ctx context.Context, cc *grpc.ClientConn) error {
		resp, err := adminv1.NewStatusServiceClient(cc).GetOrchestratorStatus(ctx, &adminv1.GetOrchestratorStatusRequest{})
		if err != nil {
			return err
		}
		s := resp.GetStatus()
		if now := topology.Generation(v.Newest.Epoch); s.GetEpoch() != 0 && topology.Generation(s.GetEpoch()) < now {
			what = fmt.Sprintf("answers, but belongs to generation %d, which has ended", topology.Generation(s.GetEpoch()))
			return nil
		}
		_, err = topologyv1.NewTopologyServiceClient(cc).GetTopology(ctx, &topologyv1.GetTopologyRequest{ClusterId: v.Newest.ClusterID})
		if e := kverror.AsError(err); e != nil && e.Reason == kverror.ReasonWrongPeer {
			what = "answers, but belongs to another cluster, because it was started with an empty directory and no recovery file: stop it"
			return nil
		}
		switch {
		case s.GetRaftState() == "absent":
			what = "answers, but its data directory is empty"
		case s.GetLeader() != "" && s.GetEpoch() != 0 && s.GetEpoch() < v.Newest.Epoch:
			older, what = true, fmt.Sprintf("answers, but is only at epoch %s: its data directory is an older copy", topology.EpochString(s.GetEpoch()))
		default:
			there, what = true, "answers, "+s.GetRaftState()
		}
		return nil
	})
	if err != nil {
		return false, false, "does not answer: " + kverror.AsError(err).Message
	}
	return there, older, what
}

// evaluate returns why no new generation may begin, or nil.
func (v *View) evaluate() *kverror.Error {
	var there []string
	for _, o := range v.Orchestrators {
		if o.There {
			there = append(there, o.Name)
		}
	}
	if n := len(v.Orchestrators); n > 0 && len(there) >= quorum.Majority.Need(n) {
		return kverror.Errorf(codes.FailedPrecondition, "ORCHESTRATORS_ANSWER",
			"nothing needs to be recovered: %d of %d orchestrators answer (%s), which is a majority; if the cluster still cannot be changed, look at their logs, and only if their data is lost stop them and run this again",
			len(there), n, strings.Join(there, ", ")).With("orchestrators", strings.Join(there, ","))
	}
	for _, n := range v.Without {
		if _, ok := v.Answers[n.Incarnation]; ok {
			return kverror.Errorf(codes.FailedPrecondition, "NODE_ANSWERS", "--without %s: this node answers; leave out the flag, or stop the node first", n.Name).With("name", n.Name)
		}
	}
	if len(v.Missing) > 0 {
		return kverror.Errorf(codes.FailedPrecondition, "NODES_MISSING",
			"nodes that do not answer may know a later change than the others: start %s, or continue without those that are lost for good (--without %s)",
			nodeNames(v.Missing, ", "), nodeNames(v.Missing, ",")).With("missing", nodeNames(v.Missing, ","))
	}
	if len(v.Unsealed) > 0 && !v.opts.AcceptLoss {
		vnodes, namespaces := topology.SortedVnodes(v.Unsealed)
		return kverror.Errorf(codes.FailedPrecondition, "TOO_FEW_NODES",
			"too few nodes answer: without %s, %d vnodes have no majority of the replicas of namespace %s, and acknowledged writes may be missing; start these nodes, or, if they and their disks are lost for good, add --accept-loss",
			nodeNames(v.Without, ", "), len(vnodes), strings.Join(namespaces, ", ")).With("vnodes", len(vnodes))
	}
	return nil
}

// Refusal returns why no new generation may begin, and what to do, or nil.
func (v *View) Refusal() *kverror.Error { return v.refusal }

// Loss returns what the recovery would give up. Its list of vnodes is empty if that is nothing.
func (v *View) Loss() clusterstate.Loss {
	if len(v.Lost) == 0 {
		return clusterstate.Loss{}
	}
	return clusterstate.LossOf(v.Newest, v.Lost)
}

// Recover seals the nodes, and returns the first state of the new generation. It can be repeated after an error.
func (v *View) Recover(ctx context.Context) (*clusterstate.State, error) {
	if v.refusal != nil {
		return nil, v.refusal
	}
	nodes := make([]string, 0, len(v.Answers))
	for inc, a := range v.Answers {
		if v.Newest.Node(inc) != nil { // else it no longer belongs to the cluster
			nodes = append(nodes, a.Address)
		}
	}
	req := &adminv1.SealRequest{ClusterId: v.Newest.ClusterID, Seal: v.Seal}
	sealed, err := askAll(ctx, v.opts, nodes, func(ctx context.Context, node adminv1.RecoveryServiceClient) (stateResponse, error) {
		return node.Seal(ctx, req)
	})
	if err != nil {
		e := kverror.AsError(err)
		if e.Code == codes.Aborted {
			return nil, kverror.Errorf(codes.Aborted, "RECOVERY_BEGUN", "another recovery has begun in the meantime: %s; run this again to see it", e.Message)
		}
		return nil, kverror.Errorf(codes.Unavailable, kverror.ReasonNotReady, "only %d of %d nodes are sealed: %s; run this again to continue", len(sealed), len(nodes), e.Message)
	}
	// These answers are final, because sealed nodes apply no other topology.
	now := &View{opts: v.opts, Answers: map[uint64]Answer{}, Seal: v.Seal}
	for _, a := range sealed {
		now.add(a)
	}
	if err := now.weigh(); err != nil {
		return nil, err
	}
	if refusal := now.evaluate(); refusal != nil {
		return nil, refusal
	}
	return now.state()
}

// state returns the first state of the new generation.
func (v *View) state() (*clusterstate.State, error) {
	r := clusterstate.Recovery{ID: v.Seal.GetRecovery(), Generation: v.Seal.GetGeneration(), Newest: v.Newest, Lost: v.Lost, AtMillis: int64(v.Seal.GetAtMs())}
	for inc, a := range v.Answers {
		if v.Newest.Node(inc) != nil {
			r.Starts = append(r.Starts, clusterstate.Start{Incarnation: inc, Boot: a.State.GetBoot(), BootID: a.State.GetBootId()})
		}
	}
	r.What = fmt.Sprintf("recovered by %s as generation %d from epoch %s, the newest that %d nodes had", v.Seal.GetBy(), r.Generation, topology.EpochString(v.Newest.Epoch), len(v.Answers))
	if len(v.Without) > 0 {
		r.What += ", without " + nodeNames(v.Without, ", ")
	}
	return r.State()
}

func nodeNames(nodes []*topology.Node, sep string) string {
	var names []string
	for _, n := range nodes {
		names = append(names, n.Name)
	}
	return strings.Join(names, sep)
}

// stateResponse is the response to a request that a node answers with its state.
type stateResponse interface{ GetState() *adminv1.RecoveryState }

// askAll asks several nodes in parallel, and returns the answers and the first error. The error of another recovery
// takes precedence.
func askAll(
	ctx context.Context, o Options, addresses []string, call func(context.Context, adminv1.RecoveryServiceClient) (stateResponse, error),
) (out []Answer, first error) {
	answers, errs := make([]Answer, len(addresses)), make([]error, len(addresses))
	var calls errgroup.Group
	calls.SetLimit(maxAsked)
	for i, address := range addresses {
		calls.Go(func() error {
			errs[i] = ask(ctx, o, address, func(ctx context.Context, cc *grpc.ClientConn) error {
				resp, err := call(ctx, adminv1.NewRecoveryServiceClient(cc))
				if err == nil {
					answers[i], err = answerOf(resp.GetState(), address)
				}
				return err
			})
			return nil
		})
	}
	_ = calls.Wait() // the errors are in errs
	for i, err := range errs {
		if err == nil {
			out = append(out, answers[i])
			continue
		}
		e := kverror.AsError(err)
		e = kverror.Errorf(e.Code, e.Reason, "%s: %s", addresses[i], e.Message)
		if e.Code == codes.Aborted {
			return out, e
		}
		first = cmp.Or[error](first, e)
	}
	return out, first
}

func answerOf(s *adminv1.RecoveryState, address string) (Answer, error) {
	if s.GetTopology() == nil {
		return Answer{}, fmt.Errorf("node %s has no topology", s.GetName())
	}
	t, err := topology.FromProto(s.GetTopology())
	return Answer{s, t, address}, err
}

// ask asks a single address.
func ask(ctx context.Context, o Options, address string, call func(context.Context, *grpc.ClientConn) error) error {
	cc, err := o.Transport.NewConn(address)
	if err != nil {
		return err
	}
	defer cc.Close()
	ctx, cancel := context.WithTimeout(ctx, o.Timeout)
	defer cancel()
	if err = call(ctx, cc); err != nil && errors.Is(ctx.Err(), context.DeadlineExceeded) {
		return kverror.Errorf(codes.DeadlineExceeded, kverror.ReasonDeadline, "no answer within %s", o.Timeout)
	}
	return err
}
