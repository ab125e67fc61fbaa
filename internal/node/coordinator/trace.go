package coordinator

import (
	"context"
	"fmt"
	"math/rand/v2"
	"strings"
	"sync"
	"time"

	"github.com/kvasirdb/kvasir/internal/core/caspaxos"
	"github.com/kvasirdb/kvasir/internal/core/record"
	"github.com/kvasirdb/kvasir/internal/transport/access"
	"github.com/kvasirdb/kvasir/internal/transport/kverror"
	kvv1 "github.com/kvasirdb/kvasir/proto/kvasir/kv/v1"
)

// maxTraces is how many timelines are kept. maxTraceWait bounds how long a request for one waits for late
// replicas, maxTraceEvents the length of one.
const (
	maxTraces      = 256
	maxTraceWait   = 5 * time.Second
	maxTraceEvents = 1000
)

// trace is the timeline of one request. A nil trace ignores all events.
type trace struct {
	id uint64
	// user is who made the request.
	user  string
	start time.Time
	done  chan struct{} // closed when no more events follow
	// parent is set in the part of a timeline that is about one key. It has all events then.
	parent *trace
	key    string
	mu     struct {
		sync.Mutex
		events   []*kvv1.TraceEvent
		finished bool
	}
}

// traces keeps the newest timelines.
type traces struct {
	mu    sync.Mutex
	byID  map[uint64]*trace
	order []uint64
}

// begin returns a new trace, or nil if none is wanted.
func (t *traces) begin(ctx context.Context, wanted bool) *trace {
	if !wanted {
		return nil
	}
	tr := &trace{id: rand.Uint64() | 1, user: access.From(ctx).User, start: time.Now(), done: make(chan struct{})}
	t.mu.Lock()
	defer t.mu.Unlock()
	t.byID[tr.id] = tr
	if t.order = append(t.order, tr.id); len(t.order) > maxTraces {
		delete(t.byID, t.order[0])
		t.order = t.order[1:]
	}
	return tr
}

func (t *traces) get(id uint64) *trace {
	t.mu.Lock()
	defer t.mu.Unlock()
	return t.byID[id]
}

// about returns the part of a timeline that is about one of its keys.
func (tr *trace) about(key []byte) *trace {
	if tr == nil {
		return nil
	}
	return &trace{parent: tr, key: shown(key)}
}

// step notes what came of a step of a transaction.
func (tr *trace) step(s caspaxos.Step, o caspaxos.Outcome) {
	switch {
	case tr == nil || s == caspaxos.NoStep:
	case o.Verdict == caspaxos.Locked:
		tr.add(kvv1.TraceEvent_KIND_LOCKED, "", "at version %s", o.Version)
	case o.Verdict == caspaxos.Applied:
		tr.add(kvv1.TraceEvent_KIND_CARRIED_OUT, "", "with version %s", o.Version)
	default:
		tr.add(kvv1.TraceEvent_KIND_REFUSED, "", "")
	}
}

// waits notes that a write has met a lock.
func (tr *trace) waits(l *record.Lock) {
	if tr != nil {
		tr.add(kvv1.TraceEvent_KIND_WAITING, "", "a transaction has locked the key at version %s", l.Version)
	}
}

func (tr *trace) identifier() uint64 {
	if tr == nil {
		return 0
	}
	return tr.id
}

// failed notes why the request failed, and returns the error with the number of the trace.
func (tr *trace) failed(err error) error {
	if tr == nil {
		return err
	}
	e := *kverror.AsError(err)
	tr.add(kvv1.TraceEvent_KIND_ANSWERED, "", "error: %s", e.Message)
	e.TraceID = tr.id
	return &e
}

// add adds an event. Callers check whether the trace is nil first if the text takes work.
func (tr *trace) add(kind kvv1.TraceEvent_Kind, node, format string, args ...any) {
	if tr == nil {
		return
	}
	detail, most := fmt.Sprintf(format, args...), maxTraceEvents
	if tr.parent != nil { // it leaves room for the answer
		tr, detail, most = tr.parent, strings.TrimSuffix("key "+tr.key+": "+detail, ": "), most-8
	}
	at := time.Since(tr.start)
	tr.mu.Lock()
	defer tr.mu.Unlock()
	if len(tr.mu.events) < most {
		tr.mu.events = append(tr.mu.events, &kvv1.TraceEvent{AtUs: uint64(at.Microseconds()), Kind: kind, Node: node, Detail: detail})
	}
}

// finish marks the timeline as complete: every replica has replied or timed out.
func (tr *trace) finish() {
	if tr == nil || tr.parent != nil {
		return
	}
	tr.mu.Lock()
	defer tr.mu.Unlock()
	if !tr.mu.finished {
		tr.mu.finished = true
		close(tr.done)
	}
}

func (tr *trace) snapshot() (events []*kvv1.TraceEvent, complete bool) {
	tr.mu.Lock()
	defer tr.mu.Unlock()
	return append([]*kvv1.TraceEvent(nil), tr.mu.events...), tr.mu.finished
}
