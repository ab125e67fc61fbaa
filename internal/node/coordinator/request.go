package coordinator

import (
	"time"

	"google.golang.org/grpc/codes"

	"github.com/kvasirdb/kvasir/internal/core/hlc"
	"github.com/kvasirdb/kvasir/internal/core/mutant"
	"github.com/kvasirdb/kvasir/internal/core/quorum"
	"github.com/kvasirdb/kvasir/internal/core/topology"
	"github.com/kvasirdb/kvasir/internal/transport/kverror"
)

// maxEpochRetries bounds how often one request follows a changing topology.
const maxEpochRetries = 5

// message is what the requests of clients have in common.
type message interface {
	GetNamespace() string
	// GetEpoch returns the epoch of the client's topology.
	GetEpoch() uint64
	// GetToken returns the greatest timestamp that the client has seen.
	GetToken() uint64
}

// admission is a request that counts as being served until end is called.
type admission struct {
	c     *Coordinator
	op    operation
	began time.Time
}

// begin admits a request. The caller must call end with the outcome.
func (c *Coordinator) begin(r *run, op operation, m message, now time.Time) (admission, error) {
	a := admission{c, op, now}
	if err := c.cfg.Refuse(); err != nil {
		return a, err
	}
	if err := r.ctx.Err(); err != nil {
		return a, err // the client may have sent the write to another node by now
	}
	if err := c.admit(r.deadline, op, a.began); err != nil {
		c.metrics.refused.Inc()
		return a, err
	}
	if err := c.catchUpWithClient(r, op, m); err != nil {
		a.end(err)
		return a, err
	}
	return a, nil
}

func (a admission) end(err error) {
	a.c.leave(a.op)
	a.count(err)
}

// count notes that the request has been answered.
func (a admission) count(err error) {
	now := time.Now()
	took := now.Sub(a.began)
	a.c.stats.record(a.op, now, took, err)
	a.c.metrics.observe(a.op, took, err)
}

// catchUpWithClient brings this node up to what the client knows: its epoch and its token. A token from the
// future is ignored for reads. A write with one is refused, since its version must be above the token.
func (c *Coordinator) catchUpWithClient(r *run, op operation, m message) error {
	if have := c.cfg.Fence.Topology().Epoch; m.GetEpoch() > have {
		if err := refreshTopology(r, m.GetEpoch(), 0); err != nil {
			return kverror.Errorf(codes.Unavailable, kverror.ReasonEpochAhead, "this node has epoch %s and cannot fetch the client's epoch %s: %s",
				topology.EpochString(have), topology.EpochString(m.GetEpoch()), err)
		}
	}
	token := hlc.Timestamp(m.GetToken())
	if c.cfg.Clock.Passed(token) || mutant.On("token-ignored") {
		return nil
	}
	if err := c.checkClient(token, "token", "the client has seen a version from the future"); err != nil {
		if op != opPut {
			return nil
		}
		return err
	}
	return advanceClock(r, token)
}

// checkClient refuses a timestamp of a client that is too far ahead. why says what that means, unless this node has the
// reason itself.
func (c *Coordinator) checkClient(ts hlc.Timestamp, field, why string) error {
	err := c.cfg.Clock.CheckAhead(ts)
	if err == nil {
		return nil
	}
	if own := c.cfg.Clock.MayCoordinate(); own != nil {
		return own
	}
	e := kverror.AsError(err).With("field", field)
	e.Code, e.Message = codes.InvalidArgument, why+": "+e.Message
	return e
}

// namespace finds a namespace and its topology.
func (c *Coordinator) namespace(name string) (*topology.Topology, *topology.Namespace, error) {
	t := c.cfg.Fence.Topology()
	if !t.Formed() {
		return nil, nil, kverror.Errorf(codes.Unavailable, kverror.ReasonNotReady,
			"the ring has not formed yet: %d of %d founding nodes have registered", t.DataNodes(), t.FoundingNodes)
	}
	if name == "" {
		name = topology.DefaultNamespace
	}
	ns := t.Namespace(name)
	if ns == nil {
		return nil, nil, kverror.AsError(topology.ErrNamespaceNotFound(name))
	}
	return t, ns, nil
}

// namespaceRetry is namespace, but fetches a newer topology before it gives up: the client may have
// created the namespace a moment ago.
func (c *Coordinator) namespaceRetry(r *run, name string) (*topology.Topology, *topology.Namespace, error) {
	t, ns, err := c.namespace(name)
	if err == nil || kverror.AsError(err).Code != codes.NotFound {
		return t, ns, err
	}
	if r.within(200*time.Millisecond, func() error { return refreshTopology(r, c.cfg.Fence.Topology().Epoch+1, 0) }) != nil {
		return nil, nil, err
	}
	return c.namespace(name)
}

// quorumOf returns the quorum that a request asks for, unset for the namespace's.
func quorumOf(field, q string, ns *topology.Namespace) (quorum.Spec, error) {
	spec, err := quorum.Parse(q)
	if err == nil {
		err = spec.Check(ns.N)
	}
	if err != nil {
		return quorum.Spec{}, kverror.Errorf(codes.InvalidArgument, "BAD_QUORUM", "%s", err).
			With("field", field).With("value", q).With("n", ns.N).With("namespace", ns.Name)
	}
	return spec, nil
}

func checkKey(key []byte) error {
	if len(key) == 0 || len(key) > topology.MaxKeyBytes {
		return badRequest("key", len(key), topology.MaxKeyBytes, "key has %d bytes: want 1 to %d", len(key), topology.MaxKeyBytes)
	}
	return nil
}

func badRequest(field string, size, limit int, format string, args ...any) error {
	return kverror.Errorf(codes.InvalidArgument, kverror.ReasonBadRequest, format, args...).
		With("field", field).With("size", size).With("limit", limit)
}

// staleError is the error of an attempt that a replica refused because the replica has a newer
// topology. It never leaves run.follow.
type staleError struct {
	error        // for the client, if no further attempt is made
	epoch uint64 // of the replica's topology
	node  uint64 // the replica
}

// reasonOf returns the reason of an error, "" for nil.
func reasonOf(err error) string {
	if err == nil {
		return ""
	}
	return kverror.AsError(err).Reason
}
