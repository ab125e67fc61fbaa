package coordinator

import (
	"context"
	"encoding/binary"
	"errors"
	"math/rand/v2"
	"sync/atomic"
	"time"

	"github.com/cespare/xxhash/v2"
	"google.golang.org/grpc/codes"

	"github.com/kvasirdb/kvasir/internal/core/caspaxos"
	"github.com/kvasirdb/kvasir/internal/core/hlc"
	"github.com/kvasirdb/kvasir/internal/core/mutant"
	"github.com/kvasirdb/kvasir/internal/core/partition"
	"github.com/kvasirdb/kvasir/internal/core/quorum"
	"github.com/kvasirdb/kvasir/internal/core/record"
	"github.com/kvasirdb/kvasir/internal/core/topology"
	"github.com/kvasirdb/kvasir/internal/transport/kverror"
	"github.com/kvasirdb/kvasir/internal/transport/slowlog"
	kvv1 "github.com/kvasirdb/kvasir/proto/kvasir/kv/v1"
)

// keyChange is a change of a key in a conditional namespace that waits for its round.
type keyChange struct {
	caspaxos.Change
	// namespace is the name under which it was submitted, or empty for a prune.
	namespace string
	// named is set if the client has given the request an identifier. Otherwise no other node can have seen it.
	named bool
	// startBy is as in Limits, and zero if the client has named the change: a late attempt then gets the answer of the first one.
	startBy, deadline time.Time
	quorum            quorum.Spec
	trace             *trace
	// withdrawn, unless it is nil, is set once the change is no longer needed.
	withdrawn *atomic.Bool
	// program is for Config.Interpret, and keys are those that it declares. Instead, a change with the verb Run may read the rows of a query,
	// or flush those of the head.
	program []byte
	keys    [][]byte
	query   *partition.Query
	flush   bool
	// crosses is set if the change uses several shards. It then goes to the coordinator of their transactions, and its key names its home.
	crosses bool
	// term is that of the copier, for the verb Copy.
	term uint64
	// resolved are transactions that this node knows to lock no key, for a proposer at another node.
	resolved []record.Transaction
	// spent has the times of its rounds since submittedAt. blockedAt is set while it waits for a lock.
	spent                  slowlog.Times
	submittedAt, blockedAt time.Time
	// answer is called once, and must not block.
	answer func(decision, error)
}

// obsolete reports whether a change no longer has to be tried.
func (c *keyChange) obsolete(now time.Time) bool {
	return now.After(c.deadline) || c.withdrawn != nil && c.withdrawn.Load()
}

// limit sets when the time of a client's change is over.
func (c *keyChange) limit(deadline, startBy time.Time) {
	c.deadline = deadline
	if !c.named && !mutant.On("start-by-ignored") {
		c.startBy = startBy
	}
}

// isLate reports whether a change gets no further round, because its client may have written the key through another node by now. That
// also holds after a round that has failed: a new ballot would put the change after those writes.
func (c *keyChange) isLate() bool {
	return tooLate(c.startBy) != nil && !(c.Sent && mutant.On("late-write-gets-another-round"))
}

func (c *keyChange) sharesRoundWith(other *keyChange) bool {
	return c.quorum == other.quorum && (c.Verb == caspaxos.Copy) == (other.Verb == caspaxos.Copy)
}

func (c *keyChange) releasesLock() bool { return c.Step.ReleasesLock() || c.unlocksPartition() }

func (c *keyChange) unlocksPartition() bool {
	return c.Step != caspaxos.Lock && partition.IsStep(&c.Change)
}

func (c *keyChange) settles() bool { return c.Verb == caspaxos.Settle && c.Step == caspaxos.NoStep }

// fail answers a change that has no outcome.
func (c *keyChange) fail(err error) {
	switch {
	case kverror.IsBusy(err) && (c.ReadOnly || c.settles()):
	case c.Sent && (c.ReadOnly || c.settles()): // for a read, whose client wants to write nothing
		err = kverror.Errorf(codes.Unavailable, kverror.ReasonReadFailed, "the replicas differ, and too few of them accepted the same record: %s", kverror.AsError(err).Message)
	case c.Sent:
		isBusy := kverror.IsBusy(err)
		e := kverror.Errorf(codes.Unavailable, kverror.ReasonOutcomeUnknown, "write outcome unknown: a majority has not confirmed it in time; the write may or may not have taken effect")
		if err != nil && !errors.Is(err, context.DeadlineExceeded) {
			e.Message += " (last failure: " + kverror.AsError(err).Message + ")"
		}
		if reasonOf(err) == kverror.ReasonOverloaded {
			e.RetryAfter = kverror.AsError(err).RetryAfter
		}
		if err = e; isBusy {
			err = e.With(kverror.DetailBusy, true)
		}
	}
	c.answer(decision{}, err)
}

// decision is the result of a change, with the record that it is based on.
type decision struct {
	caspaxos.Outcome
	receipt *kvv1.Receipt
	// record is the one that was decided, full if it has its value. holders are nodes that have it.
	record  record.Record
	full    bool
	holders []uint64
	// forgotten is as in caspaxos.Found. Only reads set it.
	forgotten hlc.Timestamp
	// clock is the latest clock of the replicas. Only reads of rows set it.
	clock hlc.Timestamp
	// rows are the result of a query.
	rows *partitionPage
	// writing is the trace of a write that may still wait for replicas, and ends it.
	writing *trace
}

// mutation is what a request asks for besides its condition.
type mutation struct {
	verb      caspaxos.Verb
	name      string // for people
	value     []byte
	by        int64
	ttlMillis uint64
	moment    int64 // see expiresAt
	// keepsExpiry is set for a put that leaves the expiry of a present value as it is.
	keepsExpiry bool
	quorum      string
}

// withExpiry sets keepsExpiry by what the request has as its time to live.
func (of mutation) withExpiry() mutation {
	if of.verb == caspaxos.Put && of.ttlMillis == record.KeepsExpiry {
		of.keepsExpiry, of.ttlMillis = true, 0 // the default is for a key that has no value
	}
	return of
}

func (c *Coordinator) changeOf(of mutation, t *topology.Topology, ns *topology.Namespace) caspaxos.Change {
	return caspaxos.Change{
		Verb: of.verb, Value: of.value, By: of.by, MaxValue: t.Settings.ValueBytes(ns),
		Expiry: expiryOf(of.ttlMillis, of.moment, ns), KeepExpiry: of.keepsExpiry,
	}
}

// newChange checks a change, and returns it without deadline and answer.
func (c *Coordinator) newChange(r *run, of mutation, when *kvv1.Condition, attempt *kvv1.Attempt, t *topology.Topology, ns *topology.Namespace) (*keyChange, error) {
	k := &keyChange{Change: c.changeOf(of, t, ns)}
	k.ID = rand.Uint64()
	var err error
	if k.quorum, err = c.quorumOf("write_quorum", of.quorum, ns); err != nil {
		return nil, err
	}
	if err := k.setCondition(when, t); err != nil {
		return nil, err
	}
	asked := k.Change // as in all attempts
	k.ExpiresAt = c.cfg.Clock.FromClients(k.ExpiresAt)
	if attempt == nil {
		return k, nil
	}
	id, since := attempt.GetRequestId(), hlc.Timestamp(attempt.GetSince())
	switch {
	case len(id) == 0 || len(id) > maxRequestID:
		return nil, badRequest("attempt.request_id", len(id), maxRequestID, "request_id has %d bytes: want 1 to %d", len(id), maxRequestID)
	case since == 0:
		return nil, kverror.Errorf(codes.InvalidArgument, kverror.ReasonBadRequest, "since is 0: want the latest timestamp that you know, or your clock in milliseconds times 65536").With("field", "attempt.since")
	}
	if err := c.checkClient(since, "attempt.since", "the time of the first attempt is in the future, so the clock of the client may be wrong"); err != nil {
		return nil, err
	}
	if err := advanceClock(r, since); err != nil { // all ballots have to be later
		return nil, err
	}
	if since < ns.Floor && !mutant.On("floor-ignored") { // the namespace has none of its predecessor's ledgers
		return nil, c.forgotten(attempt.GetAgain())
	}
	k.named, k.ID, k.Since, k.Sent = true, xxhash.Sum64(id), since, attempt.GetAgain()
	k.Contents = contents(of, asked)
	return k, nil
}

// maxRequestID is how many bytes the identifier of a request may have.
const maxRequestID = 64

// contents returns a hash of what a request asks for. It has the time to live and not the moment of the expiry, because
// the hash is stored with the record, and a repeat must have the same one after an upgrade.
func contents(of mutation, c caspaxos.Change) uint32 {
	b := []byte{byte(of.verb), byte(c.When)}
	asked := []uint64{uint64(c.Version.Time), c.Version.Incarnation, uint64(of.by), of.ttlMillis}
	if c.When == caspaxos.IfUnchanged {
		asked = append(asked, uint64(c.ExpiresAt))
	}
	if c.When == caspaxos.IfWithin {
		asked = append(asked, uint64(c.Bounds.Least), uint64(c.Bounds.Most))
	}
	if c.When == caspaxos.IfEquals {
		asked = append(asked, xxhash.Sum64(c.Equals))
	}
	if c.KeepExpiry {
		asked = append(asked, record.KeepsExpiry)
	}
	for _, n := range asked {
		b = binary.BigEndian.AppendUint64(b, n)
	}
	h := xxhash.New()
	h.Write(b)
	h.Write(of.value)
	return uint32(h.Sum64())
}
