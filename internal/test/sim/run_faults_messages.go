package sim

import (
	"math/rand/v2"
	"slices"
	"strings"
	"sync"
	"time"

	"google.golang.org/grpc/codes"
	"google.golang.org/protobuf/proto"

	"github.com/kvasirdb/kvasir/internal/core/record"
	"github.com/kvasirdb/kvasir/internal/node/peers"
	"github.com/kvasirdb/kvasir/internal/transport/kverror"
	replicav1 "github.com/kvasirdb/kvasir/proto/kvasir/replica/v1"
)

// A cut loses all messages of a link, and nodes soon avoid it. So a prepare that arrives is nearly always followed by an accept that
// does. The faults in this file hit single kinds of calls between nodes that seem healthy.

type messageKind string

const (
	prepares    messageKind = "prepares"
	accepts     messageKind = "accepts and flushes"
	proposals   messageKind = "forwarded changes"
	plainReads  messageKind = "reads"
	plainWrites messageKind = "writes"
	hintedCalls messageKind = "hints"
	repairCalls messageKind = "repairs"
	logReads    messageKind = "reads of logs"
	noteReads   messageKind = "reads of notes"
	collections messageKind = "steps of garbage collection"
	scans       messageKind = "scans and comparisons"
)

var messageKinds = []messageKind{prepares, accepts, proposals, plainReads, plainWrites, hintedCalls, repairCalls, logReads, noteReads, collections, scans}

// kindOf returns "" for a call that is never disturbed.
func kindOf(c *replicav1.Call) messageKind {
	switch apply := c.GetApply(); {
	case apply.GetSource() == replicav1.Source_SOURCE_HINT:
		return hintedCalls
	case apply.GetSource() == replicav1.Source_SOURCE_REPAIR:
		return repairCalls
	case len(apply.GetEntries()) > 0:
		if rec, _ := record.Decode(apply.GetEntries()[0].GetRecord()); rec.Ledger != nil {
			return accepts
		}
		return plainWrites
	case c.GetRead().GetBallotTime() != 0:
		return prepares
	case c.GetRead() != nil:
		return plainReads
	case c.GetPropose() != nil:
		return proposals
	case len(c.GetChanges().GetVnodes()) > 0 || c.GetChanges().GetClose() != 0:
		return logReads
	case c.GetChanges() != nil:
		return noteReads
	case c.GetCollect() != nil:
		return collections
	case c.GetScan() != nil || c.GetDigest() != nil || c.GetList() != nil:
		return scans
	}
	return ""
}

// mishap is what happens to a call.
type mishap string

const (
	lostCall    mishap = "lost"
	lostReply   mishap = "unanswered"
	delayedCall mishap = "delayed"
	// overtakenCall fails for its sender, and arrives later.
	overtakenCall mishap = "overtaken"
)

// messageFault hits a share of the calls of one kind.
type messageFault struct {
	kind    messageKind
	mishap  mishap
	percent int
	// to is the only incarnation whose calls are hit, spared one whose calls are not. Each may be 0.
	to, spared uint64
	// keys, unless it is empty, is a part of the keys whose writes are hit.
	keys string
	// delay is the greatest one.
	delay time.Duration
}

func (f *messageFault) hitsKeysOf(call *replicav1.Call) bool {
	return f.keys == "" || slices.ContainsFunc(call.GetApply().GetEntries(), func(e *replicav1.Entry) bool { return strings.Contains(string(e.GetKey()), f.keys) })
}

// messages has the faults that are in force.
type messages struct {
	mu     sync.Mutex
	rng    *rand.Rand
	faults []*messageFault
}

func (m *messages) add(fault messageFault) (remove func()) {
	m.mu.Lock()
	defer m.mu.Unlock()
	m.faults = append(m.faults, &fault)
	return func() {
		m.mu.Lock()
		defer m.mu.Unlock()
		m.faults = slices.DeleteFunc(m.faults, func(f *messageFault) bool { return f == &fault })
	}
}

func (m *messages) draw(to uint64, call *replicav1.Call) (_ mishap, delay time.Duration) {
	m.mu.Lock()
	defer m.mu.Unlock()
	for _, f := range m.faults {
		if f.kind == kindOf(call) && (f.to == 0 || f.to == to) && f.spared != to && f.hitsKeysOf(call) && m.rng.IntN(100) < f.percent {
			return f.mishap, time.Millisecond + time.Duration(m.rng.Float64()*float64(f.delay))
		}
	}
	return "", 0
}

// intercept is node.Seams.Intercept.
func (m *messages) intercept(send peers.Send) peers.Send {
	return func(to uint64, call *replicav1.Call, deadline time.Time, done func(*replicav1.Reply, error)) error {
		fail := func() { done(nil, kverror.Errorf(codes.Unavailable, kverror.ReasonLinkBroken, "the connection broke")) }
		switch mishap, delay := m.draw(to, call); mishap {
		case lostCall:
			time.AfterFunc(min(delay, time.Until(deadline)), fail)
		case lostReply:
			return send(to, call, deadline, func(*replicav1.Reply, error) { fail() })
		case delayedCall:
			call = proto.CloneOf(call)
			time.AfterFunc(min(delay, time.Until(deadline)), func() {
				if send(to, call, deadline, done) != nil {
					fail()
				}
			})
		case overtakenCall:
			call = proto.CloneOf(call)
			time.AfterFunc(time.Millisecond, fail)
			time.AfterFunc(delay, func() { _ = send(to, call, deadline.Add(delay), func(*replicav1.Reply, error) {}) })
		default:
			return send(to, call, deadline, done)
		}
		return nil
	}
}

// anyMember returns the incarnation of a node that has slots.
func (f *faults) anyMember(rng *rand.Rand) uint64 {
	members := f.r.topologies.latest().Members()
	return members[rng.IntN(len(members))].Incarnation
}

func oneOf[T any](rng *rand.Rand, choices ...T) T { return choices[rng.IntN(len(choices))] }

func (f *faults) disturbMessages(rng *rand.Rand) {
	fault := messageFault{
		kind: oneOf(rng, messageKinds...), mishap: oneOf(rng, lostCall, lostReply, delayedCall, overtakenCall), percent: oneOf(rng, 5, 20, 50, 100),
		to: oneOf(rng, 0, f.anyMember(rng)), delay: oneOf(rng, 5*time.Millisecond, 200*time.Millisecond, 2*time.Second, 8*time.Second),
	}
	f.note("messages "+string(fault.mishap), "%d%% of the %s to #%d, by up to %s", fault.percent, fault.kind, fault.to, fault.delay)
	defer f.messages.add(fault)()
	pause(rng, 15)
}

// lateSteps makes the steps of transactions across shards arrive twice or late. Their programs are passed on in the same way, so a
// second node may coordinate while the first one still does.
func (f *faults) lateSteps(rng *rand.Rand) {
	if !f.r.cfg.Has(Shards) {
		return
	}
	fault := messageFault{
		kind: proposals, mishap: oneOf(rng, lostReply, delayedCall, overtakenCall, overtakenCall), percent: oneOf(rng, 10, 30),
		delay: oneOf(rng, 10*time.Millisecond, 100*time.Millisecond, 2*time.Second),
	}
	f.note("steps "+string(fault.mishap), "%d%%, by up to %s", fault.percent, fault.delay)
	defer f.messages.add(fault)()
	pause(rng, 10)
}

// undecidedRounds leaves Paxos rounds on minorities, and their hints waiting, while watches lack the log of one node.
func (f *faults) undecidedRounds(rng *rand.Rand) {
	hidden, percent := f.anyMember(rng), oneOf(rng, 50, 80, 100)
	f.note("undecided rounds", "%d%% of the accepts are lost, and the log of #%d is hidden", percent, hidden)
	defer f.messages.add(messageFault{kind: logReads, mishap: lostCall, percent: 100, to: hidden})()
	sendHints := f.messages.add(messageFault{kind: hintedCalls, mishap: lostCall, percent: 100})
	sendAccepts := f.messages.add(messageFault{kind: accepts, mishap: lostCall, percent: percent, spared: hidden, delay: 100 * time.Millisecond})
	pause(rng, 8)
	sendAccepts()
	sendHints()
	time.Sleep(7 * time.Second) // until the watermark has passed them
}
