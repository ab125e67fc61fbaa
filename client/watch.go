package client

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"iter"
	"maps"
	"math/rand/v2"
	"slices"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"

	"github.com/kvasirdb/kvasir/internal/client/clientopt"
	"github.com/kvasirdb/kvasir/internal/core/mutant"
	"github.com/kvasirdb/kvasir/internal/core/topology"
	"github.com/kvasirdb/kvasir/internal/transport/kverror"
	"github.com/kvasirdb/kvasir/internal/transport/rpc"
	kvv1 "github.com/kvasirdb/kvasir/proto/kvasir/kv/v1"
)

// ChangeKind says what a Change reports.
type ChangeKind uint8

// The kinds of changes.
const (
	// Stored: the key has got a value, or its value another expiry.
	Stored ChangeKind = iota + 1
	// Deleted: the key was deleted. It may have had no value.
	Deleted
	// Listing: all present records follow, each as Stored. If the list breaks off, another Listing begins it again.
	Listing
	// Listed: the list is complete. Keys that it has not named do not exist. But if Stalled is set, the list is that of the reachable
	// replicas only. Watermarks then have the Timestamp 0, until the others are back and a complete list has followed.
	Listed
	// Watermark: every acknowledged write up to Time has been delivered, or a later one of its key.
	Watermark
	// Expired: the value with Version has expired, at ExpiresAt. The change has no Value. Only a watch with Expiries delivers it.
	Expired
)

// String returns the name of a kind, in lower case.
func (k ChangeKind) String() string {
	if names := [...]string{"stored", "deleted", "listing", "listed", "watermark", "expired"}; k >= Stored && k <= Expired {
		return names[k-Stored]
	}
	return fmt.Sprintf("kind(%d)", uint8(k))
}

// Change is what a watch delivers.
type Change struct {
	Kind       ChangeKind
	Key, Value []byte
	// Type is set if Value is only the label of a collection: see Record.
	Type string
	// WithoutValue says that the value was left out: by Range.KeysOnly, or because the feed of the namespace keeps no values.
	WithoutValue bool
	Version      Version
	// ExpiresAt is zero if the value does not expire. An expiry is delivered as a change only with Expiries.
	ExpiresAt time.Time
	// Time is when the change was made, or how far a watermark reaches, to the millisecond. Timestamp is the same by the clock
	// of Version.Timestamp. All writes of a transaction have the same.
	Time      time.Time
	Timestamp uint64
	// Late says that a watermark has passed the time of the change, or with InOrder a later change. The record was restored from a
	// backup, or its client was told that the outcome is unknown, or a conditional write took effect only at a later attempt. Later
	// writes of its key follow. With InOrder, such a conditional write has the Time and Timestamp of its place in the stream.
	Late bool
	// Token is where a watch continues after a watermark: see From. Store it once the changes before it are dealt with.
	Token []byte
	// Stalled says why a watermark does not advance or a list is incomplete, for people. It is mostly empty.
	Stalled string
	// IsSnapshot is set with Listed in a conditional namespace. The list is then one state, with whole transactions. With InOrder, so
	// are the list and the changes up to each watermark.
	IsSnapshot bool
	// Now is when the node sent a watermark, by the clock of Timestamp. A watermark may be any time behind that.
	Now uint64
}

// From makes a watch continue after the watermark that had a token. An empty token changes nothing. A token goes before
// FromTime and FromStart, so these say where the first run of a program begins.
func From(token []byte) CallOption { return func(c *callConfig) { c.Watch.Token = token } }

// FromTime makes a watch begin with the changes that were made at a time.
func FromTime(t time.Time) CallOption { return func(c *callConfig) { c.Watch.From = t } }

// FromStart makes a watch begin with a list of all present records.
func FromStart() CallOption { return func(c *callConfig) { c.Watch.FromStart = true } }

// Until makes a watch end with the watermark of a time. Changes then come as with InOrder. A list has the records as they were at that
// time. If keys have changed since and the log does not show their earlier records, the watch fails with ErrTokenTooOld.
func Until(t time.Time) CallOption {
	return func(c *callConfig) { c.Watch.Until, c.Watch.UntilNow = t, false }
}

// UntilNow is Until for the present. If the watch lists the records, it ends with the time of that list, which needs no earlier records.
func UntilNow() CallOption {
	return func(c *callConfig) { c.Watch.UntilNow = true }
}

// InOrder makes a watch deliver every write, overwritten ones included, in the order of their times over all keys. Each comes
// within a second, or up to 5 s after it was made while replicas are slow.
func InOrder() CallOption { return func(c *callConfig) { c.Watch.InOrder = true } }

// Expiries makes a watch also deliver a change of the kind Expired for each value that expires, at least once, and within a second. A watch
// that continues From a token gets those that have expired meanwhile, even if their keys were written again. A value gets none if it was
// deleted or overwritten in time, or has got a later expiry.
//
// It implies InOrder: an expiry follows the writes before it, and precedes those after it. Whenever the watch begins or changes its node,
// the replicas search its keys for values that expire.
func Expiries() CallOption {
	return func(c *callConfig) { c.Watch.Expiries, c.Watch.InOrder = true, true }
}

// NoList makes a watch fail with ErrTokenTooOld where the log lacks changes. Otherwise it lists all present records then.
func NoList() CallOption { return func(c *callConfig) { c.Watch.NoList = true } }

// Share divides the keys into n shares, and makes a watch deliver only share i, 0 to n−1.
func Share(i, n int) CallOption {
	return func(c *callConfig) {
		c.Watch.Share, c.Watch.Shares = i, n
		if i < 0 || i >= n || n > 1<<16 {
			c.Err = fmt.Errorf("%w: there is no share %d of %d: the first has number 0, and there are at most 65536", ErrInvalidArgument, i, n)
		}
	}
}

// Interrupted has a function called whenever a watch loses its node or finds none, before it tries again.
func Interrupted(notify func(cause error)) CallOption {
	return func(c *callConfig) { c.Watch.Interrupted = notify }
}

// watchIdleTimeout is after how long without a response a node counts as lost. Nodes send one each second.
const watchIdleTimeout = 10 * time.Second

// Watch delivers the changes of some keys, in a namespace that has a feed. It delivers every acknowledged write at least once, or
// a later one of its key, within milliseconds. A watch from now has begun once it has delivered its first Watermark.
//
// It continues by itself when nodes fail or keys move. If the log no longer has the changes that it needs, it lists all
// present records. Changes may come again after a list or a token, so skip a change if you have a greater version of its key.
//
// It uses the options Namespace, From, FromTime, FromStart, Until, UntilNow, InOrder, Expiries, NoList, Share and Interrupted. Range.Limit
// must be 0. It ends without an error only with Until, once a watermark has reached that time. Errors match ErrFeedOff,
// ErrTokenTooOld, ErrNamespaceNotFound, ErrInvalidArgument, ErrNotAllowed, ErrClosed or the error of ctx.
func (c *Client) Watch(ctx context.Context, keys Range, opts ...CallOption) iter.Seq2[Change, error] {
	return func(yield func(Change, error) bool) {
		cc, err := c.config("Watch", ofWatching, opts)
		if err = cmp.Or(err, checkUnlimited("Watch", keys)); err == nil && cc.Watch.FromStart && !cc.Watch.From.IsZero() {
			err = invalid("from", "a watch cannot begin both with FromTime and with FromStart: leave one of them out")
		}
		if err == nil {
			w := &watch{client: c, keys: keys, namespace: cc.Namespace, Watch: cc.Watch, yield: yield, delivered: map[string]deliveredChange{}, expired: map[deliveredExpiry]uint64{}}
			err = w.run(ctx)
		}
		if err != nil && err != errWatchEnded {
			yield(Change{}, err)
		}
	}
}

// errWatchEnded: the caller has left its loop, or the watch has reached its end.
var errWatchEnded = errors.New("the watch has ended")

// errRequestChanged: the watch continues with another request.
var errRequestChanged = errors.New("the watch needs other changes, or another order")

// watch is a watch under way, over one stream after the other.
type watch struct {
	clientopt.Watch
	client    *Client
	keys      Range
	namespace string
	yield     func(Change, error) bool
	listing   bool
	// heldBytes is the size of the changes that holdBack has kept. torn is set from when it lets a part of a transaction through until
	// the next watermark.
	heldBytes int
	torn      bool
	// newest is the latest time of a change that was delivered.
	newest uint64
	// snapshotAt is the time of the last list, if that was a snapshot.
	snapshotAt uint64
	// delivered has the last change of each key that was delivered above the watermark. The next stream sends these again.
	delivered map[string]deliveredChange
	// expired is the same for expiries, with their timestamps.
	expired map[deliveredExpiry]uint64
}

type deliveredExpiry struct {
	key       string
	version   Version
	expiresAt int64
}

type deliveredChange struct {
	timestamp uint64
	version   Version
	expiresAt time.Time
	deleted   bool
}

// defaultMaxDelivered bounds watch.delivered while the watermark is stalled. Beyond it, changes may be delivered twice.
const defaultMaxDelivered = 1 << 20

// run asks one node after the other.
func (w *watch) run(ctx context.Context) error {
	c, pause := w.client, minBackoff
	for turn := rand.IntN(1 << 16); ; turn++ {
		addresses := c.addressesOf(turn, func(n *topology.Node) bool { return n.Role != topology.Reporting })
		address := addresses[0]
		if pause == maxBackoff { // the nodes that count as healthy may be out of reach
			address = addresses[turn%len(addresses)]
		}
		if w.ExpiriesOnce != nil && c.view.Load().topology.Version < topology.VersionExpiries { // other nodes may be too old
			address = cmp.Or(c.cfg.Own.Address, address)
		}
		heard, err := w.stream(ctx, address)
		switch {
		case err == errWatchEnded:
			return err
		case ctx.Err() != nil:
			return ctx.Err()
		case c.run.Err() != nil:
			return ErrClosed
		case err == errRequestChanged:
			continue
		case heard:
			pause = minBackoff
		}
		e := kverror.AsError(err)
		if endsWatch(e) || w.torn {
			return publicError(e, address, false)
		}
		if w.Interrupted != nil {
			w.Interrupted(publicError(e, address, false))
		}
		select {
		case <-ctx.Done():
			return ctx.Err()
		case <-time.After(pause/2 + rand.N(pause)):
		}
		pause = min(2*pause, maxBackoff)
		c.noteRetry(ctx, clientopt.Operation{Method: "Watch", Namespace: w.namespace}, address, e)
	}
}

// endsWatch reports whether another node would fail in the same way.
func endsWatch(e *kverror.Error) bool {
	switch e.Code {
	case codes.InvalidArgument, codes.NotFound, codes.PermissionDenied, codes.Unauthenticated:
		return true
	}
	return e.Reason == kverror.ReasonFeedOff || e.Reason == kverror.ReasonTokenTooOld || e.Reason == kverror.ReasonOlderSoftware
}

func (w *watch) request() *kvv1.WatchRequest {
	r := &kvv1.WatchRequest{
		Namespace: w.namespace, Prefix: w.keys.Prefix, Start: w.keys.Start, End: w.keys.End, KeysOnly: w.keys.KeysOnly, Raw: w.Raw, Labels: true, RangeTombstones: w.RangeTombstones,
		Share: uint32(w.Share), Shares: uint32(w.Shares), InOrder: w.InOrder, NoList: w.NoList, Peek: w.Peek, Epoch: w.client.view.Load().topology.Epoch,
		Expiries: w.wantsExpiries(), UnorderedExpiries: w.ExpiriesOnce != nil,
	}
	switch {
	case w.listing: // the caller has a part of a list, and waits for its end
		r.FromStart = true
		if w.Expiries {
			r.Token = w.Token
		}
	case len(w.Token) > 0:
		r.Token = w.Token
	case !w.From.IsZero():
		r.FromMs = uint64(max(1, w.From.UnixMilli()))
	default:
		r.FromStart = w.FromStart
	}
	if !w.Until.IsZero() {
		r.UntilMs, r.UntilNow = uint64(max(1, w.Until.UnixMilli())), w.UntilNow
	}
	return r
}

// stream delivers what one node sends. It always returns an error.
func (w *watch) stream(ctx context.Context, address string) (heard bool, _ error) {
	c := w.client
	if t := c.view.Load().topology; w.Expiries && t.Formed() { // an older node would ignore the option
		if err := t.NeedVersion(topology.VersionExpiries, "a watch of expiries"); err != nil {
			return false, err
		}
	}
	ctx, cancel := context.WithCancel(rpc.MeantFor(ctx, c.view.Load().topology.ClusterID))
	defer cancel()
	defer context.AfterFunc(c.run, cancel)()
	var options []grpc.DialOption
	if c.cfg.Own.Serve != nil { // a node watches for many users, and keeps a window full for each one that does not read
		options = append(options, grpc.WithInitialWindowSize(rpc.LargeBytes))
	}
	conn, err := c.transport.NewConn(address, options...)
	if err != nil {
		return false, err
	}
	defer conn.Close()
	silent := time.AfterFunc(watchIdleTimeout, cancel)
	defer silent.Stop()
	request, whole := w.request(), false
	if w.ExpiriesOnce != nil && !request.Expiries {
		go w.cancelForExpiries(ctx, cancel)
	}
	stream, err := kvv1.NewFeedServiceClient(conn).Watch(ctx, request)
	var held []*kvv1.Change
	for err == nil {
		var resp *kvv1.WatchResponse
		if resp, err = stream.Recv(); err != nil {
			break
		}
		silent.Stop() // the caller may take its time
		held = w.holdBack(resp, held)
		if heard = true; !w.deliver(resp) {
			return true, errWatchEnded
		}
		if w.InOrder != request.InOrder || w.wantsExpiries() != request.Expiries {
			return true, errRequestChanged
		}
		whole = resp.GetPeeked() || w.isEnd(resp.GetWatermark())
		silent.Reset(watchIdleTimeout)
	}
	switch {
	case w.wantsExpiries() != request.Expiries && ctx.Err() != nil:
		return heard, errRequestChanged
	case err == io.EOF && whole:
		return heard, errWatchEnded
	case err == io.EOF:
		return heard, kverror.Errorf(codes.Unavailable, kverror.ReasonLinkBroken, "the stream of %s has ended before the watch", address)
	case !silent.Stop():
		return heard, kverror.Errorf(codes.Unavailable, kverror.ReasonLinkBroken, "%s has sent nothing for %s", address, watchIdleTimeout)
	}
	return heard, err
}

// wantsExpiries reports whether the next request asks for them.
func (w *watch) wantsExpiries() bool {
	select {
	case <-w.ExpiriesOnce:
		return true
	default:
		return w.Expiries
	}
}

// cancelForExpiries ends a stream once expiries are wanted, so that its watermark does not pass any of them.
func (w *watch) cancelForExpiries(ctx context.Context, cancel func()) {
	select {
	case <-ctx.Done():
	case <-w.ExpiriesOnce:
		cancel()
	}
}

// isEnd reports whether a watermark, which may be nil, has reached the end of the watch.
func (w *watch) isEnd(watermark *kvv1.Watermark) bool {
	// While the cluster's time is ahead of the clocks, two of their milliseconds can be the same time.
	return !w.Until.IsZero() && watermark != nil && int64(watermark.GetTimeMs())+1 >= w.Until.UnixMilli()
}

// holdBack puts the held changes in front of those of a response, and takes out a last transaction that may continue in the next one. If
// the stream breaks there, the next stream may have that transaction at a later timestamp, and the caller would have half of it until then.
func (w *watch) holdBack(resp *kvv1.WatchResponse, held []*kvv1.Change) []*kvv1.Change {
	if !w.ordered() || w.listing || resp.GetListing() {
		return nil
	}
	size := resp.SizeVT()
	if len(held) == 0 {
		w.heldBytes = 0
	}
	w.heldBytes += size
	changes := append(held, resp.GetChanges()...)
	if w.Streams && w.heldBytes > maxHeldBytes {
		resp.Changes, w.torn = changes, true
		return nil
	}
	n := len(changes)
	for resp.GetWatermark() == nil && !resp.GetPeeked() && n > 0 && changes[n-1].GetTimestamp() == changes[len(changes)-1].GetTimestamp() {
		n--
	}
	if resp.Changes = changes[:n]; n == 0 {
		return changes
	}
	w.heldBytes = size // the rest is a part of this response
	return slices.Clone(changes[n:])
}

// maxHeldBytes is about the most that a watch with clientopt.StreamTransactions holds back.
const maxHeldBytes = 8 << 20

// deliver yields the contents of a response, and reports whether the caller wants more.
func (w *watch) deliver(resp *kvv1.WatchResponse) bool {
	if resp.GetListing() {
		clear(w.delivered)
		if w.listing, w.newest = true, 0; !w.yield(Change{Kind: Listing}, nil) {
			return false
		}
	}
	for _, pb := range resp.GetChanges() {
		c := changeFromProto(pb)
		if pb.GetByMembers() && w.ExpiriesOnce != nil {
			c.Value = []byte(clientopt.ByMembers)
		}
		if !w.deliverChange(c) {
			return false
		}
	}
	if resp.GetListed() {
		w.endList(resp)
		if !w.yield(Change{Kind: Listed, Stalled: resp.GetWatermark().GetStalled(), IsSnapshot: resp.GetSnapshot()}, nil) {
			return false
		}
	}
	watermark := resp.GetWatermark()
	if watermark == nil {
		return true
	}
	if watermark.GetStalled() == "" || !bytes.Equal(w.Token, watermark.GetToken()) { // in a long stall, there are many to search
		maps.DeleteFunc(w.delivered, func(_ string, d deliveredChange) bool { return d.timestamp <= watermark.GetTimestamp() })
		maps.DeleteFunc(w.expired, func(_ deliveredExpiry, timestamp uint64) bool { return timestamp <= watermark.GetTimestamp() })
	}
	w.Token = bytes.Clone(watermark.GetToken())
	// The list or the last stream may have got further than this watermark. A caller that takes its copy for one moment at each
	// watermark must get the rest first.
	if w.ordered() && watermark.GetTimestamp() < max(w.newest, w.snapshotAt) {
		return true
	}
	w.torn = false
	return w.yield(Change{
		Kind: Watermark, Token: bytes.Clone(w.Token), Timestamp: watermark.GetTimestamp(), Time: time.UnixMilli(int64(watermark.GetTimeMs())), Stalled: watermark.GetStalled(),
		Now: watermark.GetNow(),
	}, nil)
}

func (w *watch) endList(resp *kvv1.WatchResponse) {
	w.listing, w.snapshotAt = false, 0
	if resp.GetSnapshot() && !mutant.On("watermark-before-snapshot") {
		w.snapshotAt = resp.GetListedAt()
	}
	if listed := time.UnixMilli(int64(resp.GetListedMs())); w.UntilNow && listed.After(w.Until) {
		w.Until = listed
	}
	if w.OrdersSnapshots {
		w.InOrder = resp.GetSnapshot()
	}
}

func (w *watch) ordered() bool { return w.InOrder || !w.Until.IsZero() }

// deliverChange yields a change unless the caller has it, and reports whether the caller wants more.
func (w *watch) deliverChange(c Change) bool {
	if w.listing {
		return w.yield(c, nil)
	}
	w.newest = max(w.newest, c.Timestamp)
	if !w.markDelivered(c) {
		return true
	}
	// The last stream may have broken after it had passed a write that only a minority had. This one began before that time, and
	// may find the write.
	c.Late = c.Late || w.ordered() && c.Timestamp < w.newest
	return w.yield(c, nil)
}

// markDelivered notes a change, and reports false if an earlier stream has delivered it or a later one of its key.
func (w *watch) markDelivered(c Change) bool {
	if c.Kind == Expired {
		return w.markExpired(c)
	}
	last, known := w.delivered[string(c.Key)]
	switch order := c.Version.Compare(last.version); {
	case c.Late && order < 0 && !last.deleted && last.expiresAt.IsZero():
		return false
	case c.Late:
		// A dead record may have been collected, and an older one restored. If not, the stream repeats the dead one, which counts as new again.
		delete(w.delivered, string(c.Key))
		return true
	case !known:
	case order < 0 && (c.Timestamp <= last.timestamp || !w.InOrder): // a change of an expiry may be later, and yet have lost
		return false
	case order == 0 && (c.Timestamp < last.timestamp || c.Timestamp == last.timestamp && c.ExpiresAt.Equal(last.expiresAt)):
		return false
	}
	if len(w.delivered) >= cmp.Or(w.MaxDelivered, defaultMaxDelivered) {
		clear(w.delivered)
	}
	w.delivered[string(c.Key)] = deliveredChange{c.Timestamp, c.Version, c.ExpiresAt, c.Kind == Deleted}
	return true
}

func (w *watch) markExpired(c Change) bool {
	id := deliveredExpiry{string(c.Key), c.Version, c.ExpiresAt.UnixMilli()}
	if _, known := w.expired[id]; known {
		return false
	}
	if len(w.expired) >= cmp.Or(w.MaxDelivered, defaultMaxDelivered) {
		clear(w.expired)
	}
	w.expired[id] = c.Timestamp
	return true
}

func changeFromProto(pb *kvv1.Change) Change {
	c := Change{
		Kind: Stored, Key: pb.GetKey(), Value: pb.GetValue(), WithoutValue: pb.GetWithoutValue(), Version: versionFromProto(pb.GetVersion()),
		ExpiresAt: expiry(pb.GetExpiresAtMs()), Time: time.UnixMilli(int64(pb.GetTimeMs())), Timestamp: pb.GetTimestamp(), Late: pb.GetLate(),
		Type: collectionType(pb.GetType()),
	}
	if pb.GetDeleted() {
		c.Kind = Deleted
	} else if pb.GetExpired() {
		c.Kind = Expired
	}
	return c
}
