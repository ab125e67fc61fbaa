package coordinator

import (
	"cmp"
	"context"
	"encoding/binary"
	"math/rand/v2"
	"slices"
	"time"

	"google.golang.org/grpc/codes"

	"github.com/kvasirdb/kvasir/internal/core/caspaxos"
	"github.com/kvasirdb/kvasir/internal/core/fairqueue"
	"github.com/kvasirdb/kvasir/internal/core/hlc"
	"github.com/kvasirdb/kvasir/internal/core/metamorphic"
	"github.com/kvasirdb/kvasir/internal/core/mutant"
	"github.com/kvasirdb/kvasir/internal/core/partition"
	"github.com/kvasirdb/kvasir/internal/core/partition/workspace"
	"github.com/kvasirdb/kvasir/internal/core/record"
	"github.com/kvasirdb/kvasir/internal/core/topology"
	"github.com/kvasirdb/kvasir/internal/core/varint"
	"github.com/kvasirdb/kvasir/internal/node/admission"
	"github.com/kvasirdb/kvasir/internal/transport/kverror"
	"github.com/kvasirdb/kvasir/internal/transport/slowlog"
)

// This file runs the programs that are too large for a round. The numbers of rules are those of internal/core/partition/workspace/DESIGN.md.

// largeProgram is a program for which a round has locked its partition.
type largeProgram struct {
	// change is the attempt that waits, and the rest is copied from it: its caller may use it again once it is answered.
	change    *keyChange
	request   record.Transaction
	namespace string
	program   []byte
	readOnly  bool
	// home is the head of the partition that has its attachments. crosses is set if a transaction has locked its partitions instead.
	home    []byte
	crosses bool
	// firstLock is the version with which a round has locked the partition. No read has been answered by a later time than lastRead.
	firstLock record.Version
	lastRead  hlc.Timestamp
	cfg       workspace.Config
}

// noteLock notes what a decided round has done to the lock of the partition.
func (o partitionRound) noteLock() {
	h, p := o.head, o.prepare
	lock, held := h.rows.Lock()
	if h.locked = held; held {
		h.prunes, o.failed = 0, 0
	}
	var version record.Version
	if held {
		rec, _ := lock.Decode()
		version = rec.Written()
	}
	if h.commit != nil && h.commit.Of != version {
		h.commit = nil
	}
	switch {
	case o.rows.locker >= 0:
		c := o.changes[o.rows.locker]
		c.Sent = c.Sent || !c.ReadOnly // it may take effect although this attempt is answered before
		h.claimant = &largeProgram{change: c, request: c.Transaction, namespace: c.namespace, program: c.program, readOnly: c.ReadOnly, home: p.key, firstLock: version}
	case h.claimant == nil || h.claimant.firstLock == version:
	case version == o.ballot():
		h.next, h.claimant = h.claimant, nil
		h.next.cfg = workspace.Config{
			Rule: p.namespace.Partition, Partitions: []workspace.Partition{{HeadKey: p.key, Head: h.rows, NoRoom: o.noRoom()}}, Version: version,
			MaxBytes: p.topology.Settings.CommandBytes(o.c.cfg.MemoryBytes),
		}
	default:
		h.claimant = nil
	}
}

// lockToRetake returns partition.Round.Retake. It fails unless the ballot can be the time of the program (rule 7).
func (o partitionRound) lockToRetake() (record.Version, error) {
	p := o.head.claimant
	if p == nil {
		return record.Version{}, nil
	}
	// The clocks keep running, so only their first reading under the lock counts.
	p.lastRead = cmp.Or(p.lastRead, o.found.Clock)
	if o.ballot().Time.Millis() >= p.lastRead.Millis() || mutant.On("large-program-before-a-read") {
		return p.firstLock, nil
	}
	if err := o.c.cfg.Clock.CheckAhead(p.lastRead); err != nil {
		o.head.claimant = nil
		return record.Version{}, err
	}
	return record.Version{}, cmp.Or(advanceClock(&o.run, p.lastRead), errEarlyBallot)
}

// runLarge runs the program for which the last round has locked the partition, if there is one. The next round commits it, or gives up the
// lock.
func (h *partitionRegister) runLarge() {
	r := h.proposer
	if h.next == nil {
		return
	}
	p, ended, began := h.next, make(chan struct{}), time.Now()
	var o caspaxos.Outcome
	var logs []partition.Log
	var err error
	ctx, cancel := context.WithCancel(context.Background())
	defer cancel()
	go func() {
		defer r.wake()
		defer close(ended)
		p.cfg.Partitions[0].Store = r.c.newRowStore(ctx, h.ns, p.home)
		o, logs, err = r.c.execute(ctx, h.ns, p)
	}()
	for h.next = nil; !isClosed(ended); r.wait(time.Now().Add(busyNotice / 4)) {
		if r.refuseWaiting(); r.c.cfg.Refuse() != nil {
			cancel()
		}
	}
	r.began = time.Now() // pauses go by the time of a round
	waits := slices.Index(r.changes, p.change)
	if waits >= 0 {
		p.change.spent.Of[slowlog.Program] += r.began.Sub(began)
	}
	switch {
	case err != nil:
		r.failIf(func(c *keyChange) bool { return c == p.change }, unavailable(err))
	case o.Verdict != caspaxos.Blocked:
		h.commit = &partition.Commit{Of: p.cfg.Version, Lock: partition.Lock{Request: p.request, Verdict: o.Verdict, Reply: o.Reply, Log: logs[0]}}
		h.ran = new(p.request)
		r.c.rounds.large.Inc()
	case waits >= 0:
		r.changes = slices.Delete(r.changes, waits, waits+1)
		r.blockOn(h.ns, p.change, o)
	default: // its next attempt must not meet the same lock
		r.c.cleanupAsync(h.ns, o.LockedKey)
	}
}

func isClosed(c <-chan struct{}) bool {
	select {
	case <-c:
		return true
	default:
		return false
	}
}

// busyNotice is how long before its deadline a change is told that its partition is locked.
const busyNotice = 500 * time.Millisecond

// refuseWaiting answers the changes that cannot wait for the lock any longer. Their senders must be able to tell that from a failure, or
// they would give up, or turn to another proposer, which would end the program (rule 5).
func (r *proposer) refuseWaiting() {
	soon := time.Now().Add(busyNotice)
	due := func(c *keyChange) bool { return c.deadline.Before(soon) || c.mayNotWait(holderPatience) }
	r.changes = append(r.changes, r.c.queues.takeIf(r.at, due)...)
	r.failIf(due, errBusy())
}

func errBusy() error {
	return kverror.Errorf(codes.ResourceExhausted, kverror.ReasonOverloaded, "the partition is running a large command, script or transaction: try again").
		With(kverror.DetailBusy, true).RetryIn(50 * time.Millisecond)
}

// maxLockReplyBytes is the largest reply that travels in the lock, and so in each round that rolls the log forward.
var maxLockReplyBytes = metamorphic.Limit("coordinator.maxLockReplyBytes", 4<<10, 32)

// execute runs a large program, and stages its writes and its reply. A node runs one at a time, because each may take its share of the
// memory.
func (c *Coordinator) execute(ctx context.Context, ns *topology.Namespace, p *largeProgram) (o caspaxos.Outcome, logs []partition.Log, err error) {
	logs = make([]partition.Log, len(p.cfg.Partitions))
	var turn fairqueue.Ticket[uint32]
	if !c.large.Acquire(&turn, ns.ID, 1, ctx.Done()) {
		return o, logs, ctx.Err()
	}
	defer c.large.Leave(&turn)
	store := c.newRowStore(ctx, ns, p.home)
	program, err := store.detached(p.program)
	if err != nil || program == nil {
		return caspaxos.Outcome{Verdict: caspaxos.Declined}, logs, err
	}
	o, logs, err = workspace.Run(p.cfg, func() uint64 { return rand.Uint64N(partition.ExpiringLogs) }, func(w *workspace.Workspace) (caspaxos.Verdict, []byte) {
		return c.interpret(ctx, p.namespace, program, &Tx{c: c, rows: largeTx{w}, topology: c.cfg.Fence.Topology(), namespace: ns, register: p.home, crosses: p.crosses, readOnly: p.readOnly, largeBytes: p.cfg.MaxBytes})
	})
	if o.Verdict == caspaxos.TooLarge {
		o.Reply = []byte{1} // that tells it from the verdict of a round
	}
	if err = cmp.Or(ctx.Err(), err); err == nil && len(o.Reply) > maxLockReplyBytes {
		o.Reply, err = store.attach(o.Reply)
	}
	return o, logs, err
}

// rowStore reads and stages the stored rows of a partition outside of rounds. It is the workspace.Store of a large program.
type rowStore struct {
	c     *Coordinator
	ns    *topology.Namespace
	head  []byte
	vnode uint32
	rows  rowReader
}

func (c *Coordinator) newRowStore(ctx context.Context, ns *topology.Namespace, head []byte) *rowStore {
	// No row can be too late: if somebody has written one, the lock is lost, and nothing of the program counts.
	return &rowStore{c, ns, head, c.cfg.Fence.Topology().VnodeOf(ns, head), rowReader{run: c.ownGoroutine(ctx), bound: hlc.Max}}
}

// persist repeats an attempt after failures, for the time of a request.
func (s *rowStore) persist(attempt func(*run) error) error {
	for r, began := s.rows.run, time.Now(); ; r.sleep(admission.Patience / 10) {
		r.deadline = time.Now().Add(requestTimeout)
		if err := retryOnStaleEpoch(r, func() error { return attempt(r) }); err == nil || r.ctx.Err() != nil || time.Since(began) > requestTimeout {
			return err
		}
	}
}

// Own implements workspace.Store. A row that cannot be read is as stale as a missing one.
func (s *rowStore) Own(key []byte) (encoded []byte) {
	if s.c.cfg.Stored != nil {
		encoded, _ = s.c.cfg.Stored(s.ns.ID, s.vnode, key)
	}
	return encoded
}

// Majority implements workspace.Store.
func (s *rowStore) Majority(q *partition.Query) (page partition.Page, err error) {
	err = s.read(func() (err error) {
		page, err = s.rows.askAgain(q)
		return err
	})
	return page, err
}

// read calls a function that uses s.rows, which then has the present topology.
func (s *rowStore) read(ask func() error) error {
	return s.persist(func(r *run) error {
		t, ns, err := s.c.sameNamespace(s.ns)
		if err == nil {
			s.rows.prepare, err = s.c.newPreparePhase(r, t, ns, s.head, record.Version{}, hlc.At(s.c.cfg.Clock.Now()), nil)
		}
		if err == nil {
			err = ask()
		}
		return err
	})
}

// Stage implements workspace.Store.
func (s *rowStore) Stage(key, value []byte) error { return s.stage(key, value, 0) }

func (s *rowStore) stage(key, value []byte, expiresAt int64) error {
	return s.persist(func(r *run) error {
		v, err := s.c.newVersion(r, time.Time{})
		if err != nil {
			return err
		}
		rec := record.Record{Version: v, Kind: record.Value, Payload: value, ExpiresAt: expiresAt, Ledger: &record.Ledger{Written: v}}
		return s.c.flushRows(r, s.ns, s.vnode, decidedHead{ballot: v, rows: partition.Rows{{Key: key, Record: record.Encode(rec)}}}, false)
	})
}

// A program or a reply that is too long for a message or a ledger travels as an attachment: staged rows that expire. In its place stands
// attachmentMark, with which no other begins, and then the log, its segments and their size as uvarints.
const (
	attachmentMark = 0x7e
	attachmentTTL  = 5 * time.Minute
)

var (
	maxProgramBytes = metamorphic.Limit("coordinator.maxProgramBytes", 24<<20, 16<<10)
	attachmentBytes = metamorphic.Limit("coordinator.attachmentBytes", 1<<20, 4<<10)
)

func isAttachment(b []byte) bool { return len(b) > 0 && b[0] == attachmentMark }

// shortened returns a program as it can be sent.
func (c *Coordinator) shortened(ctx context.Context, ns *topology.Namespace, register, program []byte) (_ []byte, err error) {
	if len(program) <= maxProgramBytes {
		return program, nil
	}
	if !ns.Partition.IsHead(register) {
		err = errTooLarge(caspaxos.Run, c.cfg.Fence.Topology(), ns)
	} else if program, err = c.newRowStore(ctx, ns, register).attach(program); err != nil {
		return nil, unavailable(err)
	}
	if len(program) > caspaxos.MaxReadBytes {
		return nil, err
	}
	return program, nil
}

// attach stages some bytes, and returns what stands for them.
func (s *rowStore) attach(b []byte) ([]byte, error) {
	log, expiresAt := partition.Log{ID: rand.Uint64() | partition.ExpiringLogs}, s.c.cfg.Clock.Now()+attachmentTTL.Milliseconds()
	for part := range slices.Chunk(b, attachmentBytes) {
		if err := s.stage(partition.SegmentKey(s.head, log.ID, log.Segments), part, expiresAt); err != nil {
			return nil, err
		}
		log.Segments++
	}
	return binary.AppendUvarint(binary.AppendUvarint(binary.AppendUvarint([]byte{attachmentMark}, log.ID), uint64(log.Segments)), uint64(len(b))), nil
}

// detached returns what some bytes stand for: themselves, unless they are an attachment. That is nil once it has expired.
func (s *rowStore) detached(b []byte) ([]byte, error) {
	if !isAttachment(b) {
		return b, nil
	}
	in := varint.Reader{Rest: b[1:]}
	log := partition.Log{ID: in.Number(), Segments: int(in.Number())}
	all := make([]byte, 0, in.Number())
	for i := range log.Segments {
		key := partition.SegmentKey(s.head, log.ID, i)
		rec, err := partition.Row{Key: key, Record: s.Own(key)}.Decode() // it never changes, so any copy will do
		if err != nil {
			var page partition.Page
			if page, err = s.Majority(&partition.Query{Keys: [][]byte{key}}); err == nil {
				rec, err = page.Rows.Record(key)
			}
		}
		if err != nil || rec.Kind != record.Value {
			return nil, err
		}
		all = append(all, rec.Payload...)
	}
	return all, nil
}
