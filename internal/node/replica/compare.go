package replica

import (
	"cmp"
	"context"
	"errors"
	"slices"

	"github.com/cespare/xxhash/v2"

	"google.golang.org/grpc/codes"

	"github.com/kvasirdb/kvasir/internal/core/hlc"
	"github.com/kvasirdb/kvasir/internal/core/metamorphic"
	"github.com/kvasirdb/kvasir/internal/core/record"
	"github.com/kvasirdb/kvasir/internal/core/topology"
	"github.com/kvasirdb/kvasir/internal/node/storage"
	"github.com/kvasirdb/kvasir/internal/transport/kverror"
	replicav1 "github.com/kvasirdb/kvasir/proto/kvasir/replica/v1"
)

// Limits of one reply to a comparison.
const (
	maxListRecords = 4096
	maxListBytes   = 1 << 20
	maxHeldPlaces  = 1 << 14
)

var maxDigestNodes = metamorphic.Limit("replica.maxDigestNodes", 4096, 1)

// checkCompared returns an error if damage may have hidden records of a comparison that began when
// quarantines was read. This node may compare what is left, so that the vnode can be filled again.
func (f *frame) checkCompared(quarantines uint64, namespace, vnode uint32) error {
	if f.sender == f.cfg.Address {
		return nil
	}
	return f.cfg.Store.Quarantines.Check(quarantines, namespace, vnode)
}

// digest returns nodes of a vnode's Merkle tree.
func (f *frame) digest(ctx context.Context, c *replicav1.Call, op *replicav1.Digest) (*replicav1.Reply, error) {
	if err := f.check(c, op.GetNamespace(), op.GetVnode(), toCompare); err != nil {
		return nil, err
	}
	if op.GetLevel() > storage.Root {
		return nil, kverror.Errorf(codes.InvalidArgument, kverror.ReasonBadRequest, "hash trees have no level %d", op.GetLevel())
	}
	certificate := max(hlc.Timestamp(op.GetCertificate()), f.cfg.Store.GC.State(storage.Place{Namespace: op.GetNamespace(), Vnode: op.GetVnode()}).Certificate)
	quarantines := f.cfg.Store.Quarantines.Version()
	nodes, next, by, err := f.cfg.Store.Trees.Nodes(ctx, storage.Place{Namespace: op.GetNamespace(), Vnode: op.GetVnode()}, certificate,
		int(op.GetLevel()), op.GetStart(), op.GetEnd(), maxDigestNodes)
	if err != nil {
		return nil, err
	}
	if err := f.checkCompared(quarantines, op.GetNamespace(), op.GetVnode()); err != nil {
		return nil, err
	}
	res := &replicav1.DigestResult{Next: next, Certificate: uint64(by), Nodes: make([]*replicav1.DigestNode, len(nodes))}
	for i, n := range nodes {
		res.Nodes[i] = &replicav1.DigestNode{Start: n.Start, Hash: n.Hash[:], Records: n.Records}
	}
	return &replicav1.Reply{Result: &replicav1.Reply_Digest{Digest: res}}, nil
}

// list returns records of this replica's own copy.
func (f *frame) list(c *replicav1.Call, op *replicav1.List) (*replicav1.Reply, error) {
	if err := f.check(c, op.GetNamespace(), op.GetVnode(), toCompare); err != nil {
		return nil, err
	}
	l := lister{limit: atMost(int(op.GetLimit()), maxListRecords), limitBytes: atMost(int(op.GetLimitBytes()), maxListBytes)}
	var err error
	quarantines := f.cfg.Store.Quarantines.Version()
	if op.GetPending() {
		l.entries = topology.Convert(f.cfg.Store.Pending.Of(op.GetNamespace(), []uint32{op.GetVnode()}), func(key []byte) *replicav1.Entry { return &replicav1.Entry{Key: key} })
	} else if len(op.GetKeys()) > 0 {
		err = l.named(f.cfg.Store, op)
	} else {
		err = f.cfg.Store.Scan(op.GetNamespace(), []uint32{op.GetVnode()}, op.GetStart(), op.GetEnd(), func(_ uint32, key, rec []byte) bool {
			return l.add(key, rec, op.GetHeaderOnly())
		})
	}
	if err = errors.Join(err, l.err); err != nil {
		return nil, err
	}
	if err := f.checkCompared(quarantines, op.GetNamespace(), op.GetVnode()); err != nil {
		return nil, err
	}
	return &replicav1.Reply{Result: &replicav1.Reply_List{List: &replicav1.ListResult{Entries: l.entries, Truncated: l.truncated}}}, nil
}

// spareBytes is how much a lister allocates at once for small records.
const spareBytes = 16 << 10

// lister collects the records of a List or a Scan.
type lister struct {
	entries                 []*replicav1.Entry
	truncated               bool
	limit, limitBytes, size int
	// read is the size of the whole records, and limitRead its limit, unless that is 0.
	read, limitRead int
	err             error
	// digest, unless it is nil, gets the keys and headers. With digestOnly there are no entries.
	digest     *xxhash.Digest
	digestOnly bool
	count      int
	// Entries and their bytes are cut from larger allocations. These are what is left of the last ones.
	spareEntries []replicav1.Entry
	spareBytes   []byte
}

// atMost returns the limit that a call asks for, within the replica's own. 0 asks for the replica's.
func atMost(asked, most int) int { return min(cmp.Or(asked, most), most) }

// named adds the records of the named keys until the result is full.
func (l *lister) named(store *storage.Store, op *replicav1.List) error {
	for _, key := range op.GetKeys() {
		rec, err := store.Get(op.GetNamespace(), op.GetVnode(), key)
		if errors.Is(err, storage.ErrNotFound) {
			continue
		}
		if err != nil || !l.add(key, rec, op.GetHeaderOnly()) {
			return err
		}
	}
	return nil
}

// add adds a record, and reports whether the result was not full.
func (l *lister) add(key, rec []byte, headerOnly bool) bool {
	if l.count >= l.limit || l.size >= l.limitBytes || l.limitRead > 0 && l.read >= l.limitRead {
		l.truncated = true
		return false
	}
	l.count, l.read = l.count+1, l.read+len(key)+len(rec)
	if l.digest != nil {
		l.digest.Write(key)
		if l.digest.Write(rec[:min(len(rec), record.MaxHeaderLen)]); l.digestOnly {
			return true
		}
	}
	if headerOnly {
		if rec, l.err = header(rec); l.err != nil {
			return false
		}
	}
	expected := len(l.entries) + 1
	if l.limit <= 256 { // a short page is mostly filled
		expected = l.limit - len(l.entries)
	}
	if len(l.spareEntries) == 0 {
		l.entries = slices.Grow(l.entries, min(expected, 256))
		l.spareEntries = make([]replicav1.Entry, min(expected, 256))
	}
	n := len(key) + len(rec)
	if len(l.spareBytes) < n {
		l.spareBytes = make([]byte, n*min(expected, max(spareBytes/n, 1)))
	}
	e := &l.spareEntries[0]
	e.Key, e.Record = append(l.spareBytes[:0:len(key)], key...), append(l.spareBytes[len(key):len(key):n], rec...)
	l.entries, l.spareEntries, l.spareBytes = append(l.entries, e), l.spareEntries[1:], l.spareBytes[n:]
	l.size += n
	return true
}

// held returns the places in which this node has records, or has made promises.
func (f *frame) held(op *replicav1.Held) (*replicav1.Reply, error) {
	list := f.cfg.Store.HeldFrom
	if op.GetPromised() {
		list = f.cfg.Store.PromisedFrom
	}
	quarantines := f.cfg.Store.Quarantines.Version()
	places, more, err := list(storage.Listing{
		From: storage.Place{Namespace: op.GetNamespace(), Vnode: op.GetVnode()}, OneVnode: op.GetOneVnode(), Limit: maxHeldPlaces,
	})
	if err != nil {
		return nil, err
	}
	res := &replicav1.HeldResult{
		Epoch: f.topology.Epoch, Truncated: more, Damaged: len(f.cfg.Store.Quarantines.List()) > 0 || f.cfg.Store.Quarantines.Version() != quarantines,
	}
	for _, p := range places {
		res.Namespaces, res.Vnodes = append(res.Namespaces, p.Namespace), append(res.Vnodes, p.Vnode)
	}
	return &replicav1.Reply{Result: &replicav1.Reply_Held{Held: res}}, nil
}
