package client

import (
	"cmp"
	"fmt"
	"strconv"
	"strings"
	"time"

	"github.com/kvasirdb/kvasir/internal/core/hlc"
	"github.com/kvasirdb/kvasir/internal/core/record"
	kvv1 "github.com/kvasirdb/kvasir/proto/kvasir/kv/v1"
)

// Version identifies a write. Of two writes of a key, the one with the greater version wins.
type Version struct {
	// Timestamp comes from a hybrid logical clock: 48 bits of milliseconds since 1970, then 16 bits of a
	// counter.
	Timestamp uint64
	// Incarnation identifies the node that coordinated the write.
	Incarnation uint64
	// Changed is when SetTTL last changed the expiry of the value, in milliseconds since 1970, or 0. It orders
	// the changes of one write. Two changes within a millisecond may share it.
	Changed uint64
}

// Compare returns -1 if v is lower than o, 0 if they are equal, and +1 if v is greater.
func (v Version) Compare(o Version) int {
	return cmp.Or(cmp.Compare(v.Timestamp, o.Timestamp), cmp.Compare(v.Incarnation, o.Incarnation), cmp.Compare(v.Changed, o.Changed))
}

// IsZero reports whether v is the zero Version, which no write has.
func (v Version) IsZero() bool { return v == Version{} }

// Time returns approximately when the write was made.
func (v Version) Time() time.Time { return hlc.Timestamp(v.Timestamp).Time() }

// String returns the version as milliseconds.counter@incarnation, followed by /changed if that is not 0.
func (v Version) String() string {
	return record.Version{Time: hlc.Timestamp(v.Timestamp), Incarnation: v.Incarnation, Changed: int64(v.Changed)}.String()
}

// ParseVersion reads what Version.String returns.
func ParseVersion(s string) (Version, error) {
	bad := fmt.Errorf("bad version %q: want milliseconds.counter@incarnation, as in 1767225600000.3@2", s)
	var v Version
	written, changed, _ := strings.Cut(s, "/")
	at, incarnation, ok := strings.Cut(written, "@")
	millis, counter, ok2 := strings.Cut(at, ".")
	if !ok || !ok2 {
		return v, bad
	}
	for _, part := range []struct {
		text string
		bits int
		add  func(uint64)
	}{
		{millis, 48, func(n uint64) { v.Timestamp += n << 16 }},
		{counter, 16, func(n uint64) { v.Timestamp += n }},
		{incarnation, 64, func(n uint64) { v.Incarnation = n }},
		{cmp.Or(changed, "0"), 64, func(n uint64) { v.Changed = n }},
	} {
		n, err := strconv.ParseUint(part.text, 10, part.bits)
		if err != nil {
			return Version{}, bad
		}
		part.add(n)
	}
	return v, nil
}

func versionFromProto(v *kvv1.Version) Version {
	return Version{v.GetTimestamp(), v.GetIncarnation(), v.GetChangedMs()}
}

func (v Version) proto() *kvv1.Version {
	if v.IsZero() {
		return nil
	}
	return &kvv1.Version{Timestamp: v.Timestamp, Incarnation: v.Incarnation, ChangedMs: v.Changed}
}

// Strength says whether a read after an acknowledged write is certain to see it.
type Strength uint8

// From weakest to strongest.
const (
	// Eventual: a read may miss acknowledged writes for a while.
	Eventual = Strength(kvv1.Strength_STRENGTH_EVENTUAL)
	// StrongWhileNotReplaced: every read sees acknowledged writes, unless a replica is being replaced. Reads and
	// writes overlap, but they are not both majorities.
	StrongWhileNotReplaced = Strength(kvv1.Strength_STRENGTH_STRONG_WHILE_NOT_REPLACED)
	// Strong: a read that starts after a write was acknowledged sees that write or a newer one.
	Strong = Strength(kvv1.Strength_STRENGTH_STRONG)
)

// String returns the strength in words.
func (s Strength) String() string {
	switch s {
	case Eventual:
		return "eventual"
	case StrongWhileNotReplaced:
		return "strong while no replica is replaced"
	case Strong:
		return "strong"
	}
	return "unknown"
}

// Receipt says which replicas a result is based on.
type Receipt struct {
	// Epoch is that of the topology by which the request was served.
	Epoch uint64
	// N is the number of replicas of the key. Needed of them had to answer, and Acknowledged had answered when
	// the result was sent.
	N, Needed, Acknowledged int
	Strength                Strength
	// In a cluster over several regions, Regions are those whose replicas had answered, separated by commas. StrongIn is a region among
	// whose requests the result is strong, although Strength is Eventual.
	Regions, StrongIn string
	// Version is that of the record that was read or written.
	Version Version
	// Vnode is the part of the ring that the key belongs to.
	Vnode int
	// Coordinator is the name of the node that served the request.
	Coordinator string
	// Repaired is how many stale replicas a read brought up to date before it returned.
	Repaired int
	// TraceID is not 0 if the call had the option Traced: see Client.Trace.
	TraceID uint64

	address string // of the coordinator
}

func receiptFromProto(r *kvv1.Receipt, address string) Receipt {
	return Receipt{
		Epoch: r.GetEpoch(), N: int(r.GetN()), Needed: int(r.GetNeeded()), Acknowledged: int(r.GetAcknowledged()),
		Strength: Strength(r.GetStrength()), Version: versionFromProto(r.GetVersion()), Vnode: int(r.GetVnode()),
		Coordinator: r.GetCoordinator(), Repaired: int(r.GetRepaired()), TraceID: r.GetTraceId(), address: address,
		Regions: r.GetRegions(), StrongIn: r.GetStrongIn(),
	}
}

// Value is the result of Get.
type Value struct {
	Value []byte
	// ExpiresAt is zero for a value that does not expire.
	ExpiresAt time.Time
	Receipt   Receipt
}

// Number is the result of Increment and Append.
type Number struct {
	// Value is the number after an increment, or the length of the value after an append.
	Value   int64
	Receipt Receipt
}

// Record is one record of a scan.
type Record struct {
	Key, Value []byte
	Version    Version
	// ExpiresAt is zero for a value that does not expire.
	ExpiresAt time.Time
	// Type is "hash", "list", "set", "zset" or "stream" if the key has a collection of Redis. Value is then only a label such as
	// "(list of 3)": do not copy it. Type is empty for other values, and if values were left out.
	Type string
}

// Operation is one put or delete of a batch, or one operation of Commit.
type Operation struct {
	Key, Value []byte
	// Delete deletes the key. Value and TTL must then be empty.
	Delete bool
	// TTL is the time to live, at least 1 ms. 0 means the default of the namespace, and Never stores the value
	// for ever.
	TTL time.Duration
	// If is a condition of conditional namespaces, such as IfAbsent(), IfVersion(v), IfEquals(value) or IfAtLeast(n).
	If CallOption
	// ExpiresAt counts instead of TTL, unless it is zero.
	ExpiresAt time.Time

	// The other fields are only for Commit.

	// Check writes nothing: If has to be met.
	Check bool
	// Increment adds By to the value, and Append adds Value to its end, as the methods of these names do.
	Increment, Append bool
	By                int64
}

// Result is the outcome of one operation of a batch.
type Result struct {
	// Err is nil when the operation succeeded.
	Err     error
	Version Version
}

// Range says which records to scan.
type Range struct {
	// Prefix, Start and End select keys that begin with Prefix, from Start up to, but without, End. An empty one
	// selects all.
	Prefix, Start, End []byte
	// Limit is the greatest number of records, or 0 for all. For ScanPage, it is the size of the page.
	Limit int
	// KeysOnly leaves the values out.
	KeysOnly bool
}

// Event is one entry of the timeline of a call: see Client.Trace.
type Event struct {
	// At is the time since the coordinator received the request.
	At time.Duration
	// Kind is for example "sent", "acknowledged", "quorum reached", "answered", "late",
	// "failed", "hint", "stale" or "repair".
	Kind string
	// Node is the replica that the event is about. It is empty for the coordinator itself.
	Node   string
	Detail string
}

func expiry(ms uint64) time.Time {
	if ms == 0 {
		return time.Time{}
	}
	return time.UnixMilli(int64(ms))
}
