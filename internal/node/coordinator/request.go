package coordinator

import (
	"context"
	"fmt"
	"time"

	"google.golang.org/grpc/codes"

	"github.com/kvasirdb/kvasir/internal/core/hlc"
	"github.com/kvasirdb/kvasir/internal/core/mutant"
	"github.com/kvasirdb/kvasir/internal/core/parse"
	"github.com/kvasirdb/kvasir/internal/core/quorum"
	"github.com/kvasirdb/kvasir/internal/core/topology"
	"github.com/kvasirdb/kvasir/internal/node/admission"
	"github.com/kvasirdb/kvasir/internal/transport/kverror"
)

// Limits bound a request.
type Limits struct {
	// Deadline is when the client stops waiting. Default: Config.RequestTimeout from now.
	Deadline time.Time
	// Arrived is when the request arrived. Default: now.
	Arrived time.Time
	// StartBy is the time after which a write no longer gets a version: its client may have sent it to
	// another node by then, and have written again. Default: no limit.
	StartBy time.Time
	// Waited is how long it has waited for a processor before it arrived.
	Waited time.Duration
}

func (l *Limits) setDefaults() {
	if l.Deadline.IsZero() {
		l.Deadline = time.Now().Add(requestTimeout)
	}
	if l.Arrived.IsZero() {
		l.Arrived = time.Now()
	}
}

// keyRequest is a request for one key.
type keyRequest interface {
	message
	// execute returns when the request has succeeded or failed.
	execute(*admitted) error
	// answer replies to the client. It does not block.
	answer(error)
}

// keyRun is a keyRequest that is being served.
type keyRun struct {
	run
	keyRequest
	admitted admitted
	limits   Limits
	err      error
}

// serve answers a request. It does not block.
func (c *Coordinator) serve(ctx context.Context, limits Limits, d admission.Demand, q keyRequest) {
	limits.setDefaults()
	k := &keyRun{keyRequest: q, admitted: admitting(d), limits: limits}
	k.start(c, ctx, limits.Deadline, k)
}

func (k *keyRun) serve(r *run) {
	a := &k.admitted
	if k.err = a.begin(r, k, k.limits); k.err == nil {
		k.err = k.execute(a)
		a.end(k.err)
	}
}

// answered lets go of the request and its reply. Calls to slow replicas, and timers that were stopped, keep the run in memory for longer.
func (k *keyRun) answered() {
	q := k.keyRequest
	k.keyRequest, k.admitted.Key, k.admitted.lastWrite = nil, nil, nil
	q.answer(k.err)
}

// message is what the requests of clients have in common.
type message interface {
	GetNamespace() string
	// GetEpoch returns the epoch of the client's topology.
	GetEpoch() uint64
	// GetToken returns the greatest timestamp that the client has seen.
	GetToken() uint64
}

// catchUpWithClient brings this node up to what the client knows: its epoch and its latest timestamp. One from the
// future is ignored for reads. A write with one is refused, since its version must be above that timestamp.
func (c *Coordinator) catchUpWithClient(r *run, op admission.Kind, m message) error {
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
		if op != admission.Put {
			return nil
		}
		return err
	}
	return advanceClock(r, token)
}

// quorumOf returns the quorum that a request asks for, unset for the namespace's.
func (c *Coordinator) quorumOf(field, q string, ns *topology.Namespace) (quorum.Spec, error) {
	spec, err := quorum.Parse(q)
	switch {
	case err != nil:
	case ns.Conditional && spec.Place() != "":
		err = fmt.Errorf("quorum %s has a place, but namespace %s is conditional, and needs majorities of all replicas", spec, ns.Name)
	default:
		err = ns.Layout.Check(spec, ns.N)
	}
	if err != nil {
		return quorum.Spec{}, kverror.Errorf(codes.InvalidArgument, "BAD_QUORUM", "%s", err).
			With("field", field).With("value", q).With("n", ns.N).With("namespace", ns.Name)
	}
	if spec.Place() != "" && c.cfg.Observer != nil {
		c.cfg.Observer.ObserveQuorum(ns.Name, spec)
	}
	return spec, nil
}

func checkKey(key []byte) error {
	if len(key) == 0 || len(key) > topology.MaxKeyBytes {
		return badRequest("key", len(key), topology.MaxKeyBytes, "key has %d bytes: want 1 to %d", len(key), topology.MaxKeyBytes)
	}
	return nil
}

// checkKeyOf is checkKey, and refuses the keys that a namespace reserves.
func checkKeyOf(ns *topology.Namespace, key []byte) error {
	if ns.Partition.Reserves(key) {
		return kverror.Errorf(codes.InvalidArgument, kverror.ReasonBadRequest, "keys that begin with eight bytes 0xFF are reserved in namespaces with a partition rule").With("field", "key")
	}
	return checkKey(key)
}

func badRequest(field string, size, limit int, format string, args ...any) error {
	return kverror.Errorf(codes.InvalidArgument, kverror.ReasonBadRequest, format, args...).
		With("field", field).With("size", size).With("limit", limit)
}

// reasonOf returns the reason of an error, "" for nil.
func reasonOf(err error) string {
	if err == nil {
		return ""
	}
	return kverror.AsError(err).Reason
}

// aboutKey returns an error with the key that it is about, and the index of the operation.
func aboutKey(err error, key []byte, operation int) error {
	return withKey(err, key).With("operation", operation)
}

func withKey(err error, key []byte) *kverror.Error {
	e := *kverror.AsError(err)
	e.Message = fmt.Sprintf("key %s: %s", shown(key), e.Message)
	return &e
}

// shown returns a key for messages.
func shown(key []byte) string {
	if short := clipped(key); len(short) < len(key) {
		return parse.Quote(string(short)) + "…"
	}
	return parse.Quote(string(key))
}

// clipped returns the beginning of a value, for messages.
func clipped(value []byte) []byte { return value[:min(len(value), 40)] }
