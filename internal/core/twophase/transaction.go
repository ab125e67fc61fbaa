// Package twophase runs programs that use several partitions, by two-phase locking of whole partitions and two-phase commit. It is the
// coordinator's side: what a partition does for each step is in package partition. It sends no message itself, starts no goroutine and reads
// no clock. DESIGN.md explains the protocol and numbers its rules.
package twophase

import (
	"bytes"
	"cmp"
	"slices"

	"github.com/kvasirdb/kvasir/internal/core/caspaxos"
	"github.com/kvasirdb/kvasir/internal/core/changelog"
	"github.com/kvasirdb/kvasir/internal/core/hlc"
	"github.com/kvasirdb/kvasir/internal/core/mutant"
	"github.com/kvasirdb/kvasir/internal/core/partition"
	"github.com/kvasirdb/kvasir/internal/core/partition/workspace"
	"github.com/kvasirdb/kvasir/internal/core/record"
)

// Steps applies steps at different partitions at the same time, and returns their results in order.
type Steps func(...caspaxos.Change) []Result

// Result is that of a step. After an error, the step may still take effect.
type Result struct {
	caspaxos.Outcome
	// Rows is partition.Round.Known, for a step that has locked.
	Rows partition.Rows
	Err  error
}

// Config is what a transaction needs. All fields are required.
type Config struct {
	Rule partition.Rule
	// ID is a new random number, and Coordinator is this node.
	ID, Coordinator uint64
	Steps           Steps
	Store           func(head []byte) workspace.Store
	// NewVersion returns a version that is later than all steps so far, and than the clocks of the replicas that these have heard.
	NewVersion func() (record.Version, error)
	// Claim is Scheduler.Claim for the transaction's batch.
	Claim func(heads [][]byte) bool
	// MaxBytes is the memory that a large program may take.
	MaxBytes int
}

// Program is a request that uses several partitions.
type Program struct {
	// Request has the verb Run or Commit. Its Program is not used.
	Request caspaxos.Change
	// Keys are those that it declares. Heads are those of the partitions that it is known to use. The first one is its home (rule 7).
	Keys, Heads [][]byte
	// IsLarge is set once it has exceeded the limits of a round.
	IsLarge bool
	// Run is for the verb Run, as is RunLarge, which has to do what workspace.Run does. Its reply must fit into a ledger.
	Run      func(*Rows) (caspaxos.Verdict, []byte)
	RunLarge func(workspace.Config) (caspaxos.Outcome, []partition.Log, error)
}

// Ending is what has become of a program.
type Ending struct {
	caspaxos.Outcome
	// IsNoted is set if a ledger has the outcome, so that no other attempt can have another one.
	IsNoted bool
	// Again is set if the program needs another transaction. Err is set if it has failed instead.
	Again bool
	Err   error
	// InDoubt is set if, in either case, the program may have taken effect.
	InDoubt bool
}

func (e *Ending) isOpen() bool { return e.Verdict == 0 && !e.Again && e.Err == nil }

// Transaction takes one batch of programs through its steps: first Decide, and then Release.
type Transaction struct {
	cfg Config
	// locks has one for each partition that was asked, that of the primary first. byHead has the same.
	locks  []*lock
	byHead map[string]*lock
	reader *workspace.Reader
	// latest is the last result of NewVersion. lockedAt is later than all locks.
	latest   record.Version
	lockedAt hlc.Timestamp
	phase    phase
}

type phase uint8

const (
	locking phase = iota
	// inDoubt: the commit was sent.
	inDoubt
	committed
)

// lock is that of a partition, with what the transaction does there.
type lock struct {
	workspace.Partition
	part partition.Part
	// loggedAt is before the last row that the lock has in the feed.
	loggedAt hlc.Timestamp
	// err is why the partition is not known to be locked.
	err error
}

// New returns a transaction that has taken no step.
func New(cfg Config) *Transaction {
	return &Transaction{cfg: cfg, phase: locking, byHead: map[string]*lock{}, reader: workspace.NewReader(cfg.Rule, cfg.MaxBytes)}
}

// Decide locks some partitions, of which the first is the primary, runs the programs in turn, and commits. It adds to the Heads of programs,
// and sets their IsLarge.
// REQUIRES: heads has the Heads of all programs, each once. A large program is the only one.
func (t *Transaction) Decide(heads [][]byte, programs []*Program) []Ending {
	endings := make([]Ending, len(programs))
	first, others := heads[:1], heads[1:]
	if mutant.On("secondaries-locked-first") {
		first, others = others, first
	}
	t.locks = []*lock{t.newLock(heads[0])}
	t.lock(first, programs, endings)
	if t.locks[0].err == nil {
		t.lock(others, programs, endings)
	}
	for i, p := range programs {
		if err := t.failureOf(p.Heads); err != nil && endings[i].isOpen() {
			endings[i].Err = err
		}
	}
	if t.locks[0].err != nil {
		return settle(endings, Ending{Again: true})
	}
	run := t.runBatch
	if programs[0].IsLarge {
		run = t.runLarge
	}
	tentative, err := run(programs, endings)
	if err != nil {
		return settle(endings, Ending{Err: err})
	}
	return t.commit(programs, endings, tentative)
}

// settle gives an ending to the programs that have none.
func settle(endings []Ending, rest Ending) []Ending {
	for i := range endings {
		if endings[i].isOpen() {
			endings[i] = rest
		}
	}
	return endings
}

func (t *Transaction) newLock(head []byte) *lock {
	l := &lock{Partition: workspace.Partition{Store: t.cfg.Store(head), HeadKey: head}, part: partition.Part{Head: head}}
	t.byHead[string(head)] = l
	return l
}

func (t *Transaction) newVersion() (_ record.Version, err error) {
	t.latest, err = t.cfg.NewVersion()
	return t.latest, err
}

func (t *Transaction) lockStep(head []byte, sentAt record.Version, keys [][]byte, requests []caspaxos.Change) caspaxos.Change {
	by := partition.Holder{ID: t.cfg.ID, Coordinator: t.cfg.Coordinator}
	if primary := t.locks[0].HeadKey; !bytes.Equal(head, primary) {
		by.Primary = primary
	}
	return partition.LockStep(head, by, sentAt, keys, requests)
}

// lock locks some partitions. It has them read the keys that programs declare, and ends the programs that their ledgers know (rule 7).
func (t *Transaction) lock(heads [][]byte, programs []*Program, endings []Ending) {
	keys, homed := map[string][][]byte{}, map[string][]int{}
	for i, p := range programs {
		for _, key := range p.Keys {
			of, _ := t.cfg.Rule.Of(key)
			keys[string(of)] = append(keys[string(of)], key)
		}
		if !p.Request.ReadOnly {
			homed[string(p.Heads[0])] = append(homed[string(p.Heads[0])], i)
		}
	}
	before, errBefore := t.newVersion()
	steps := make([]caspaxos.Change, len(heads))
	for i, head := range heads {
		var requests []caspaxos.Change
		for _, j := range homed[string(head)] {
			requests = append(requests, caspaxos.Change{Transaction: programs[j].Request.Transaction, Sent: programs[j].Request.Sent})
		}
		steps[i] = t.lockStep(head, before, partition.KeysQuery(0, keys[string(partition.OfHead(head))]...).Keys, requests)
	}
	results := t.cfg.Steps(steps...)
	after, errAfter := t.newVersion()
	t.lockedAt = after.Time
	for i, r := range results {
		l := t.byHead[string(heads[i])]
		if l == nil {
			l = t.newLock(heads[i])
			t.locks = append(t.locks, l)
		}
		if l.err = cmp.Or(r.Err, errBefore, errAfter); l.err != nil {
			continue
		}
		l.Head, l.NoRoom = r.Rows, caspaxos.Verdict(r.Number)
		l.part.Lock, l.loggedAt = r.Version, before.Time
		t.reader.Add(l.Partition)
		for n, earlier := range partition.Recalled(r.Reply) {
			e := &endings[homed[string(heads[i])][n]]
			if earlier.Verdict == caspaxos.Postponed {
				e.Again = true
			} else if earlier.Verdict != 0 {
				earlier.Repeated = true
				e.Outcome, e.IsNoted = earlier, true
			}
		}
	}
}

// failureOf returns why one of some partitions could not be locked, or nil.
func (t *Transaction) failureOf(heads [][]byte) error {
	for _, head := range heads {
		if l := t.byHead[string(head)]; l != nil && l.err != nil {
			return l.err
		}
	}
	return nil
}

// held returns the partitions that are locked.
func (t *Transaction) held() (held []workspace.Partition) {
	for _, l := range t.locks {
		if l.err == nil {
			held = append(held, l.Partition)
		}
	}
	return held
}

// hasOldLocks reports whether a reader of the feed might not look back far enough for a lock (rule 8).
func (t *Transaction) hasOldLocks() bool {
	horizon := changelog.Before(t.latest.Time, changelog.LookBack)
	return slices.ContainsFunc(t.locks, func(l *lock) bool { return l.err == nil && l.loggedAt < horizon })
}

// logLocks has the feed see all locks again. If one was lost meanwhile, so was that of the primary, and the commit fails.
func (t *Transaction) logLocks() error {
	before, err := t.newVersion()
	var steps []caspaxos.Change
	for _, l := range t.locks {
		if l.err == nil {
			steps = append(steps, t.lockStep(l.HeadKey, before, nil, nil))
			l.loggedAt = before.Time
		}
	}
	return cmp.Or(err, firstFailure(t.cfg.Steps(steps...)))
}

func firstFailure(results []Result) (err error) {
	for _, r := range results {
		err = cmp.Or(err, r.Err)
	}
	return err
}

// parts returns that of the primary, and those of the secondaries that have effects.
func (t *Transaction) parts() (parts []partition.Part) {
	for i, l := range t.locks {
		if i == 0 || len(l.part.Effects) > 0 {
			parts = append(parts, l.part)
		}
	}
	return parts
}

// commit returns the endings of all programs. The tentative ones count only if the primary still has its lock (rule 3).
func (t *Transaction) commit(programs []*Program, endings, tentative []Ending) []Ending {
	t.phase = inDoubt
	r := t.cfg.Steps(partition.CommitStep(t.cfg.ID, t.latest, t.parts()...))[0]
	hasCommitted := r.Err == nil && r.Verdict == caspaxos.Applied
	if hasCommitted {
		t.phase = committed
	}
	for i := range endings {
		switch {
		case !endings[i].isOpen():
		case hasCommitted || tentative[i].Again || tentative[i].Err != nil:
			endings[i] = tentative[i]
		default: // a repetition of a commit without secondaries finds no lock, either
			endings[i] = Ending{Again: r.Err == nil, Err: r.Err, InDoubt: tentative[i].IsNoted && !programs[i].Request.ReadOnly}
		}
	}
	return endings
}

// Release gives the secondaries their parts if the transaction has committed, and ends all locks. After an error, the proposers of the
// partitions do the rest (rule 6).
func (t *Transaction) Release() error {
	id, primary := t.cfg.ID, t.locks[0].HeadKey
	var aborts []caspaxos.Change
	for i, l := range t.locks {
		isDecided := t.phase == committed && (i == 0 || len(l.part.Effects) > 0)
		if !isDecided {
			aborts = append(aborts, partition.AbortStep(l.HeadKey, id))
		}
	}
	switch t.phase {
	case committed:
		return complete(t.cfg.Steps, id, primary, t.parts()[1:], aborts...)
	case inDoubt:
		if err := endAtPrimary(t.cfg.Steps, id, primary); err != nil {
			return err
		}
		aborts = aborts[1:]
	}
	return firstFailure(t.cfg.Steps(aborts...))
}
