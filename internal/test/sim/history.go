package sim

import (
	"cmp"
	"fmt"
	"io"
	"sort"
	"strings"
	"sync"
	"time"

	"github.com/anishathalye/porcupine"

	"github.com/kvasirdb/kvasir/client"
	"github.com/kvasirdb/kvasir/internal/test/harness/queuemodel"
	"github.com/kvasirdb/kvasir/internal/test/invariant"
)

// Kind is the kind of an operation.
type Kind string

// Batches are recorded as puts and deletes.
const (
	OpPut    Kind = "put"
	OpDelete Kind = "delete"
	// OpExpire changes when a value expires.
	OpExpire Kind = "expire"
	OpGet    Kind = "get"
	// OpCopy reads the copy of one replica.
	OpCopy Kind = "copy"
	OpScan Kind = "scan"
	// OpReport reads a namespace on the reporting nodes.
	OpReport Kind = "report"
)

// Outcome is the result of an operation, as its client knows it.
type Outcome string

// Failed operations had no effect. Unknown ones may have had one, or may still get one.
const (
	Pending  Outcome = "pending"
	OK       Outcome = "ok"
	NotFound Outcome = "not found"
	Failed   Outcome = "failed"
	Unknown  Outcome = "unknown"
)

// Place is a key of a namespace.
type Place struct{ Namespace, Key string }

func (p Place) String() string { return p.Namespace + "/" + p.Key }

// Op is an operation on one key, as its client saw it. A scan has its prefix as key.
type Op struct {
	ID     int
	Client string
	Kind   Kind
	Place
	// Value is that of a put. No other put has the same.
	Value string
	// TTL is the time to live after a put or a change of the expiry. 0 means for ever.
	TTL time.Duration
	// Quorum and Note are for people.
	Quorum, Note string
	// Retried is set if the client may have sent the write more than once.
	Retried bool
	// Unmended is set for a read without read repair.
	Unmended bool
	// Reads is the strength of the namespace's default reads, for a change of an expiry that finds no value.
	Reads client.Strength
	// Replica is the incarnation whose copy is read. Least is the oldest version that a get may return.
	Replica uint64
	Least   client.Version

	Invoked, Returned time.Time
	Outcome           Outcome
	Error             string
	Receipt           client.Receipt
	Found             string
	ExpiresAt         time.Time

	// seen is the version of the write, once it is known. overtaken is an earlier one, if the coordinator had to write
	// again with a later version.
	seen, overtaken client.Version
	// floors are what the checker knew of the key when the operation began.
	floors   floors
	refusing refusing
	scan     map[Place]floors
	// revoked is set if the user had lost the right to the operation before it began.
	revoked *revocation
}

// Violation is a broken invariant. Without a name, it is another broken rule.
type Violation struct {
	Invariant invariant.Name
	At        time.Duration
	What      string
}

func (v Violation) String() string {
	return fmt.Sprintf("%s at %s: %s", cmp.Or(string(v.Invariant), "another rule"), v.At.Round(time.Millisecond), v.What)
}

// History is everything that clients did and that happened to the cluster. It is safe for concurrent use.
type History struct {
	queues queuemodel.History
	began  time.Time
	// ended is the time of what Judge finds, which runs outside the bubble. It is zero during the run.
	ended time.Time
	// linear has the operations in the conditional namespace, by key.
	linear map[string][]porcupine.Operation
	// groups has the transactions there, by their group of keys.
	groups map[string][]porcupine.Operation
	// wallets has the transactions with scans and conditions on values, by their wallet.
	wallets map[string][]porcupine.Operation
	// tables has the writes and lookups of typed tables, by their table.
	tables map[string][]porcupine.Operation
	// reported has the values that reports have returned from there, by key.
	reported map[string][]string
	// violated is closed at the first violation during the run.
	violated chan struct{}
	mu       struct {
		sync.Mutex
		ops        []*Op
		events     []event
		violations []Violation
	}
}

type event struct {
	at   time.Time
	what string
}

// NewHistory returns an empty history.
func NewHistory() *History { return &History{violated: make(chan struct{}), began: time.Now()} }

// Note records something that happened to the cluster.
func (h *History) Note(format string, args ...any) {
	h.mu.Lock()
	defer h.mu.Unlock()
	h.mu.events = append(h.mu.events, event{time.Now(), fmt.Sprintf(format, args...)})
}

func (h *History) add(op *Op) {
	h.mu.Lock()
	defer h.mu.Unlock()
	op.ID = len(h.mu.ops) + 1
	h.mu.ops = append(h.mu.ops, op)
}

// violate records a broken invariant. Without a name, it is another broken rule.
func (h *History) violate(broken invariant.Name, format string, args ...any) {
	h.mu.Lock()
	defer h.mu.Unlock()
	now := cmp.Or(h.ended, time.Now())
	v := Violation{broken, now.Sub(h.began), fmt.Sprintf(format, args...)}
	if h.mu.violations = append(h.mu.violations, v); len(h.mu.violations) == 1 && h.ended.IsZero() {
		close(h.violated)
	}
	h.mu.events = append(h.mu.events, event{now, "VIOLATION of " + v.String()})
}

// Violations returns the broken invariants so far.
func (h *History) Violations() []Violation {
	h.mu.Lock()
	defer h.mu.Unlock()
	return append([]Violation(nil), h.mu.violations...)
}

// Outcomes counts the operations under load by kind and outcome, and those that succeeded.
func (h *History) Outcomes() (counts map[string]int, completed int) {
	h.mu.Lock()
	defer h.mu.Unlock()
	counts = map[string]int{}
	for _, op := range h.mu.ops {
		if op.Client == finalClient {
			continue
		}
		counts[string(op.Kind)+" "+string(op.Outcome)]++
		if op.Outcome == OK || op.Outcome == NotFound {
			completed++
		}
	}
	return counts, completed
}

// didNothing reports whether a write certainly has no effect.
func (op *Op) didNothing() bool {
	return op.Outcome == Failed || op.Outcome == NotFound && !op.Retried
}

// knownAs notes a version with which a write was seen or acknowledged. It returns false if the write cannot have that
// version.
func (op *Op) knownAs(v client.Version) bool {
	switch {
	case op.Retried, v == op.seen, v == op.overtaken:
		return true
	case op.seen.IsZero():
		op.seen = v
		return true
	case !op.overtaken.IsZero():
		return false
	case v.Compare(op.seen) > 0:
		op.seen, op.overtaken = v, op.seen
	default:
		op.overtaken = v
	}
	return true
}

func (op *Op) String() string { return op.describe(time.Time{}) }

// describe returns an operation on one line. Times are since began, unless that is zero.
func (op *Op) describe(began time.Time) string {
	var b strings.Builder
	fmt.Fprintf(&b, "#%d %s %s %s", op.ID, op.Client, op.Kind, op.Place)
	if op.Value != "" {
		fmt.Fprintf(&b, " = %s", short(op.Value))
	}
	if op.TTL > 0 || op.Kind == OpExpire {
		fmt.Fprintf(&b, " ttl %s", op.TTL)
	}
	if op.Quorum != "" {
		fmt.Fprintf(&b, " %s", op.Quorum)
	}
	if op.Replica != 0 {
		fmt.Fprintf(&b, " of #%d", op.Replica)
	}
	if !op.Least.IsZero() {
		fmt.Fprintf(&b, " at least %s", op.Least)
	}
	if op.Note != "" {
		fmt.Fprintf(&b, " (%s)", op.Note)
	}
	fmt.Fprintf(&b, " -> %s", op.Outcome)
	if op.Found != "" {
		fmt.Fprintf(&b, " %s", short(op.Found))
	}
	if r := op.Receipt; r.N > 0 || !r.Version.IsZero() {
		fmt.Fprintf(&b, " version %s, %d of %d (needed %d), %s, epoch %d by %s", r.Version, r.Acknowledged, r.N, r.Needed, r.Strength, r.Epoch, r.Coordinator)
	}
	if op.Error != "" {
		fmt.Fprintf(&b, " [%s]", op.Error)
	}
	if !began.IsZero() {
		took := "..."
		if !op.Returned.IsZero() {
			took = op.Returned.Sub(op.Invoked).String()
		}
		return fmt.Sprintf("%12s %-10s %s", op.Invoked.Sub(began).Round(100*time.Microsecond), took, b.String())
	}
	return b.String()
}

func short(value string) string {
	if i := strings.IndexByte(value, ' '); i >= 0 {
		return value[:i]
	}
	return value
}

// Write writes the history for people, ordered by time.
func (h *History) Write(w io.Writer) error {
	h.mu.Lock()
	defer h.mu.Unlock()
	type line struct {
		at   time.Time
		text string
	}
	var lines []line
	for _, op := range h.mu.ops {
		lines = append(lines, line{op.Invoked, op.describe(h.began)})
	}
	for _, e := range h.mu.events {
		lines = append(lines, line{e.at, fmt.Sprintf("%12s *** %s", e.at.Sub(h.began).Round(100*time.Microsecond), e.what)})
	}
	sort.SliceStable(lines, func(i, j int) bool { return lines[i].at.Before(lines[j].at) })
	for _, l := range lines {
		if _, err := fmt.Fprintln(w, l.text); err != nil {
			return err
		}
	}
	return nil
}
