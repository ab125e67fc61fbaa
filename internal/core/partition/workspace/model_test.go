package workspace_test

import (
	"cmp"
	"errors"
	"fmt"
	"maps"
	"slices"
	"testing"

	"github.com/kvasirdb/kvasir/internal/core/caspaxos"
	"github.com/kvasirdb/kvasir/internal/core/hlc"
	"github.com/kvasirdb/kvasir/internal/core/partition"
	"github.com/kvasirdb/kvasir/internal/core/partition/workspace"
	"github.com/kvasirdb/kvasir/internal/core/record"
)

// The model has one partition, whose rounds are atomic: the model of package partition shows that they are. Two proposers serve one large
// program, which adds 1 to some rows. Small ones check that these rows are equal, and add 1 as well.

var (
	rule, _ = partition.Parse("none")
	headKey = partition.HeadKey(nil)
	// Values of this size make a segment each.
	counterKeys = []string{"a", "b", "c"}
	padding     = make([]byte, caspaxos.MaxRoundBytes/2)
)

// world is a state of the model. Its maps are copied before they change.
type world struct {
	head   record.Record
	stored map[string][]byte
	// proposers have what they know of a lock that they have taken.
	proposers [2]struct {
		firstLock record.Version
		lock      *workspace.Config
		commit    *partition.Commit
	}
	now int
	// small counts the small programs. sent and answered are of the large one.
	small          int
	sent, answered bool
}

func (w *world) tick() record.Version {
	w.now++
	return record.Version{Time: hlc.At(int64(1000 + w.now))}
}

// Own implements workspace.Store. The replica has only the first version of each row.
func (w *world) Own(key []byte) []byte {
	return record.Encode(record.Record{Version: record.Version{Time: 1}, Kind: record.Value, Payload: []byte{0}, Ledger: &record.Ledger{}})
}

// Majority implements workspace.Store.
func (w *world) Majority(q *partition.Query) (page partition.Page, _ error) {
	for _, key := range q.Keys {
		if encoded := w.stored[string(key)]; encoded != nil {
			page.Rows = append(page.Rows, partition.Row{Key: key, Record: encoded})
		}
	}
	return page, nil
}

// Stage implements workspace.Store.
func (w *world) Stage(key, value []byte) error {
	v := w.tick()
	w.stored = maps.Clone(w.stored)
	// Only the sizes of the values have mattered, and the model would be slow with them.
	var short []byte
	for write := range partition.Writes(value) {
		write.Value = write.Value[:1]
		short = write.Append(short)
	}
	w.stored[string(key)] = record.Encode(record.Record{Version: v, Kind: record.Value, Payload: short, Ledger: &record.Ledger{Written: v}})
	return nil
}

// count adds 1 to all counters, and returns what they were.
func count(apply func(*caspaxos.Change) (caspaxos.Outcome, bool), padding []byte) (_ caspaxos.Verdict, before []byte) {
	for _, key := range counterKeys {
		o, _ := apply(&caspaxos.Change{Key: []byte(key), Verb: caspaxos.Check})
		n := append(slices.Clip(o.Present.Payload), 0)[0]
		apply(&caspaxos.Change{Key: []byte(key), Verb: caspaxos.Put, Value: append([]byte{n + 1}, padding...)})
		before = append(before, n)
	}
	return caspaxos.Applied, before
}

// round runs a round for a program, and stores its rows.
func (w *world) round(proposer int, change caspaxos.Change) caspaxos.Outcome {
	p, version, ballot := &w.proposers[proposer], w.tick(), w.tick()
	source := func(key []byte) (rec record.Record, _ hlc.Timestamp, _ error) {
		rec, _ = record.Decode(w.stored[string(key)])
		return rec, 0, nil
	}
	round := partition.Round{
		Rule: rule, HeadKey: headKey, Found: caspaxos.Found{Record: w.head, Decided: true, MayLock: true},
		Flushed: w.head.Version.Time, Index: &partition.LedgerIndex{}, Cache: &partition.Cache{}, Commit: p.commit, Retake: p.firstLock,
		Stored: source, Speculate: source, Confirm: func() error { return nil }, Check: func(record.Record) error { return nil },
		Headers: func([][]byte) partition.Source {
			return func(key []byte) (record.Record, hlc.Timestamp, error) {
				rec, promise, err := source(key)
				return rec.Header(), promise, err
			}
		},
	}
	proposal, err := round.Propose([]record.Version{version, ballot}, []caspaxos.Change{change})
	if err != nil {
		panic(err)
	}
	if p.commit = nil; proposal.Head.Kind != 0 {
		w.head, w.stored = proposal.Head, maps.Clone(w.stored)
		for _, row := range proposal.Rows {
			w.stored[string(row.Key)] = row.Record
		}
	}
	p.firstLock = record.Version{}
	lock, held := proposal.Rows.Lock()
	if proposal.Locker == 0 {
		p.firstLock = version
	} else if rec, _ := lock.Decode(); held && rec.Written() == ballot {
		p.lock = &workspace.Config{Rule: rule, Partitions: []workspace.Partition{{HeadKey: headKey, Head: proposal.Rows}}, Version: ballot, MaxBytes: 1 << 30}
	}
	return proposal.Outcomes[0]
}

var largeRequest = record.Transaction{ID: 1, Since: 1}

func (w *world) askLarge(proposer int) error {
	o := w.round(proposer, caspaxos.Change{Verb: caspaxos.Run, Transaction: largeRequest, Sent: w.sent, Program: func(tx *caspaxos.Tx) (caspaxos.Verdict, []byte) {
		return caspaxos.TooLarge, nil
	}})
	if w.sent = true; o.Verdict == caspaxos.Postponed {
		return nil
	}
	if w.answered = true; o.Verdict != caspaxos.Applied || len(o.Reply) != len(counterKeys) || len(slices.Compact(slices.Clone(o.Reply))) != 1 {
		return fmt.Errorf("the large program has the outcome %d %v", o.Verdict, o.Reply)
	}
	return nil
}

func (w *world) runLarge(proposer int) error {
	p := &w.proposers[proposer]
	cfg := *p.lock
	cfg.Partitions = []workspace.Partition{{Store: w, HeadKey: headKey, Head: cfg.Partitions[0].Head}}
	o, logs, err := workspace.Run(cfg, func() uint64 { return uint64(w.tick().Time) }, func(ws *workspace.Workspace) (caspaxos.Verdict, []byte) {
		return count(ws.Apply, padding)
	})
	p.lock, p.commit = nil, &partition.Commit{Of: cfg.Version, Lock: partition.Lock{Request: largeRequest, Verdict: o.Verdict, Reply: o.Reply, Log: logs[0]}}
	return err
}

// askSmall also deletes all segments, as the sweeper would.
func (w *world) askSmall(proposer int) error {
	o := w.round(proposer, caspaxos.Change{Verb: caspaxos.Run, Transaction: record.Transaction{ID: uint64(100 + w.now), Since: 1}, Program: func(tx *caspaxos.Tx) (caspaxos.Verdict, []byte) {
		start, end := partition.SegmentRange()
		for key := range w.stored {
			if key >= string(start) && key < string(end) {
				tx.Apply(&caspaxos.Change{Key: []byte(key), Verb: caspaxos.Delete})
			}
		}
		return count(tx.Apply, nil)
	}})
	if o.Verdict == caspaxos.Postponed {
		return nil
	}
	large := int(o.Reply[0]) - w.small
	if w.small++; len(slices.Compact(slices.Clone(o.Reply))) != 1 || large < 0 || large > 1 || w.answered && large == 0 {
		return fmt.Errorf("small program %d finds %v; the large one is answered: %t", w.small, o.Reply, w.answered)
	}
	return nil
}

// explore returns the first schedule of at most some more events that breaks an invariant, and counts those that answer the large program.
func explore(w world, events int, answered *int) error {
	if events == 0 {
		return w.finish(answered)
	}
	for proposer, p := range w.proposers {
		steps := map[string]func(*world, int) error{"run": (*world).runLarge}
		if p.lock == nil { // a proposer starts no round while its program runs
			steps = map[string]func(*world, int) error{"large": (*world).askLarge, "small": (*world).askSmall}
		}
		for name, step := range steps {
			next := w
			err := step(&next, proposer)
			if err == nil {
				err = explore(next, events-1, answered)
			}
			if err != nil {
				return fmt.Errorf("%s at %d, %w", name, proposer, err)
			}
		}
	}
	return nil
}

// finish lets both proposers die. The partition must then serve a new one, and be whole.
func (w world) finish(answered *int) error {
	if clear(w.proposers[:]); w.answered {
		*answered++
	}
	for rounds, before := 0, w.small; w.small == before; rounds++ {
		if err := w.askSmall(0); err != nil || rounds > len(counterKeys) {
			return cmp.Or(err, errors.New("the partition stays locked"))
		}
	}
	return nil
}

func TestLargeProgramModel(t *testing.T) {
	const events = 8
	w, answered := world{stored: map[string][]byte{}}, 0
	if err := cmp.Or(w.askSmall(0), explore(w, events, &answered)); err != nil || answered == 0 {
		t.Errorf("%d schedules answer the large program: %v", answered, err)
	}
}
