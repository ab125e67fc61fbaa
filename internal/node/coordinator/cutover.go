package coordinator

import (
	"cmp"
	"context"
	"sync"
	"sync/atomic"
	"time"

	"google.golang.org/grpc/codes"

	"github.com/kvasirdb/kvasir/internal/core/caspaxos"
	"github.com/kvasirdb/kvasir/internal/core/hlc"
	"github.com/kvasirdb/kvasir/internal/core/mutant"
	"github.com/kvasirdb/kvasir/internal/core/quorum"
	"github.com/kvasirdb/kvasir/internal/core/record"
	"github.com/kvasirdb/kvasir/internal/core/topology"
	"github.com/kvasirdb/kvasir/internal/transport/kverror"
	"github.com/kvasirdb/kvasir/internal/transport/slowlog"
	replicav1 "github.com/kvasirdb/kvasir/proto/kvasir/replica/v1"
)

// This file has what conversions and standbys need of a coordinator: it holds requests, and writes for a copier. The numbers of rules are
// those of internal/control/cutover/DESIGN.md.

// gate counts the requests that are served, by the name of their namespace.
type gate struct {
	named sync.Map
	// unknown counts those whose namespace the node did not know when they began, and waiting those that are held.
	unknown, waiting atomic.Int64
}

func (g *gate) counterOf(name string) *atomic.Int64 {
	n, ok := g.named.Load(name)
	if !ok {
		n, _ = g.named.LoadOrStore(name, new(atomic.Int64))
	}
	return n.(*atomic.Int64)
}

// maxHeld bounds the requests that wait in a hold.
const maxHeld = maxRequests

// passGate returns the namespace of a name once that is not held (rule 1), or nil if the node knows none. The request then counts as
// served until leaveGate is called, also after an error.
func (a *admission) passGate(name string) (*topology.Namespace, error) {
	r, c := a.run, a.run.c
	t, ns, _ := c.namespace(name) // the request finds out why there is none
	for {
		if a.served = &c.gate.unknown; ns != nil {
			a.served = c.gate.counterOf(ns.Name)
		}
		// It counts before it looks again. So either it sees a hold, or Quiet sees it.
		a.served.Add(1)
		if c.cfg.Fence.Topology() != t {
			t, ns, _ = c.namespace(name)
		}
		if ns == nil {
			return nil, nil
		}
		if ns.Cutover != topology.Held || a.op != opPut && mutant.On("reads-not-held") {
			return ns, a.passFloor(ns)
		}
		if a.leaveGate(); a.keys > 0 { // so that the wait is accounted for
			a.namespace, a.account = ns, c.cfg.Usage.Of(ns.ID)
		}
		if err := c.awaitRelease(r, ns); err != nil {
			return nil, err
		}
	}
}

func (a *admission) leaveGate() {
	if a.served != nil {
		a.served.Add(-1)
		a.served = nil
	}
}

// awaitRelease returns when a namespace is no longer held.
func (c *Coordinator) awaitRelease(r *run, ns *topology.Namespace) (err error) {
	defer c.gate.waiting.Add(-1)
	if c.gate.waiting.Add(1) > maxHeld {
		return errHeld(ns.Name)
	}
	r.spend(slowlog.Cutover, func() {
		for {
			stop := c.cfg.Fence.OnAdvance(r.wakeFromPool)
			now := c.cfg.Fence.Topology().NamespaceByID(ns.ID)
			held := now != nil && now.Cutover == topology.Held
			if held {
				r.wait(earlier(r.deadline.Add(-answerTime), time.Now().Add(time.Second)))
			}
			if stop(); !held {
				return
			}
			if err = c.cfg.Refuse(); err != nil || r.ctx.Err() != nil || time.Until(r.deadline) <= answerTime {
				err = cmp.Or(err, errHeld(ns.Name))
				return
			}
		}
	})
	return err
}

// wakeFromPool is wake for a goroutine that has many runs to wake, and must not continue them itself.
func (r *run) wakeFromPool() { r.c.cfg.Pool.Go(r.wake) }

func errHeld(namespace string) error {
	return kverror.Errorf(codes.Unavailable, kverror.ReasonNotReady,
		"namespace %s is being converted or switched, and its requests wait for the orchestrators: nothing was done; if this lasts, see kvctl health", namespace).RetryIn(100 * time.Millisecond)
}

// passFloor moves the clock past all that the predecessor of a namespace has served (rule 6).
func (a *admission) passFloor(ns *topology.Namespace) error {
	if clock := a.run.c.cfg.Clock; ns.Floor == 0 || clock.Passed(ns.Floor) {
		return nil
	} else if err := clock.CheckAhead(ns.Floor); err != nil {
		return err
	}
	return advanceClock(a.run, ns.Floor)
}

// Quiet reports whether the node serves no request that may be for the namespace of a name.
func (c *Coordinator) Quiet(name string) bool {
	return c.gate.counterOf(name).Load() == 0 && c.gate.unknown.Load() == 0 || mutant.On("hold-without-quiet")
}

// errConverted ends a plain write that has found its namespace conditional. It then begins again as a conditional one.
var errConverted = error(kverror.Errorf(codes.Unavailable, kverror.ReasonNotReady, "the namespace has become conditional"))

// errOtherTerm is the error of a copier that has been replaced.
var errOtherTerm = kverror.Errorf(codes.Aborted, kverror.ReasonNamespaceChanged, "another copier has been named, or the namespace takes no more copies")

// errFilledByJoins is the error of a read that would need a round (rule 16).
var errFilledByJoins = kverror.Errorf(codes.Unavailable, kverror.ReasonNotReady,
	"the namespace is being filled to replace another one, and its replicas differ on this key: read that one, or see kvctl operation ls")

// CopiedRecord is a record as another namespace has it. Its expiry is by the clocks of clients.
type CopiedRecord struct {
	Key []byte
	record.Record
}

// Copy stores records with their versions, unless the namespace has later ones, or another term by now (rule 8). Each key may occur once.
// Those of a partition take effect together. fresh says that no client has read the namespace yet. Rows are then stored without rounds,
// and may lose against older versions that rounds have written. A target that is filled by joins never has rounds (rule 16).
func (c *Coordinator) Copy(ctx context.Context, namespace uint32, term uint64, records []CopiedRecord, fresh bool) error {
	r, latest := c.ownGoroutine(ctx), hlc.Timestamp(0)
	for i := range records {
		latest = max(latest, records[i].Version.Latest())
	}
	if err := cmp.Or(c.cfg.Refuse(), c.cfg.Clock.CheckAhead(latest)); err != nil {
		return err
	}
	if err := advanceClock(r, latest); err != nil {
		return err
	}
	return retryOnStaleEpoch(r, func() error {
		t := c.cfg.Fence.Topology()
		ns := t.NamespaceByID(namespace)
		switch {
		case !takesCopies(ns, term):
			return errOtherTerm
		case ns.Conditional && !(fresh && ns.HasHeads()) && !t.FilledByJoins(ns):
			return c.copyInRounds(r, ns, records)
		}
		entries := map[uint32][]*replicav1.Entry{}
		for _, rec := range records {
			if rec.ExpiresAt = c.cfg.Clock.FromClients(rec.ExpiresAt); ns.Conditional {
				rec.Ledger = &record.Ledger{Written: record.Version{Time: rec.Version.Time, Incarnation: rec.Version.Incarnation}} // see restored
				if ns.HasHeads() || mutant.On("join-skips-expiries") {
					rec.Version = rec.Ledger.Written
				}
			}
			v := t.VnodeOf(ns, rec.Key)
			entries[v] = append(entries[v], &replicav1.Entry{Key: rec.Key, Record: record.Encode(rec.Record)})
		}
		_, err := c.storeAsRepairs(ctx, writeJob{topology: t, namespace: ns, goals: copyGoals(ns)}, entries)
		return err
	})
}

// copyGoals has records stored on a majority, and where every default read finds them.
func copyGoals(ns *topology.Namespace) quorum.Goals {
	goals := ns.Writes(quorum.Majority)
	goals[0].Need = max(goals[0].Need, ns.N-ns.Need(ns.R)+1)
	return goals
}

func takesCopies(ns *topology.Namespace, term uint64) bool {
	return ns != nil && (ns.CopierTerm == term || mutant.On("copier-without-term"))
}

// copyInRounds has this node run the rounds. A change that was passed to another one could be applied there after later ones.
func (c *Coordinator) copyInRounds(r *run, ns *topology.Namespace, records []CopiedRecord) error {
	var registers [][]byte
	changes := map[string]*keyChange{}
	for _, rec := range records {
		register := ns.RegisterOf(rec.Key)
		change := changes[string(register)]
		if change == nil {
			// A scan that continues from the predecessor flushes no heads.
			change = &keyChange{named: true, term: ns.CopierTerm, flush: ns.HasHeads(), Change: caspaxos.Change{Verb: caspaxos.Copy}}
			changes[string(register)], registers = change, append(registers, register)
		}
		part := caspaxos.Change{Key: rec.Key, Verb: caspaxos.Delete, Version: record.Version{Time: rec.Version.Time, Incarnation: rec.Version.Incarnation}}
		if rec.Kind == record.Value {
			part.Verb, part.Value, part.ExpiresAt = caspaxos.Put, rec.Payload, c.cfg.Clock.FromClients(rec.ExpiresAt)
		}
		change.Parts, change.Version.Time = append(change.Parts, part), max(change.Version.Time, part.Version.Time)
	}
	for _, v := range c.changeAll(r, ns, registers, func(i int) *keyChange { return changes[string(registers[i])] }) {
		if v.Err == nil && v.Verdict != caspaxos.Applied {
			return kverror.Errorf(codes.Unavailable, kverror.ReasonNotReady, "a round has not taken the copied records: verdict %d", v.Verdict)
		} else if v.Err != nil {
			return v.Err
		}
	}
	return nil
}
