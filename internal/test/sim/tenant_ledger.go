package sim

import (
	"fmt"
	"maps"
	"slices"
	"strings"
	"sync"
	"time"
)

// ledger has the writes of a tenant's clients, and says which values a key may have at some time. Each key has one writer, which makes one
// write after the other. So the times of the clients suffice, whichever protocol they speak, and whatever becomes of the versions.
type ledger struct {
	// slack is by how much the clocks of a cluster may be off.
	slack time.Duration
	// evicts is set if any key may vanish.
	evicts bool
	mu     sync.Mutex
	writes map[string][]*write
	// promotions counts the times that writes were given up.
	promotions int
}

// write is a put, or with the value "" a deletion.
type write struct {
	value       string
	sent, ended time.Time
	outcome     Outcome
	// fenced is set if the write cannot begin to take effect after it has ended, although its outcome is unknown.
	fenced bool
	// byScan is set for a flush that may not be atomic. It spares all fields of a hash that is written meanwhile.
	byScan bool
}

// allKeys is the key under which the ledger has flushes.
const allKeys = "*"

// span is some time in which a state was read.
type span struct{ from, to time.Time }

// since returns the span from a time until now.
func since(from time.Time) span { return span{from, time.Now()} }

func newLedger(slack time.Duration, evicts bool) *ledger {
	return &ledger{slack: slack, evicts: evicts, writes: map[string][]*write{}}
}

// around returns the span in which a cluster's clocks may have shown a time.
func (l *ledger) around(moment time.Time) span {
	return span{moment.Add(-l.slack), moment.Add(l.slack)}
}

// begin notes a write that is about to be sent.
func (l *ledger) begin(key, value string) *write {
	l.mu.Lock()
	defer l.mu.Unlock()
	w := &write{value: value, sent: time.Now(), outcome: Pending}
	l.writes[key] = append(l.writes[key], w)
	return w
}

func (l *ledger) end(w *write, r result) {
	l.mu.Lock()
	defer l.mu.Unlock()
	w.ended, w.outcome, w.fenced, w.byScan = time.Now(), r.outcome, r.fenced, r.byScan
}

func (w *write) isDoneBy(t time.Time) bool { return w.outcome == OK && !w.ended.After(t) }

func (w *write) mayBeDoneBy(t time.Time) bool { return w.outcome != Failed && !w.sent.After(t) }

// possible returns the values that a key may have within a span. "" stands for no value.
func (l *ledger) possible(key string, s span) (values []string) {
	l.mu.Lock()
	defer l.mu.Unlock()
	flushes := l.writes[allKeys]
	var replacing *write // the last write that was acknowledged before the span
	for _, w := range slices.Backward(l.writes[key]) {
		mayComeLate := w.outcome == Unknown && !w.fenced
		isFlushed := slices.ContainsFunc(flushes, func(flush *write) bool {
			maySpare := flush.byScan && strings.Contains(key, fieldSeparator)
			return flush.isDoneBy(s.from) && w.precedes(flush) && !maySpare
		})
		if w.mayBeDoneBy(s.to) && (replacing == nil || mayComeLate) && !isFlushed {
			values = append(values, w.value)
		}
		if replacing == nil && w.isDoneBy(s.from) {
			replacing = w
		}
	}
	mayDelete := func(flush *write) bool { return flush.mayBeDoneBy(s.to) && !flush.precedes(replacing) }
	if replacing == nil || l.evicts || slices.ContainsFunc(flushes, mayDelete) {
		values = append(values, "")
	}
	return values
}

// precedes reports whether a write cannot take effect after another one has begun.
func (w *write) precedes(later *write) bool {
	return (w.outcome == OK || (w.outcome == Unknown && w.fenced)) && w.ended.Before(later.sent)
}

// wrong describes a value that a key cannot have had within a span, or returns "".
func (l *ledger) wrong(key, value string, s span) string {
	possible := l.possible(key, s)
	if slices.Contains(possible, value) {
		return ""
	}
	for i := range possible {
		possible[i] = short(possible[i])
	}
	return fmt.Sprintf("%s is %q, and can only be one of %q", key, short(value), possible)
}

// noteEviction notes that the writer of a key has found no value. What it had written must not return.
func (l *ledger) noteEviction(key string) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if writes := l.writes[key]; len(writes) > 0 {
		l.writes[key] = append(writes, &write{sent: writes[len(writes)-1].sent, ended: time.Now(), outcome: OK})
	}
}

// count returns how many writes of a key have taken effect within a span, at least and at most.
func (l *ledger) count(key string, s span) (least, most int) {
	l.mu.Lock()
	defer l.mu.Unlock()
	for _, w := range l.writes[key] {
		if w.isDoneBy(s.from) {
			least++
		}
		if w.mayBeDoneBy(s.to) {
			most++
		}
	}
	return least, most
}

// keys returns the keys that were written, and have a part in their names.
func (l *ledger) keys(part string) []string {
	l.mu.Lock()
	defer l.mu.Unlock()
	return slices.DeleteFunc(slices.Sorted(maps.Keys(l.writes)), func(key string) bool { return !strings.Contains(key, part) })
}

// promoted gives up the writes after the moment of a promotion. Those around it may have stayed.
// REQUIRES: no write is under way.
func (l *ledger) promoted(moment time.Time) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.promotions++
	s := l.around(moment)
	for _, writes := range l.writes {
		for _, w := range writes {
			if !w.mayBeDoneBy(s.to) {
				w.outcome = Failed
			} else if w.outcome == OK && !w.isDoneBy(s.from) {
				w.outcome, w.fenced = Unknown, true
			}
		}
	}
}

// era changes with each promotion. The ledger cannot judge a state of an earlier era.
func (l *ledger) era() int {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.promotions
}
