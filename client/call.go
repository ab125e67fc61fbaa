package client

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"slices"
	"time"

	"google.golang.org/grpc/codes"

	"github.com/kvasirdb/kvasir/internal/client/clientopt"
	"github.com/kvasirdb/kvasir/internal/core/hlc"
	"github.com/kvasirdb/kvasir/internal/transport/kverror"
	kvv1 "github.com/kvasirdb/kvasir/proto/kvasir/kv/v1"
)

// Exponential backoff: the delay after all candidates have failed doubles from minBackoff to maxBackoff.
const (
	minBackoff = 20 * time.Millisecond
	maxBackoff = 400 * time.Millisecond
)

// request is a call that may take several attempts.
type request struct {
	// method is the name by which observers know the request.
	method string
	// make returns a new message for each attempt, since a message that was sent must not change.
	make func(epoch, token uint64) *kvv1.SessionCall
	// key decides which nodes are asked first. A request without one may go to any node.
	key       []byte
	namespace string
	// retry allows a second attempt when the first may have had an effect.
	retry bool
	// hedge allows a second attempt while the first is under way.
	hedge bool
	// class groups requests that take about the same time, to compare addresses by.
	class class
	// writes says that a failed attempt may have written something.
	writes bool
	// bytes is the approximate size.
	bytes int
	// only, when set, is the only address to ask.
	only string
	// replica, when set, is the node whose own copy is read. Any node may forward the request to it.
	replica string
	// attempt identifies a write of a conditional namespace, and is nil for all others.
	attempt *attempt
	// tries is set for the writes that plain namespaces support.
	tries *clientopt.Tries
	// program is set for commands of Redis, which run in a round although they have no attempt.
	program bool
	// transaction says that keys refuse the identifier for ever after CONTENDED, so that the request has to begin again.
	transaction bool
	// startBy is that of clientopt.StartBy, or zero.
	startBy time.Time
	// unsure, unless it is nil, is called after each failure once an attempt may have written something.
	unsure func()
}

// inRound reports whether a Paxos round serves the request. It then goes to the replica that runs those of its key.
func (req *request) inRound() bool { return req.attempt != nil || req.program }

func (req *request) operation() clientopt.Operation {
	return clientopt.Operation{Method: req.method, Namespace: req.namespace, Key: req.key}
}

// answered is a reply, with the address that it came from.
type answered struct {
	reply   *kvv1.SessionReply
	address string
	// maybeDone says that an earlier attempt may have written something.
	maybeDone bool
}

// withDeadline gives a context without a deadline the timeout of the client.
func (c *Client) withDeadline(ctx context.Context) (context.Context, context.CancelFunc) {
	if _, ok := ctx.Deadline(); ok {
		return ctx, func() {}
	}
	return context.WithTimeout(ctx, c.cfg.Timeout)
}

// do runs a request as one observed call.
func (c *Client) do(ctx context.Context, req request) (answered, error) {
	ctx, observed := c.observe(ctx, req.operation())
	a, err := c.retry(ctx, req)
	observed.ended(a.address, err)
	return a, err
}

// retry runs a request until it succeeds, fails for good, or its deadline passes. It asks all candidates in turn, again and again.
func (c *Client) retry(ctx context.Context, req request) (answered, error) {
	ctx, cancel := c.withDeadline(ctx)
	defer cancel()
	if !req.startBy.IsZero() {
		return c.doOnOwnNode(ctx, req)
	}
	c.budget.deposit()
	past := failures{maybeDone: req.tries != nil && req.tries.Again}
	pause, window := minBackoff, retryWindow{length: c.cfg.RetryWindow}
	var lastFailure *kverror.Error
	var lastAddress string
	for now := time.Now(); ; now = time.Now() {
		next, transient := retryAfterBackoff, false
		for address := range c.inOrder(req, now) {
			if lastFailure != nil {
				c.noteRetry(ctx, req.operation(), lastAddress, lastFailure)
			}
			c.awaitClocks(ctx, req)
			a, err := c.try(ctx, req, &address)
			if err == nil {
				a.maybeDone = past.maybeDone
				return a, nil
			}
			if err == ErrClosed {
				if past.maybeDone {
					err = fmt.Errorf("%w: %w", ErrClosed, ErrOutcomeUnknown)
				}
				return answered{}, err
			}
			e := kverror.AsError(err).WordedFor(c.view.Load().topology)
			lastFailure, lastAddress = e, address
			c.avoid(address, e)
			m := req.classify(e)
			if next = m.next; next == failDefinitively {
				return answered{}, publicError(e, address, false)
			}
			past.add(req, e, address, m)
			c.observeTimestamp(req.attempt.failed(e, past.maybeDone))
			if ctx.Err() != nil {
				return answered{}, past.timedOut(ctx)
			}
			if next == stopRetrying || next != retrySameNode && !c.budget.allowRetry(req.resent(e)) {
				return answered{}, past.error()
			}
			transient = transient || m.transient
			if next != retryNextNode {
				break
			}
		}
		if next == retrySameNode {
			continue
		}
		if transient && past.transient && !window.open() {
			return answered{}, past.error()
		}
		select {
		case <-ctx.Done():
			return answered{}, past.timedOut(ctx)
		case <-time.After(past.backoff(pause)):
			pause = min(2*pause, maxBackoff)
		}
	}
}

// retryWindow limits how long a request is repeated after transient failures. The window opens when the request first has
// to wait for one. If it opened with the request, attempts at silent nodes would use it up, and the first refusal would be final.
type retryWindow struct {
	length time.Duration
	began  time.Time
}

// open reports whether the request may be repeated once more. The first call starts the window.
func (p *retryWindow) open() bool {
	if p.began.IsZero() {
		p.began = time.Now()
	}
	return time.Since(p.began) < p.length
}

// try makes one attempt. If nothing is connected yet, another address may answer first.
func (c *Client) try(ctx context.Context, req request, address *string) (answered, error) {
	if c.direct(&req, *address) {
		// A link lets calls wait for room instead of refusing them, as reads of large values need.
		if a, err := c.sendDirect(ctx, req); err == nil || kverror.AsError(err).Reason != kverror.ReasonOverloaded {
			return a, err
		}
		if req.class == aGet {
			if err := c.overflowGets.Acquire(ctx, 1); err != nil {
				return answered{}, err
			}
			defer c.overflowGets.Release(1)
		}
	}
	*address = c.connected(ctx, req, *address)
	if req.hedge {
		return c.sendHedged(ctx, req, *address)
	}
	return c.send(ctx, req, *address)
}

// retryAction is what the client does after a failed attempt.
type retryAction uint8

const (
	retryAfterBackoff retryAction = iota // back off, then start over with the first candidate
	retryNextNode                        // ask the next candidate
	retrySameNode                        // ask the same node
	stopRetrying                         // return the most informative failure
	failDefinitively                     // return this failure, which holds for all attempts
)

// permanentCodes are the codes of failures that another attempt would meet as well.
var permanentCodes = []codes.Code{codes.FailedPrecondition, codes.Canceled, codes.AlreadyExists, codes.Unimplemented, codes.DataLoss, codes.Internal}

// retryDecision is what the client concludes from a failed attempt.
type retryDecision struct {
	next retryAction
	// maybeDone says that the attempt may have written something.
	maybeDone bool
	// transient says that the cause may be over in a moment, when a node has restarted or the clocks have caught up with the
	// time in RequestID. If it is not over by then, it lasts.
	transient bool
}

// classify decides whether and where to retry after a failure. The first matching case applies.
func (r *request) classify(e *kverror.Error) retryDecision {
	again := retryNextNode
	if e.RetryAfter > 0 {
		again = retryAfterBackoff // asking another node now would only add load
	}
	switch {
	case r.attempt != nil && (e.Decided() || e.Reason == kverror.ReasonKeyNotFound), r.transaction && e.Reason == kverror.ReasonContended:
		return retryDecision{next: failDefinitively}
	case e.Reason == kverror.ReasonRequestForgotten:
		// Only now does the client know the time of the cluster. Another node would compete with this one for the key.
		return retryDecision{next: retrySameNode}
	case e.Reason == kverror.ReasonNamespaceChanged:
		return retryDecision{next: stopRetrying} // the caller has made the request for another namespace
	case e.Refused(), e.Decided(), r.replica != "" && e.Reason == kverror.ReasonNotOwner:
		return retryDecision{next: stopRetrying} // a node that the caller named does not become a replica of the key by asking again
	case e.NothingDone():
		return retryDecision{next: again, transient: e.Reason == kverror.ReasonNotEnoughReplicas || e.Reason == kverror.ReasonOlderSoftware ||
			e.Reason == kverror.ReasonClockSkew && e.Details["field"] == "attempt.since"}
	case e.Code == codes.InvalidArgument, e.Code == codes.NotFound:
		return retryDecision{next: stopRetrying}
	case !r.retry, e.Details["final"] == "true", e.Reason != kverror.ReasonCorrupt && slices.Contains(permanentCodes, e.Code):
		again = stopRetrying
	}
	return retryDecision{next: again, maybeDone: r.writes}
}

// failures is what is known from the failed attempts of a request.
type failures struct {
	// cause is the most informative failure, and address is where it came from.
	cause   *kverror.Error
	address string
	// transient describes cause. maybeDone says that any attempt may have written something.
	transient, maybeDone bool
}

func (f *failures) add(req request, e *kverror.Error, address string, m retryDecision) {
	f.maybeDone = f.maybeDone || m.maybeDone
	if m.maybeDone {
		req.tries.Unsure()
	}
	if f.maybeDone && req.unsure != nil {
		req.unsure()
	}
	if errorRank(e) >= errorRank(f.cause) {
		f.cause, f.address, f.transient = e, address, m.transient
	}
}

// backoff returns the delay before the next round of attempts: pause with jitter, or longer if a server asked for that.
func (f *failures) backoff(pause time.Duration) time.Duration {
	wait := pause/2 + rand.N(pause)
	if f.cause != nil && f.cause.RetryAfter > 0 {
		wait = max(wait, f.cause.RetryAfter+rand.N(f.cause.RetryAfter)) // spreads the clients that were refused together
	}
	return wait
}

func (f *failures) error() error { return publicError(f.cause, f.address, f.maybeDone) }

// errorRank ranks failures by how much they say about the request. The caller gets the highest-ranked one.
func errorRank(e *kverror.Error) int {
	switch {
	case e == nil:
		return 0
	case e.Reason == kverror.ReasonNotSent, e.Reason == kverror.ReasonLinkBroken, e.Reason == kverror.ReasonWrongPeer:
		return 1 // may come from an endpoint that is no data node of the cluster
	case e.Code == codes.DeadlineExceeded, e.Code == codes.Canceled:
		return 1 // the last attempt was cut short, and does not know why the ones before it failed
	case e.Reason == kverror.ReasonNotReady, e.Reason == kverror.ReasonStopping:
		return 2
	}
	return 3
}

// timedOut returns the error of a request whose context has ended, with the last failure before that.
func (f *failures) timedOut(ctx context.Context) error {
	e := kverror.AsError(ctx.Err())
	if f.maybeDone && (f.cause == nil || f.cause.Reason != kverror.ReasonOutcomeUnknown) {
		e.Message += ", and the write may or may not have taken effect"
	}
	if f.cause != nil && f.cause.Code != codes.DeadlineExceeded && f.cause.Code != codes.Canceled {
		last := *f.cause
		last.Message = e.Message + "; last failure: " + f.cause.Message
		e = &last
	}
	if errors.Is(ctx.Err(), context.Canceled) {
		return publicError(e, f.address, f.maybeDone, context.Canceled)
	}
	return publicError(e, f.address, f.maybeDone, ErrTimeout, context.DeadlineExceeded)
}

// resent returns how many bytes a retry after a failure sends again. A large request that was refused as overload had not
// been sent yet.
func (r *request) resent(e *kverror.Error) int {
	if e.Reason == kverror.ReasonNotSent || e.Reason == kverror.ReasonOverloaded {
		return 0
	}
	return r.bytes
}

// message returns the message for an attempt. wall reads the clock of the node that gets it.
func (c *Client) message(req request, wall func() int64) *kvv1.SessionCall {
	t, token := c.view.Load().topology, c.lastTimestamp.Load()
	if req.tries != nil {
		req.tries.Begin(token, t.Settings.TimeAhead.Before(wall()))
	}
	epoch := t.Epoch
	if req.attempt != nil {
		epoch = req.attempt.epoch
	}
	return req.make(epoch, token)
}

// send sends a request to one address and waits for the reply.
func (c *Client) send(ctx context.Context, req request, address string) (answered, error) {
	l, err := c.link(address)
	if err != nil {
		return answered{}, err
	}
	began, class, ahead := time.Now(), l.measured(req.class), l.Pending()
	call, collector := c.message(req, l.wall), c.collectorOf(ctx)
	call.WantsTimes = collector != nil
	reply, err := l.Do(ctx, call)
	took := time.Since(began)
	if err == nil {
		l.note(class, began.Add(took), took, ahead)
	}
	if collector != nil {
		c.reportTimes(collector, address, took, reply)
	}
	return c.take(reply, address, err)
}

// take learns the newest epoch and timestamp from a reply.
func (c *Client) take(reply *kvv1.SessionReply, address string, err error) (answered, error) {
	if err != nil {
		if unimplemented(err) {
			err = kverror.Errorf(codes.Unavailable, kverror.ReasonNotSent, "%s serves no keys: it is not a node", address)
		}
		return answered{}, err
	}
	if reply.GetBusy() {
		c.spread(address)
	}
	newer, seen := epochAndTimestamp(reply)
	if newer > c.view.Load().topology.Epoch {
		c.refresh(address)
	}
	c.observeTimestamp(seen)
	return answered{reply: reply, address: address}, nil
}

// observeTimestamp notes a timestamp of the cluster. Later writes get a greater one.
func (c *Client) observeTimestamp(seen uint64) {
	for {
		have := c.lastTimestamp.Load()
		if seen <= have || c.lastTimestamp.CompareAndSwap(have, seen) {
			return
		}
	}
}

// epochAndTimestamp returns the epoch by which a request was served and the greatest timestamp in the reply.
func epochAndTimestamp(r *kvv1.SessionReply) (epoch, timestamp uint64) {
	var receipt *kvv1.Receipt
	switch m := r.GetResponse().(type) {
	case *kvv1.SessionReply_Put:
		receipt = m.Put.GetReceipt()
	case *kvv1.SessionReply_Get:
		receipt = m.Get.GetReceipt()
	case *kvv1.SessionReply_Delete:
		receipt = m.Delete.GetReceipt()
	case *kvv1.SessionReply_SetTtl:
		receipt = m.SetTtl.GetReceipt()
	case *kvv1.SessionReply_Increment:
		receipt = m.Increment.GetReceipt()
	case *kvv1.SessionReply_Append:
		receipt = m.Append.GetReceipt()
	case *kvv1.SessionReply_Commit:
		receipt = m.Commit.GetReceipt()
	case *kvv1.SessionReply_GetAll:
		for _, g := range m.GetAll.GetValues() {
			epoch, timestamp = max(epoch, g.GetReceipt().GetEpoch()), max(timestamp, latest(g.GetReceipt().GetVersion()))
		}
		return epoch, timestamp
	case *kvv1.SessionReply_Batch:
		for _, res := range m.Batch.GetResults() {
			timestamp = max(timestamp, latest(res.GetVersion()))
		}
		return m.Batch.GetEpoch(), timestamp
	case *kvv1.SessionReply_Scan:
		for _, rec := range m.Scan.GetRecords() {
			timestamp = max(timestamp, latest(rec.GetVersion()))
		}
		return m.Scan.GetEpoch(), timestamp
	}
	return receipt.GetEpoch(), latest(receipt.GetVersion())
}

// latest returns the time of the write, or of the later change of its expiry.
func latest(v *kvv1.Version) uint64 {
	return max(v.GetTimestamp(), uint64(hlc.At(int64(v.GetChangedMs()))))
}
