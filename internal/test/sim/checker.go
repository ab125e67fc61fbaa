package sim

import (
	"cmp"
	"maps"
	"slices"
	"sync"
	"time"

	"github.com/kvasirdb/kvasir/client"
	"github.com/kvasirdb/kvasir/internal/core/topology"
	"github.com/kvasirdb/kvasir/internal/test/invariant"
)

// floor is the least version that an answer may have, with what is known of its record.
type floor struct {
	version client.Version
	// expires is in milliseconds, and 0 if the value does not expire.
	tombstone bool
	expires   int64
	by        *Op
}

func (f floor) raise(o floor) floor {
	if o.version.Compare(f.version) > 0 {
		return o
	}
	return f
}

// dead reports whether the record is a tombstone or has expired at a time.
func (f floor) dead(atMillis int64) bool {
	return f.tombstone || f.expires != 0 && atMillis >= f.expires
}

// floors are the floors of one key when an operation began.
type floors struct {
	// strong and read hold for strong reads. read holds only if the read repairs stale replicas. copied holds for the
	// replica's own copy.
	strong, read, copied floor
	// met holds for reads that are strong while no replica is replaced.
	met floor
	// acked holds for reports: a majority had acknowledged the write.
	acked floor
}

// register is what the checker knows of one key. Versions order all writes. So a read is correct if it returns a record
// that was written, and none older than what was acknowledged or read before the read began.
type register struct {
	// strong is the greatest write that a majority acknowledged. read is the greatest record that a strong read returned.
	strong, read floor
	// met is the greatest write whose receipt says that default reads find it.
	met floor
	// acked[w] is the greatest write that at least w slots acknowledged, full the greatest one that all slots have.
	acked  [6]floor
	full   floor
	copied map[uint64]floor
	writes []*Op // and changes of their expiry
}

// own is what one client knows of one key.
type own struct {
	acked [6]floor
	read  floor
}

type ownKey struct {
	client string
	place  Place
}

// Checker judges operations when they return. It is safe for concurrent use.
//
// For every operation it checks the invariants StrongReads, MonotonicReads, DeletedStaysDeleted, NoReuse,
// RefusalChangesNothing, OnlyWrittenIsRead, NoRegression and RevokedIsRefused, and for the final reads NoLostWrite.
type Checker struct {
	h *History
	// Slack is by how much the clocks that judge expiry may be off.
	Slack time.Duration
	mu    struct {
		sync.Mutex
		registers map[Place]*register
		own       map[ownKey]*own
		byValue   map[string]*Op
		byVersion map[client.Version]*Op // puts and deletes; see written
		issued    map[uint64][]issued
		latest    map[string]client.Version
		lost      time.Time            // when a replica last lost its disk
		replaced  bool                 // a node was taken for dead, and its slots given away
		rotten    map[uint64]bool      // replicas that may lack what bit rot took
		mended    map[uint64]time.Time // when they had got it back
		epochs    map[uint64]uint64    // that nodes were seen to serve by
		// moves are the copies that may have been deleted and filled again.
		moves    map[copyAt]bool
		topology *topology.Topology
		revoked  *revocation // nil: nobody has lost a right
	}
}

// issued is the greatest version of an incarnation that was known at a time.
type issued struct {
	at      time.Time
	version client.Version
}

func NewChecker(h *History, slack time.Duration) *Checker {
	c := &Checker{h: h, Slack: slack}
	c.mu.registers = map[Place]*register{}
	c.mu.own = map[ownKey]*own{}
	c.mu.byValue = map[string]*Op{}
	c.mu.byVersion = map[client.Version]*Op{}
	c.mu.issued = map[uint64][]issued{}
	c.mu.latest = map[string]client.Version{}
	c.mu.epochs = map[uint64]uint64{}
	c.mu.moves = map[copyAt]bool{}
	c.mu.rotten = map[uint64]bool{}
	c.mu.mended = map[uint64]time.Time{}
	return c
}

// DiskLost notes that a replica lost its disk. Writes that only one replica acknowledged may be lost, also those that are
// under way.
func (c *Checker) DiskLost() {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.mu.lost = time.Now()
	for _, r := range c.mu.registers {
		r.acked[1] = r.acked[2]
	}
	for _, o := range c.mu.own {
		o.acked[1] = o.acked[2]
	}
}

// Rotten notes that bits flipped on the disk of a running replica. Until Mended is called, its copy may lack records.
func (c *Checker) Rotten(incarnation uint64) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.mu.rotten[incarnation] = true
	for _, r := range c.mu.registers {
		delete(r.copied, incarnation)
	}
}

// Mended notes that a replica has its lost records again.
func (c *Checker) Mended(incarnation uint64) {
	c.mu.Lock()
	defer c.mu.Unlock()
	delete(c.mu.rotten, incarnation)
	c.mu.mended[incarnation] = time.Now()
}

// REQUIRES: c.mu is held.
func (c *Checker) register(p Place) *register {
	r := c.mu.registers[p]
	if r == nil {
		r = &register{copied: map[uint64]floor{}}
		c.mu.registers[p] = r
	}
	return r
}

// REQUIRES: c.mu is held.
func (c *Checker) ownOf(client string, p Place) *own {
	k := ownKey{client, p}
	if c.mu.own[k] == nil {
		c.mu.own[k] = &own{}
	}
	return c.mu.own[k]
}

// Invoke notes the beginning of an operation.
func (c *Checker) Invoke(op *Op) {
	op.Invoked, op.Outcome = time.Now(), Pending
	c.h.add(op)
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.mu.revoked.concerns(op) {
		op.revoked = c.mu.revoked
	}
	switch op.Kind {
	case OpScan, OpReport:
		op.scan = map[Place]floors{}
		for p, r := range c.mu.registers {
			if p.Namespace == op.Namespace {
				op.scan[p] = floors{strong: r.strong.raise(r.read), met: r.met, acked: r.strong}
			}
		}
	case OpPut, OpDelete, OpExpire:
		r := c.register(op.Place)
		r.writes = append(r.writes, op)
		op.refusing = c.refusing(op.Place)
		op.floors = floors{strong: r.strong, read: r.read}
		if op.Kind == OpPut {
			c.mu.byValue[op.Value] = op
		}
	default:
		r := c.register(op.Place)
		op.floors = floors{strong: r.strong, read: r.read, copied: r.copied[op.Replica], met: r.met}
	}
}

// Return judges an operation that has returned. notify fills in the result.
func (c *Checker) Return(op *Op, notify func()) {
	c.mu.Lock()
	defer c.mu.Unlock()
	notify()
	op.Returned = time.Now()
	c.refused(op)
	switch op.Kind {
	case OpPut, OpDelete:
		c.wrote(op)
	case OpExpire:
		c.changed(op)
	case OpGet:
		if op.Outcome == OK || op.Outcome == NotFound {
			c.read(op)
		}
	case OpCopy:
		if op.Outcome == OK || op.Outcome == NotFound {
			c.copied(op)
		}
	}
}

func (c *Checker) wrote(op *Op) {
	if op.Outcome == Failed && !op.seen.IsZero() {
		c.h.violate(invariant.OnlyWrittenIsRead, "a write that was said to have failed was seen before as %s: %s", op.seen, op)
	}
	if op.Outcome != OK {
		return
	}
	v := op.Receipt.Version
	if !op.knownAs(v) {
		c.h.violate(invariant.OnlyWrittenIsRead, "a write was seen as %s and %s and acknowledged as another version: %s", op.seen, op.overtaken, op)
	}
	if op.Retried && op.Kind == OpDelete && c.deletedByAnother(op, v) {
		c.acknowledged(op)
		return
	}
	if f := op.floors.strong.raise(op.floors.read); op.Receipt.Needed > op.Receipt.N/2 && v.Compare(f.version) <= 0 {
		c.h.violate(invariant.LaterWritesStay, "the key had version %s before this write began, by %s: %s", f.version, f.by, op)
	}
	if other := c.mu.byVersion[v]; other != nil && other != op {
		c.h.violate(invariant.NoReuse, "two writes have one version: %s and %s", op, other)
	}
	c.mu.byVersion[v] = op
	c.inOrder(op)
	c.acknowledged(op)
}

// deletedByAnother reports whether a repeated delete may have found the tombstone of another delete, and confirmed that.
func (c *Checker) deletedByAnother(op *Op, v client.Version) bool {
	if v.Compare(op.floors.strong.raise(op.floors.read).version) < 0 && op.Receipt.Needed > op.Receipt.N/2 {
		return false
	}
	return slices.ContainsFunc(c.register(op.Place).writes, func(other *Op) bool {
		mayHaveVersion := other.Outcome != OK || other.Receipt.Version.Compare(v) >= 0
		return other != op && other.Kind == OpDelete && !other.didNothing() && mayHaveVersion
	})
}

// changed judges a change of an expiry. It must find what a strong read would, and change nothing but the expiry.
func (c *Checker) changed(op *Op) {
	if f := op.floors.strong; op.Outcome == NotFound && op.Reads == client.Strong && !f.version.IsZero() && !c.mayBeMissing(op, op.Place, f) {
		c.h.violate(invariant.StrongReads, "%s finds nothing, but the key had version %s: by %s", op, f.version, f.by)
	}
	if op.Outcome != OK {
		return
	}
	v := op.Receipt.Version
	if v.Changed == 0 {
		c.h.violate(invariant.NoReuse, "a change has the version of a write: %s", op)
	}
	if !op.Retried {
		op.seen = v
	}
	if w := c.mu.byVersion[written(v)]; w != nil && (w.Kind != OpPut || w.Place != op.Place) {
		c.h.violate(invariant.OnlyWrittenIsRead, "%s changed another record: that of %s", op, w)
	}
	if op.Receipt.Strength == client.Strong {
		c.atLeast(invariant.StrongReads, op, op.floors.strong, "acknowledged before")
	}
	c.acknowledged(op)
}

// written returns the version that a record had before its expiry was changed.
func written(v client.Version) client.Version {
	v.Changed = 0
	return v
}

// acknowledged notes what later reads must return.
func (c *Checker) acknowledged(op *Op) {
	v := op.Receipt.Version
	c.inEpoch(op)
	f := floor{version: v, tombstone: op.Kind == OpDelete, expires: expiresAt(op, v), by: op}
	r, o := c.register(op.Place), c.ownOf(op.Client, op.Place)
	least := 1
	if !op.Invoked.After(c.mu.lost) {
		least = 2
	}
	for w := least; w <= op.Receipt.Needed && w < len(r.acked); w++ {
		r.acked[w] = r.acked[w].raise(f)
		o.acked[w] = o.acked[w].raise(f)
	}
	if max(op.Receipt.Needed, op.Receipt.Acknowledged) >= op.Receipt.N {
		r.full = r.full.raise(f)
	}
	if op.Receipt.Needed > op.Receipt.N/2 {
		r.strong = r.strong.raise(f)
	}
	if s := op.Receipt.Strength; s == client.Strong || s == client.StrongWhileNotReplaced { // batches do not say
		r.met = r.met.raise(f)
	}
}

// expiresAt returns when a value expires after a write or a change of its expiry with version v. 0 means never.
func expiresAt(op *Op, v client.Version) int64 {
	switch {
	case op.Kind == OpDelete || op.TTL == 0:
		return 0
	case op.Kind == OpExpire:
		return int64(v.Changed) + op.TTL.Milliseconds()
	}
	return millis(v) + op.TTL.Milliseconds()
}

// expiries returns when the record may expire that a read found, with version v of a write. There are several times if several
// clients have changed the expiry.
func (c *Checker) expiries(read, w *Op, v client.Version) (out []int64) {
	if v.Changed == 0 {
		return []int64{expiresAt(w, v)}
	}
	for _, x := range c.register(w.Place).writes {
		if x.Kind == OpExpire && !x.didNothing() && (x.seen.IsZero() || x.seen == v || c.metEarlierAttempt(read, x, v)) {
			out = append(out, expiresAt(x, v))
		}
	}
	return out
}

// metEarlierAttempt reports whether a read that began before a change of an expiry was acknowledged may have found v, although the
// receipt has a later version. A change gets a new time if one replica refuses it, and the others serve the first one meanwhile.
func (c *Checker) metEarlierAttempt(read, change *Op, v client.Version) bool {
	return !read.Invoked.After(change.Returned) && v.Compare(change.seen) < 0 &&
		v.Changed <= change.seen.Changed && int64(v.Changed) >= change.Invoked.Add(-c.Slack).UnixMilli()
}

func millis(v client.Version) int64 { return int64(v.Timestamp >> 16) }

// inOrder checks that the versions of an incarnation, and those that a client sees, increase.
func (c *Checker) inOrder(op *Op) {
	v := op.Receipt.Version
	list := c.mu.issued[v.Incarnation]
	i, _ := slices.BinarySearchFunc(list, op.Invoked, func(e issued, t time.Time) int {
		return cmp.Or(e.at.Compare(t), -1) // those at the same time began before
	})
	if i > 0 && list[i-1].at.Before(op.Invoked) && v.Compare(list[i-1].version) <= 0 {
		c.h.violate(invariant.NoReuse, "incarnation %d had issued %s before this write began: %s", v.Incarnation, list[i-1].version, op)
	}
	if n := len(list); n == 0 || v.Compare(list[n-1].version) > 0 {
		c.mu.issued[v.Incarnation] = append(list, issued{op.Returned, v})
	}
	if last := c.mu.latest[op.Client]; op.Note != batchNote && v.Timestamp <= last.Timestamp {
		c.h.violate(invariant.MonotonicReads, "the client had seen %s before this write: %s", last, op)
	}
	if v.Timestamp > c.mu.latest[op.Client].Timestamp {
		c.mu.latest[op.Client] = v
	}
}

// refusing returns how many slots know of the last change of a key's namespace and vnode.
func (c *Checker) refusing(p Place) (out refusing) {
	t := c.mu.topology
	if t == nil || t.Namespace(p.Namespace) == nil {
		return out
	}
	ns, v := t.Namespace(p.Namespace), t.VnodeOf(t.Namespace(p.Namespace), []byte(p.Key))
	out.changed = max(ns.ChangedEpoch, t.Ring[v].ChangedEpoch)
	for i, s := range t.Slots(v, ns.N) { // while N changes, at most those refuse that count for reads
		n := s.Write[0]
		if slot := t.Ring[v].Slots[i]; slot.Phase == topology.WriteNewReadNone {
			n = slot.Node // which may only be taken for dead
		}
		if c.mu.epochs[n] >= out.changed {
			out.slots++
		}
	}
	return out
}

// refusing is how many slots would refuse a write of an epoch before changed.
type refusing struct {
	changed uint64
	slots   int
}

// inEpoch checks invariant OnlyOwnersServe: nodes that know of a change accept no write of an epoch before it.
func (c *Checker) inEpoch(op *Op) {
	r := op.Receipt
	if r.Epoch != 0 && r.Epoch < op.refusing.changed && r.Needed > r.N-op.refusing.slots {
		c.h.violate(invariant.OnlyOwnersServe, "%s: before it began %d slots knew of the change in epoch %d", op, op.refusing.slots, op.refusing.changed)
	}
}

// copyAt is a node's copy of a vnode.
type copyAt struct {
	incarnation uint64
	vnode       uint32
}

// Moves notes that a node may get a vnode that it had before. Its earlier copy then says nothing of its new one.
func (c *Checker) Moves(to uint64, vnode uint32) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.mu.moves[copyAt{to, vnode}] = true
}

func (c *Checker) moved(to uint64, vnode uint32) bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.mu.moves[copyAt{to, vnode}]
}

// Replaced notes that a node was taken for dead. While it is cut off, it may still answer.
func (c *Checker) Replaced() {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.mu.replaced = true
}

// Serves notes the epoch by which a node serves, and the newest topology.
func (c *Checker) Serves(incarnation, epoch uint64, newest *topology.Topology) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.mu.epochs[incarnation] = max(c.mu.epochs[incarnation], epoch)
	c.mu.topology = newest
}

// batchNote marks the writes of a batch, which have no order among themselves.
const batchNote = "in a batch"

func (c *Checker) read(op *Op) {
	got := c.found(op, op.Outcome == OK, op.Receipt.Version, op.Found, op.ExpiresAt)
	r, o := c.register(op.Place), c.ownOf(op.Client, op.Place)
	if op.Receipt.Strength == client.Strong {
		c.atLeast(invariant.StrongReads, op, op.floors.strong, "acknowledged before")
		if !op.Unmended {
			c.atLeast(invariant.StrongReads, op, op.floors.read, "read before")
			r.read = r.read.raise(got)
		}
	}
	if op.Receipt.Strength != client.Eventual && c.mu.lost.IsZero() && !c.mu.replaced {
		c.atLeast(invariant.StrongReads, op, op.floors.met, "acknowledged before")
	}
	overlap := op.Receipt.Needed > 1 && op.Receipt.Strength != client.Eventual && !op.Unmended
	if overlap && (op.Receipt.Strength == client.Strong || c.mu.lost.IsZero()) {
		c.atLeast(invariant.MonotonicReads, op, o.read, "read by this client before")
		if w := op.Receipt.N - op.Receipt.Needed + 1; w < len(o.acked) {
			c.atLeast(invariant.MonotonicReads, op, o.acked[w], "written by this client before")
		}
		o.read = o.read.raise(got)
	}
	if v := op.Receipt.Version; v.Compare(op.Least) < 0 && !(v.IsZero() && c.vanished(op.Place, floor{version: op.Least}, op.Returned)) {
		c.h.violate(invariant.MonotonicReads, "a read that asked for at least %s: %s", op.Least, op)
	}
	if ts := op.Receipt.Version; ts.Timestamp > c.mu.latest[op.Client].Timestamp {
		c.mu.latest[op.Client] = ts
	}
	if op.Client == finalClient {
		c.atLeast(invariant.NoLostWrite, op, r.acked[1], "acknowledged before")
	}
}

// copied judges a read of one replica's copy.
func (c *Checker) copied(op *Op) {
	got := c.found(op, op.Outcome == OK, op.Receipt.Version, op.Found, op.ExpiresAt)
	if c.mu.rotten[op.Replica] || op.Invoked.Before(c.mu.mended[op.Replica]) {
		return
	}
	if c.mu.topology != nil && c.mu.moves[copyAt{op.Replica, c.mu.topology.VnodeOf(c.mu.topology.Namespace(op.Namespace), []byte(op.Key))}] {
		return
	}
	c.atLeast(invariant.NoRegression, op, op.floors.copied, "in this replica before")
	r := c.register(op.Place)
	r.copied[op.Replica] = r.copied[op.Replica].raise(got)
}

// atLeast checks that a read returns nothing older than a floor. It may return nothing if the record was dead and may
// have been removed.
func (c *Checker) atLeast(broken invariant.Name, op *Op, f floor, why string) {
	v := op.Receipt.Version
	if v.Compare(f.version) >= 0 || v.IsZero() && c.vanished(op.Place, f, op.Returned) {
		return
	}
	if broken != invariant.NoRegression && op.Outcome == OK && f.dead(op.Invoked.Add(-c.Slack).UnixMilli()) {
		broken = invariant.DeletedStaysDeleted
	}
	c.h.violate(broken, "%s gives less than version %s, which was %s: by %s", op, f.version, why, f.by)
}

// collectAfter is how long a dead record stays at least: a certificate is 30 s behind the clocks, and removal begins 15 s
// after it.
const collectAfter = 30 * time.Second

// collectable reports whether a record may have been removed at a time.
func (c *Checker) collectable(f floor, at time.Time) bool {
	if f.version.IsZero() {
		return true
	}
	now := at.Add(c.Slack).UnixMilli()
	return f.dead(now) && now-max(millis(f.version), f.expires) >= collectAfter.Milliseconds()
}

// vanished reports whether a key may have no record at a time: its record f, or a later one, was dead and may have been
// removed.
// REQUIRES: c.mu is held.
func (c *Checker) vanished(p Place, f floor, at time.Time) bool {
	if c.collectable(f, at) {
		return true
	}
	now := at.Add(c.Slack).UnixMilli()
	for _, w := range c.register(p).writes {
		if w.didNothing() || w.Kind != OpDelete && w.TTL == 0 {
			continue
		}
		v := w.Receipt.Version
		if v.IsZero() {
			v = w.seen
		}
		died := max(millis(v), int64(v.Changed)) // or expired
		switch {
		case !v.IsZero() && v.Compare(f.version) < 0:
			continue
		case v.IsZero(): // it got its version while it was under way, if it did
			if !w.Returned.IsZero() && w.Returned.Add(c.Slack+opTimeout).UnixMilli() < millis(f.version) {
				continue
			}
			died = w.Invoked.UnixMilli()
		}
		if w.Kind != OpDelete {
			died += w.TTL.Milliseconds()
		}
		if now-died >= collectAfter.Milliseconds() {
			return true
		}
	}
	return false
}

// found checks that a record that was read was written there, and that its expiry was obeyed.
func (c *Checker) found(op *Op, found bool, v client.Version, value string, expires time.Time) floor {
	got := floor{version: v, tombstone: !found, by: op}
	if !found {
		if w := c.mu.byVersion[written(v)]; w != nil && w.Kind == OpPut {
			got.tombstone = false
			for _, e := range c.expiries(op, w, v) {
				if e != 0 && e <= op.Returned.Add(c.Slack).UnixMilli() {
					got.expires = max(got.expires, e)
				}
			}
			if got.expires == 0 {
				c.h.violate(invariant.StrongReads, "%s finds nothing, but its version is that of %s", op, w)
			}
		}
		return got
	}
	w := c.mu.byValue[value]
	switch {
	case w == nil:
		c.h.violate(invariant.OnlyWrittenIsRead, "%s: nobody wrote that", op)
		return got
	case op.Kind != OpScan && op.Kind != OpReport && w.Place != op.Place, w.Namespace != op.Namespace:
		c.h.violate(invariant.OnlyWrittenIsRead, "%s: that was written to another key, by %s", op, w)
	case w.Outcome == Failed:
		c.h.violate(invariant.OnlyWrittenIsRead, "%s: that write was said to have failed: %s", op, w)
	case w.Outcome == Unknown && w.revoked.holds(""):
		c.h.violate(invariant.RevokedIsRefused, "%s: its user had lost the right to write that: %s", op, w)
	case !w.knownAs(written(v)):
		c.h.violate(invariant.OnlyWrittenIsRead, "%s: the write was known as versions %s and %s: %s", op, w.overtaken, w.seen, w)
	}
	if other := c.mu.byVersion[written(v)]; other != nil && other != w {
		c.h.violate(invariant.NoReuse, "%s: two writes have the version, %s and %s", op, w, other)
	}
	c.mu.byVersion[written(v)] = w
	if !expires.IsZero() {
		got.expires = expires.UnixMilli()
	}
	if all := c.expiries(op, w, v); !slices.Contains(all, got.expires) {
		c.h.violate(invariant.OnlyWrittenIsRead, "%s: expires at %d, written or changed to expire at %d", op, got.expires, all)
	}
	if e := got.expires; e != 0 && op.Invoked.Add(-c.Slack).UnixMilli() >= e {
		c.h.violate(invariant.DeletedStaysDeleted, "%s: it had expired %d ms before the read began", op, op.Invoked.UnixMilli()-e)
	}
	return got
}

// Scanned judges a scan that has succeeded. Each of its keys counts as one read with the scan's quorum.
func (c *Checker) Scanned(op *Op, records []client.Record, strength client.Strength, inRange func(key string) bool) {
	c.mu.Lock()
	defer c.mu.Unlock()
	strong := strength == client.Strong
	defer c.refused(op)
	least := func(f floors) (_ floor, why string) {
		switch {
		case strong:
			return f.strong, "acknowledged or read before"
		case strength == client.StrongWhileNotReplaced && c.mu.lost.IsZero() && !c.mu.replaced:
			return f.met, "acknowledged before"
		}
		return floor{}, ""
	}
	for p, got := range c.listed(invariant.StrongReads, op, records, least, inRange) {
		if strong {
			got.by = op
			r := c.register(p)
			r.read = r.read.raise(got)
		}
	}
}

// Reported judges a report from copies in sync (ExactReports).
func (c *Checker) Reported(op *Op, records []client.Record, inRange func(key string) bool) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.listed(invariant.ExactReports, op, records, func(f floors) (floor, string) { return f.acked, "acknowledged before the report began" }, inRange)
}

// listed judges the records of a range: none may be older than least allows, and none may be missing. It returns them by
// key.
// REQUIRES: c.mu is held.
func (c *Checker) listed(broken invariant.Name, op *Op, records []client.Record, least func(floors) (_ floor, why string), inRange func(key string) bool) map[Place]floor {
	op.Outcome, op.Returned = OK, time.Now()
	found := map[Place]floor{}
	for _, rec := range records {
		p := Place{op.Namespace, string(rec.Key)}
		if _, twice := found[p]; twice || !inRange(p.Key) {
			c.h.violate(invariant.OnlyWrittenIsRead, "%s gives key %s, which is twice there or not in its range", op, p)
		}
		one := *op
		one.Place, one.Outcome, one.Found, one.ExpiresAt = p, OK, string(rec.Value), rec.ExpiresAt
		one.Receipt.Version = rec.Version
		found[p] = c.found(&one, true, rec.Version, one.Found, rec.ExpiresAt)
		if w := c.mu.byValue[one.Found]; w != nil && w.Place != p {
			c.h.violate(invariant.OnlyWrittenIsRead, "%s gives key %s the value of %s", op, p, w)
		}
		f, why := least(op.scan[p])
		c.atLeast(broken, &one, f, why)
	}
	for p, fs := range op.scan {
		_, there := found[p]
		if f, _ := least(fs); !there && inRange(p.Key) && !f.version.IsZero() && !c.mayBeMissing(op, p, f) {
			c.h.violate(broken, "%s misses key %s, which had version %s: by %s", op, p, f.version, f.by)
		}
	}
	return found
}

// mayBeMissing reports whether a scan need not return a key whose floor is f.
func (c *Checker) mayBeMissing(op *Op, p Place, f floor) bool {
	now := op.Returned.Add(c.Slack).UnixMilli()
	if f.dead(now) {
		return true
	}
	for _, w := range c.register(p).writes {
		if w.Kind != OpDelete && w.TTL == 0 || w.didNothing() {
			continue
		}
		if w.seen.IsZero() || w.seen.Compare(f.version) > 0 && (w.Kind == OpDelete || expiresAt(w, w.seen) <= now) {
			return true
		}
	}
	return false
}

// Places returns all keys that were written or read, in order.
func (c *Checker) Places() []Place {
	c.mu.Lock()
	defer c.mu.Unlock()
	return slices.SortedFunc(maps.Keys(c.mu.registers), func(a, b Place) int {
		return cmp.Or(cmp.Compare(a.Namespace, b.Namespace), cmp.Compare(a.Key, b.Key))
	})
}
