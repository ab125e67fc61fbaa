package coordinator

import (
	"cmp"
	"slices"

	"google.golang.org/grpc/codes"

	"github.com/kvasirdb/kvasir/internal/core/caspaxos"
	"github.com/kvasirdb/kvasir/internal/core/hlc"
	"github.com/kvasirdb/kvasir/internal/core/mutant"
	"github.com/kvasirdb/kvasir/internal/core/quorum"
	"github.com/kvasirdb/kvasir/internal/core/record"
	"github.com/kvasirdb/kvasir/internal/core/topology"
	"github.com/kvasirdb/kvasir/internal/transport/kverror"
	"github.com/kvasirdb/kvasir/internal/transport/rpc"
	kvv1 "github.com/kvasirdb/kvasir/proto/kvasir/kv/v1"
)

// readJob says what to read and how.
type readJob struct {
	namespace string
	key       []byte
	// quorum is unset for the namespace's.
	quorum   quorum.Spec
	fallback kvv1.Fallback
	repair   topology.ReadRepair
	// least is the version that the answer must not be older than.
	least record.Version
	trace *trace
}

// keyRead reads a key from some of its slots, by one topology.
type keyRead struct {
	replicaQuery
	job readJob
	// goal is the read's quorum by this topology. fellBack says that it is all live slots instead.
	goal     quorum.Goal
	fellBack bool
	// readAt is this node's clock before any slot was asked.
	readAt hlc.Timestamp
	// fullAsked is set once a slot has been asked for the whole record. The others send headers.
	fullAsked bool
	// found has the replies. foundSpace saves its allocation.
	found      []*reply
	foundSpace [topology.DefaultN]*reply
	// failed counts the slots that have failed. stale has the newest epoch by which one refused.
	failed int
	stale  *staleError
	// winner is the greatest record found. Its kind is 0 if none was.
	winner   record.Record
	raw      []byte // winner's encoding; nil until its payload is here
	repaired int
	// background is set if something that finishes the trace still runs after the answer.
	background bool
}

// read runs a quorum read.
func (c *Coordinator) read(r *run, job readJob) (k *keyRead, err error) {
	err = retryOnStaleEpoch(r, func() error {
		if k, err = c.newRead(r, job); err != nil {
			return err
		}
		return k.conclude()
	})
	if err == nil {
		err = c.observeTimestamp(r, k.winner.Version.Latest())
	}
	return k, err
}

// readOnce returns what the slots that are asked first hold, if they agree on it, and if neither its expiry nor its value is in
// question; else nil.
func (c *Coordinator) readOnce(r *run, job readJob) (*keyRead, error) {
	k, err := c.newRead(r, job)
	if err != nil {
		return nil, err
	}
	defer k.payloads.Done()
	if k.collect() != nil {
		return nil, k.payloads.Err() // without room for the value, the caller must not read it again
	}
	k.decide()
	if k.winner.Kind == record.Value && k.raw == nil || k.winner.ExpiresAt != 0 || k.winner.Locked() || k.winner.Written().Compare(job.least) < 0 || !k.agreed() ||
		k.namespace.IsRow(job.key) { // after a swap of namespaces
		return nil, nil
	}
	return k, nil
}

// newRead prepares a read by the present topology.
func (c *Coordinator) newRead(r *run, job readJob) (*keyRead, error) {
	t, ns, err := c.namespace(job.namespace)
	if err != nil {
		return nil, err
	}
	k := c.readOf(r, t, ns, job)
	k.slots, k.goal, k.readAt = t.Slots(k.vnode, ns.N), ns.Goal(job.quorum.Or(ns.R), c.regionIn(t, ns)), hlc.At(c.cfg.Clock.Now())
	order := c.readOrder(k.slots)
	want := k.chooseGoal(setOf(order))
	k.setCandidates(want.Prefer(order), 1)
	k.found = k.foundSpace[:0]
	if live := setOf(k.order); !want.MetBy(live) {
		c.metrics.notEnough.Inc()
		return nil, shortOf(&want, live, k.slots, t, c.cfg.Peers.Alive)
	}
	k.gathering.Want, k.gathering.Late = want.Need, k.hedgeDelay(want.Need)
	c.latency.earn()
	return k, nil
}

// readOf returns a read that has no slots yet.
func (c *Coordinator) readOf(r *run, t *topology.Topology, ns *topology.Namespace, job readJob) *keyRead {
	k := &keyRead{job: job, replicaQuery: replicaQuery{c: c, run: r, topology: t, namespace: ns, vnode: t.VnodeOf(ns, job.key), key: job.key, trace: job.trace}}
	k.payloads = &rpc.ReadAhead{}
	return k
}

// again returns a read of the same record from other slots.
func (k *keyRead) again(r *run, order []int) *keyRead {
	next := k.c.readOf(r, k.topology, k.namespace, k.job)
	next.slots, next.goal, next.readAt = k.slots, k.goal, k.readAt
	next.setCandidates(order, 1)
	return next
}

// conclude waits for the replies, and repairs what it finds stale.
func (k *keyRead) conclude() error {
	defer k.payloads.Done()
	if err := k.collect(); err != nil {
		return err
	}
	if mutant.On("least-version-ignored") {
		k.job.least = record.Version{}
	}
	if k.decide(); k.winner.Written().Compare(k.job.least) < 0 {
		// The client knows of a newer record: ask all replicas.
		k.collectAll()
		if k.decide(); k.winner.Written().Compare(k.job.least) < 0 {
			err := kverror.Errorf(codes.Unavailable, kverror.ReasonReadFailed, "no replica that answered has version %s or a newer one", k.job.least)
			if k.stale != nil {
				return &staleError{err, k.stale.epoch, k.stale.node}
			}
			return err
		}
	}
	if err := k.fetch(); err != nil {
		return err
	}
	if !k.agreed() {
		if err := (readRepair{k}).repair(); err != nil {
			return err
		}
	}
	if rest := k.order[k.asked:]; len(rest) > 0 && k.job.repair != topology.RepairOff && k.c.chance(k.namespace.RepairChance) {
		readRepair{k}.compareRest(rest)
	}
	return nil
}

// collect returns when as many slots have replied as are wanted.
func (k *keyRead) collect() error {
	enough, err := k.run.gather(&k.gathering, k.began, k.askNext, func() (int, int, error) {
		k.take()
		switch {
		case k.payloads.Err() != nil:
			return 0, 0, k.payloads.Err() // there is no room for another replica's value either
		case k.stale != nil:
			return 0, 0, &staleError{k.tooFew(k.lastErr), k.stale.epoch, k.stale.node}
		}
		surplus := k.surplus()
		return len(k.found) - surplus, k.failed + surplus, nil
	})
	if enough || k.payloads.Err() != nil || k.stale != nil {
		return err
	}
	return k.tooFew(cmp.Or(err, k.lastErr))
}

// surplus counts the replies from regions that had given enough. They help as little as failures.
func (k *keyRead) surplus() (n int) {
	if !k.goal.Placed() {
		return 0
	}
	for _, p := range k.slotsToAsk().Parts {
		n += max(0, (k.replied()&p.Slots).Len()-int(p.Need))
	}
	return n
}

func (k *keyRead) replied() (slots quorum.Set) {
	for _, r := range k.found {
		slots |= 1 << r.slot
	}
	return slots
}

func (k *keyRead) tooFew(cause error) error {
	return readFailed(len(k.found), k.gathering.Want, len(k.slots), cause)
}

// collectAll asks all slots that have not been asked, and returns when every slot has replied or failed, or the time is over.
func (k *keyRead) collectAll() {
	k.gathering.All, k.gathering.Want, k.gathering.Slow = true, len(k.order), 0
	_, _ = k.run.gather(&k.gathering, k.began, k.askNext, func() (int, int, error) {
		k.take()
		return len(k.found), k.failed, nil
	})
}

// take notes the replies that have come.
func (k *keyRead) take() {
	for len(k.replies) > 0 {
		r := <-k.replies
		if r.err == nil {
			k.found = append(k.found, r)
			continue
		}
		k.failed++
		k.lastErr = r.err
		k.fullAsked = k.fullAsked && !r.Full
		if epoch := kverror.NewerEpoch(r.err); epoch > 0 && (k.stale == nil || epoch > k.stale.epoch) {
			k.stale = &staleError{r.err, epoch, r.node}
		}
	}
}

// askNext asks the next slot for its record, or only for the record's header.
func (k *keyRead) askNext(hedge bool) {
	if rest := k.order[k.asked:]; k.goal.Placed() && k.asked >= k.gathering.Want { // a spare of a region that lacks a reply
		want := k.slotsToAsk()
		i := max(0, slices.IndexFunc(rest, want.Short(k.replied()).Slots.Has))
		rest[0], rest[i] = rest[i], rest[0]
	}
	slot, now := k.next()
	node := k.slots[slot].Read
	if hedge {
		k.c.metrics.hedged.Inc()
		k.trace.add(kvv1.TraceEvent_KIND_HEDGE, k.name(node), "another replica is late")
	}
	full := hedge || !k.fullAsked // the late one may be the only one that was asked for the whole record
	k.fullAsked = k.fullAsked || full
	k.ask(reply{slot: slot, node: node, Reply: caspaxos.Reply{Full: full}}, now, k.replies)
}

// fetch gets the winner's payload where only its header is known.
func (k *keyRead) fetch() error {
	if k.winner.Kind == 0 || k.raw != nil {
		return nil
	}
	if k.winner.Kind == record.Tombstone {
		k.raw = record.Encode(k.winner)
		return nil
	}
	var lastErr error
	for i, has := range k.found {
		if !k.holdsWinner(has) {
			continue
		}
		r, err := k.askOne(has.slot, has.node)
		// The replica may have a newer record by now. Any that is not older will do.
		if err == nil && r.Record.Kind != 0 && record.CompareHeaders(r.Record, k.winner) >= 0 {
			k.found[i], k.winner, k.raw = r, r.Record, r.raw
			return nil
		}
		if lastErr = err; k.run.err() != nil {
			return k.run.err()
		}
	}
	return readFailed(0, 1, len(k.slots), lastErr)
}

// chooseGoal is slotsToAsk, but applies the fallback if the live slots are too few. The read then asks no other slots and needs the
// replies of all these, so a count is enough to say in which regions they must be.
func (k *keyRead) chooseGoal(live quorum.Set) quorum.Goal {
	want := k.slotsToAsk()
	if k.job.fallback == kvv1.Fallback_FALLBACK_UNSPECIFIED || k.namespace.Conditional || want.MetBy(live) {
		return want
	}
	if cover := k.namespace.Cover(); k.job.fallback != kvv1.Fallback_FALLBACK_REACHABLE && !cover.MetBy(live) {
		return cover.Missed(live)
	}
	k.goal, k.fellBack = quorum.Goal{N: k.namespace.N, Need: max(1, live.Len())}, true
	return k.goal
}

// slotsToAsk says which slots must reply. Where reads promise never to go back (R+W>N and R>1, with
// blocking repair), slotsToHold of them must be known to hold what is returned, even if the first R
// agree. With majorities that is no more.
func (k *keyRead) slotsToAsk() quorum.Goal {
	want := k.goal
	switch {
	case k.job.repair != topology.RepairBlocking || want.Need == 1 || mutant.On("repair-only-stale"):
	case want.Placed(): // as below, within each region
		return want.Resized(heldInRegion)
	case quorum.StrengthOf(k.namespace.N, k.namespace.LeastWrites(), want.Need) != quorum.Eventual:
		want.Need = max(want.Need, k.slotsToHold())
	}
	return want
}

// heldInRegion is how many slots of a region must hold what a read of some of them returns. That is a majority at least.
func heldInRegion(size, read int) int {
	if read == 1 {
		return read
	}
	return max(read, size-read+1)
}

// slotsToHold is how many slots must hold what a read returns, so that later reads do not go back:
// N−R+1, with the smallest R that those reads have, or will have.
func (k *keyRead) slotsToHold() int {
	if mutant.On("repair-only-stale") {
		return len(k.found)
	}
	return k.slotsToHoldOf(k.namespace.N)
}

// slotsToHoldOf is slotsToHold where n slots are read.
func (k *keyRead) slotsToHoldOf(n int) int {
	if k.fellBack {
		return (setOf(k.order) & quorum.First(n)).Len()
	}
	least := min(k.job.quorum.Or(k.namespace.R).Need(n), n)
	if k.namespace.Placed() { // later reads may ask any region
		return max(least, n-least+1)
	}
	for _, spec := range []quorum.Spec{k.namespace.R, k.namespace.AlsoR.Or(k.namespace.R)} {
		if usual := min(spec.Need(n), n); usual > 1 {
			least = min(least, usual)
		}
	}
	return n - least + 1
}

// decide finds the winner among the replies. No record is less than any record.
func (k *keyRead) decide() {
	k.winner, k.raw = record.Record{}, nil
	for _, a := range k.found {
		d := record.CompareHeaders(a.Record, k.winner)
		if d > 0 {
			k.winner, k.raw = a.Record, nil
		}
		if d >= 0 && a.Full {
			k.winner, k.raw = a.Record, a.raw
		}
	}
}

func (k *keyRead) holdsWinner(a *reply) bool {
	return record.CompareHeaders(a.Record, k.winner) == 0
}

// agreed reports whether all slots that replied hold the winner, with both nodes if they move.
func (k *keyRead) agreed() bool {
	return !slices.ContainsFunc(k.found, func(a *reply) bool { return !k.holdsWinner(a) || k.slots[a.slot].Write[1] != 0 })
}

// receipt says what the answer is based on.
func (k *keyRead) receipt(self uint64) *kvv1.Receipt {
	ns, region := k.namespace, k.c.regionIn(k.topology, k.namespace)
	strength, inRegion := ns.RateRead(k.goal, region)
	return &kvv1.Receipt{
		Epoch: k.topology.Epoch, N: uint32(ns.N), Needed: uint32(k.goal.Need), Acknowledged: uint32(len(k.found)),
		Strength: kvv1.Strength(strength), Regions: ns.Layout.Names(k.replied()), StrongIn: strongIn(region, strength, inRegion),
		Version: versionProto(k.winner.Written()), Vnode: k.vnode,
		Coordinator: k.name(self), Repaired: uint32(k.repaired),
	}
}
