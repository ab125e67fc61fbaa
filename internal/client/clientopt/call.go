package clientopt

import (
	"time"

	kvv1 "github.com/kvasirdb/kvasir/proto/kvasir/kv/v1"
)

// Call is what the options of one call have set.
type Call struct {
	Namespace     string
	W, R          string
	Repair        kvv1.ReadRepair
	Fallback      kvv1.Fallback
	TTL           time.Duration
	ExpiresAt     time.Time
	Trace         bool
	Reverse       bool
	Raw           bool
	ByVnodes      bool
	MinVersion    *kvv1.Version
	Replica       string
	NoRetries     bool
	Condition     *kvv1.Condition
	RequestID     string
	First         time.Time
	Age           uint64 // see CommitRequest.age
	StartBy       time.Time
	Tries         Tries
	Attempts      any    // the *client.Attempts of client.OneBatch
	Pinned        uint32 // see CommitRequest.namespace_id
	Snapshot      uint64
	PagesSnapshot *uint64
	NodePages     bool
	NoSnapshot    bool
	Watch         Watch
	// Err is set if the argument of an option is invalid.
	Err error
}

// Watch has the options that only watches use.
type Watch struct {
	Token                                 []byte
	From, Until                           time.Time
	FromStart, InOrder, NoList, Raw, Peek bool
	Streams, UntilNow, RangeTombstones    bool
	Expiries                              bool
	// ExpiriesOnce is Expiries without InOrder, once it is closed.
	ExpiriesOnce <-chan struct{}
	// OrdersSnapshots sets InOrder at the end of each list, to whether that was a snapshot.
	OrdersSnapshots             bool
	Share, Shares, MaxDelivered int
	Interrupted                 func(error)
}

// Raw makes gets, scans, watches and transactions treat the collections of Redis as they are stored, with their pages.
func Raw() func(*Call) { return func(c *Call) { c.Raw, c.Watch.Raw = true, true } }

// ExpiriesOnce makes a watch deliver expiries from about a second before a channel is closed. Its other changes stay as prompt as they
// are, unless they follow an expiry of their key. The Value of an expiry is ByMembers if a hash has ended with its last field.
func ExpiriesOnce(wanted <-chan struct{}) func(*Call) {
	return func(c *Call) { c.Watch.ExpiriesOnce = wanted }
}

// ByMembers is a Value: see ExpiriesOnce.
const ByMembers = "by members"

// PagesOfSnapshot makes the pages of ScanPage one snapshot, as those of Scan are. All calls get the same variable, in which the first one
// stores the timestamp.
func PagesOfSnapshot(timestamp *uint64) func(*Call) {
	return func(c *Call) { c.PagesSnapshot = timestamp }
}

// NodePages makes ScanPage return each page as a node has cut it, with the token of that node. Range.Limit then counts over all pages.
func NodePages() func(*Call) { return func(c *Call) { c.NodePages = true } }

// StartBy makes the own node begin a write by a time or never, and no other node is asked: see OwnNode. So the user of a port, who
// repeats the write elsewhere after that time, is not overtaken by this attempt.
func StartBy(by time.Time) func(*Call) { return func(c *Call) { c.StartBy = by } }

// Repeat gives a write the fields since and again of the user of a port: see PutRequest.
func Repeat(since uint64, again bool) func(*Call) {
	return func(c *Call) { c.Tries = Tries{Since: since, Again: again, Fixed: true} }
}

// PinNamespace makes a transaction fail with the reason NAMESPACE_CHANGED once the name of its namespace belongs to a namespace with
// another identifier.
func PinNamespace(id uint32) func(*Call) { return func(c *Call) { c.Pinned = id } }

// ByVnodes gives a scan small pages, and its keys are then in order only within a partition.
func ByVnodes() func(*Call) { return func(c *Call) { c.ByVnodes = true } }

// The fallbacks of scans.
const (
	// FallbackComplete reads all live replicas, if these together have every write that was acknowledged with the namespace's W.
	FallbackComplete = kvv1.Fallback_FALLBACK_COMPLETE
	// FallbackReachable reads all live replicas, if there is one. Acknowledged writes may be missing.
	FallbackReachable = kvv1.Fallback_FALLBACK_REACHABLE
)

// ScanFallback says what a scan does where too few replicas are live for its R, instead of failing. Conditional namespaces ignore it.
func ScanFallback(f kvv1.Fallback) func(*Call) { return func(c *Call) { c.Fallback = f } }

// MaxDelivered makes a watch remember the changes of only so many keys. It may deliver those of others again after a node has failed.
func MaxDelivered(keys int) func(*Call) { return func(c *Call) { c.Watch.MaxDelivered = keys } }

// StreamTransactions makes an ordered watch hold back at most a few MiB of a transaction, and deliver a larger one as it arrives. If
// the stream breaks before the next watermark, the watch fails, and its user has to begin again at the last watermark.
func StreamTransactions() func(*Call) { return func(c *Call) { c.Watch.Streams = true } }

// RangeTombstones makes a watch deliver the range tombstones of a partition as a change of their key, whatever its range is. Without it,
// the watch needs a list after them.
func RangeTombstones() func(*Call) { return func(c *Call) { c.Watch.RangeTombstones = true } }

// Peek is for a watch with client.Until, after the writers have stopped. The watch then ends at once instead of waiting for the logs to close, without a watermark.
// It delivers each key that has had an acknowledged write, and perhaps others, as Stored and WithoutValue, in any order.
func Peek() func(*Call) { return func(c *Call) { c.Watch.Peek = true } }
