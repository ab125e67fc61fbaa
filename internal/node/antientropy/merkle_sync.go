package antientropy

import (
	"context"
	"fmt"
	"slices"
	"time"

	"google.golang.org/grpc/codes"

	"github.com/kvasirdb/kvasir/internal/core/hlc"
	"github.com/kvasirdb/kvasir/internal/core/metamorphic"
	"github.com/kvasirdb/kvasir/internal/core/mutant"
	"github.com/kvasirdb/kvasir/internal/core/record"
	"github.com/kvasirdb/kvasir/internal/core/topology"
	"github.com/kvasirdb/kvasir/internal/node/replica"
	"github.com/kvasirdb/kvasir/internal/node/storage"
	"github.com/kvasirdb/kvasir/internal/transport/kverror"
	replicav1 "github.com/kvasirdb/kvasir/proto/kvasir/replica/v1"
)

const (
	// callTimeout bounds one call to a replica. The first comparison after a start reads a whole vnode.
	callTimeout = 30 * time.Second
	// batchBytes and batchKeys bound what is fetched and joined in one call.
	batchBytes = 512 << 10
)

var batchKeys = metamorphic.Limit("antientropy.batchKeys", 1024, 3)

// Outcome is the result of comparing two replicas.
type Outcome struct {
	// Equal is set if they held the same records, apart from those that a certificate allows to remove.
	Equal bool
	// Sent and Received count the records that the peer and this node now have, and of which they had none or older
	// ones.
	Sent, Received int
	// Records is how many records this node holds.
	Records uint64
}

// comparison is one comparison of this node's copy of a place with a peer's.
type comparison struct {
	r           *Repairer
	topology    *topology.Topology
	place       storage.Place
	peer        uint64
	certificate hlc.Timestamp
	readAt      hlc.Timestamp
	out         Outcome
	// needsPaxos is set if a record must not be copied only because it is greater: see needsPaxos.
	needsPaxos bool
}

// needsPaxos reports whether a place belongs to a conditional namespace. There, a record may have been accepted by one replica and never
// be decided.
func needsPaxos(t *topology.Topology, p storage.Place) bool {
	ns := t.NamespaceByID(p.Namespace)
	return ns != nil && ns.Conditional && !mutant.On("undecided-copied")
}

// Sync compares this node's copy of a place with a peer's by their Merkle trees, and exchanges what differs. When it returns, both
// copies have the join of all records that either had when it began, on disk. Errors are those of the replicas.
func (r *Repairer) Sync(ctx context.Context, t *topology.Topology, place storage.Place, peer uint64) (Outcome, error) {
	c := comparison{r: r, topology: t, place: place, peer: peer, readAt: r.cfg.Clock(), needsPaxos: needsPaxos(t, place)}
	spans, err := c.descendMerkleTrees(ctx)
	if err != nil {
		return c.out, err
	}
	c.out.Equal = len(spans) == 0
	for _, s := range spans {
		if err := c.repair(ctx, s); err != nil {
			return c.out, err
		}
	}
	return c.out, nil
}

// descendMerkleTrees follows both trees from the root to the leaves that differ.
func (c *comparison) descendMerkleTrees(ctx context.Context) ([]span, error) {
	spans := []span{{}}
	for level := storage.Root; level >= storage.Leaves; level-- {
		var next []span
		for _, s := range spans {
			differ, err := c.differ(ctx, level, s)
			if err != nil {
				return nil, err
			}
			next = append(next, differ...)
		}
		spans = next
	}
	return spans, nil
}

// differ returns the parts of a span in which the nodes of a level differ.
func (c *comparison) differ(ctx context.Context, level int, s span) ([]span, error) {
	// The peer may know a later certificate. This node's hashes must then be by that, too.
	theirs, err := c.merkleNodes(ctx, c.peer, level, s)
	if err != nil {
		return nil, err
	}
	mine, err := c.merkleNodes(ctx, c.r.cfg.Self, level, s)
	if err != nil {
		return nil, err
	}
	if level == storage.Root && len(mine) > 0 {
		c.out.Records = mine[0].GetRecords()
	}
	return differing(mine, theirs, s), nil
}

// merkleNodes returns a replica's nodes of a level in a span.
func (c *comparison) merkleNodes(ctx context.Context, node uint64, level int, s span) (nodes []*replicav1.DigestNode, err error) {
	for start := s.start; ; {
		reply, err := call(ctx, c.r.cfg.Peers, c.topology, node, &replicav1.Call{Operation: &replicav1.Call_Digest{Digest: &replicav1.Digest{
			Namespace: c.place.Namespace, Vnode: c.place.Vnode, Certificate: uint64(c.certificate), Level: uint32(level), Start: start, End: s.end,
		}}})
		if err != nil {
			return nil, err
		}
		d := reply.GetDigest()
		c.certificate = max(c.certificate, hlc.Timestamp(d.GetCertificate()))
		nodes = append(nodes, d.GetNodes()...)
		if len(d.GetNext()) == 0 {
			return nodes, nil
		}
		start = d.GetNext()
	}
}

// repair brings both copies of a span to the join of the two.
func (c *comparison) repair(ctx context.Context, s span) error {
	if _, err := c.repairHeaders(ctx, s); err != nil {
		return err
	}
	// Usually they are equal now. If not, a client is writing, or records with equal headers have different bytes.
	differ, err := c.differ(ctx, storage.Leaves, s)
	if err != nil {
		return err
	}
	for _, d := range differ {
		found, err := c.repairHeaders(ctx, d)
		if err == nil && found == 0 && !c.needsPaxos { // versions of conditional namespaces have one record each
			err = c.exchangeAll(ctx, d)
		}
		if err != nil {
			return err
		}
	}
	return nil
}

// repairHeaders compares the record headers of a span, and copies the newer record of each key to the other side. It
// returns how many keys differed.
func (c *comparison) repairHeaders(ctx context.Context, s span) (found int, err error) {
	for start := s.start; ; {
		mine, next, err := c.headers(ctx, c.r.cfg.Self, start, s.end)
		if err != nil {
			return found, err
		}
		upto := s.end
		if next != nil {
			upto = next
		}
		var theirs []*replicav1.Entry
		for from := start; ; {
			page, more, err := c.headers(ctx, c.peer, from, upto)
			if err != nil {
				return found, err
			}
			theirs, from = append(theirs, page...), more
			if more == nil {
				break
			}
			// The peer has many more records than this node. The next iteration compares the rest.
			if len(theirs) >= 16*batchKeys {
				upto, next = more, more
				break
			}
		}
		for len(mine) > 0 && len(upto) > 0 && string(mine[len(mine)-1].GetKey()) >= string(upto) {
			mine = mine[:len(mine)-1]
		}
		d, err := compare(mine, theirs, c.certificate)
		if err != nil {
			return found, kverror.Errorf(codes.DataLoss, kverror.ReasonCorrupt, "record header of vnode %d: %s", c.place.Vnode, err)
		}
		found += len(d.pull) + len(d.push)
		if err := c.exchange(ctx, d); err != nil {
			return found, err
		}
		if next == nil {
			return found, nil
		}
		start = next
	}
}

// exchangeAll joins all records of a span in both directions. It is for records with equal headers and different bytes.
func (c *comparison) exchangeAll(ctx context.Context, s span) error {
	for _, way := range [][2]uint64{{c.peer, c.r.cfg.Self}, {c.r.cfg.Self, c.peer}} {
		for start := s.start; ; {
			entries, next, err := c.list(ctx, way[0], &replicav1.List{Start: start, End: s.end, Limit: uint32(batchKeys), LimitBytes: batchBytes})
			if err != nil {
				return err
			}
			if err := c.join(ctx, way[1], entries); err != nil {
				return err
			}
			if next == nil {
				break
			}
			start = next
		}
	}
	return nil
}

// headers returns one page of a replica's record headers, and where the next begins.
func (c *comparison) headers(ctx context.Context, node uint64, start, end []byte) ([]*replicav1.Entry, []byte, error) {
	return c.list(ctx, node, &replicav1.List{Start: start, End: end, HeaderOnly: true, Limit: uint32(batchKeys)})
}

// list asks a replica for records. next is where the rest of the span begins, nil if there is none.
func (c *comparison) list(ctx context.Context, node uint64, op *replicav1.List) (entries []*replicav1.Entry, next []byte, err error) {
	op.Namespace, op.Vnode = c.place.Namespace, c.place.Vnode
	reply, err := call(ctx, c.r.cfg.Peers, c.topology, node, &replicav1.Call{Operation: &replicav1.Call_List{List: op}})
	if err != nil {
		return nil, nil, err
	}
	entries = reply.GetList().GetEntries()
	size := 0
	for _, e := range entries {
		size += len(e.GetKey()) + len(e.GetRecord())
	}
	if reply.GetList().GetTruncated() && len(entries) > 0 {
		next = append(append([]byte(nil), entries[len(entries)-1].GetKey()...), 0)
	}
	return entries, next, c.r.throttle(ctx, size)
}

// exchange fetches the records that are newer on the peer, and sends it those that are newer here.
func (c *comparison) exchange(ctx context.Context, d keyDiff) error {
	if c.needsPaxos {
		ns := c.topology.NamespaceByID(c.place.Namespace)
		var registers keyDiff
		d, registers = d.split(ns.IsRow) // only decided rows of partitions are stored, so they may be copied
		if err := c.decideByPaxos(ctx, registers); err != nil || mutant.On("rows-not-repaired") {
			return err
		}
	}
	received, err := c.move(ctx, c.peer, c.r.cfg.Self, d.pull)
	c.out.Received += received
	c.r.repaired(0, received)
	if err != nil {
		return err
	}
	sent, err := c.move(ctx, c.r.cfg.Self, c.peer, d.push)
	c.out.Sent += sent
	c.r.repaired(sent, 0)
	return err
}

// decideByPaxos has a majority decide on the keys that differ.
func (c *comparison) decideByPaxos(ctx context.Context, d keyDiff) error {
	if len(d.pull)+len(d.push) == 0 {
		return nil
	}
	err := c.r.cfg.Settle(ctx, c.place.Namespace, slices.Concat(d.pull, d.push), slices.Concat(d.pulled, d.pushed), c.r.cfg.Self, c.peer)
	if err != nil {
		return err
	}
	c.out.Received += len(d.pull)
	c.out.Sent += len(d.push)
	c.r.repaired(len(d.push), len(d.pull))
	return nil
}

// move joins one replica's records of some keys into another's.
func (c *comparison) move(ctx context.Context, from, to uint64, keys [][]byte) (moved int, err error) {
	for len(keys) > 0 {
		entries, next, err := c.list(ctx, from, &replicav1.List{Keys: keys[:min(batchKeys, len(keys))], LimitBytes: batchBytes})
		if err != nil {
			return moved, err
		}
		if err := c.join(ctx, to, entries); err != nil {
			return moved, err
		}
		moved += len(entries)
		taken := min(batchKeys, len(keys))
		if next != nil { // keys that were skipped are those that are gone
			last := string(entries[len(entries)-1].GetKey())
			for taken = 0; string(keys[taken]) != last; taken++ {
			}
			taken++
		}
		keys = keys[taken:]
	}
	return moved, nil
}

// join sends records to a replica, and returns when they are on its disk.
func (c *comparison) join(ctx context.Context, node uint64, entries []*replicav1.Entry) error {
	if mutant.On("expired-revived-by-repair") || mutant.On("repair-skips-tombstones") {
		entries = mutated(entries)
	}
	if len(entries) == 0 {
		return nil
	}
	_, err := call(ctx, c.r.cfg.Peers, c.topology, node, &replicav1.Call{Operation: &replicav1.Call_Apply{Apply: &replicav1.Apply{
		Namespace: c.place.Namespace, Vnode: c.place.Vnode, Source: replicav1.Source_SOURCE_REPAIR, Entries: entries,
		ReadAt: uint64(c.readAt), Certificate: uint64(c.certificate),
	}}})
	return err
}

// call makes a call to a replica, this node's own included, and waits for the reply.
func call(ctx context.Context, peers replica.Peers, t *topology.Topology, node uint64, c *replicav1.Call) (*replicav1.Reply, error) {
	ctx, cancel := context.WithTimeout(ctx, callTimeout)
	defer cancel()
	deadline, _ := ctx.Deadline()
	c.Epoch = t.Epoch
	reply, err := replica.Send(peers, node, c, deadline)(ctx)
	if err != nil {
		return nil, fmt.Errorf("%s: %w", t.NodeName(node), err)
	}
	return reply, nil
}

// mutated is what a planted bug makes of records.
func mutated(entries []*replicav1.Entry) (out []*replicav1.Entry) {
	for _, e := range entries {
		rec, err := record.Decode(e.GetRecord())
		if err == nil && rec.Kind == record.Tombstone && mutant.On("repair-skips-tombstones") {
			continue
		}
		if err == nil && rec.ExpiresAt != 0 && mutant.On("expired-revived-by-repair") {
			rec.ExpiresAt = 0
			e = &replicav1.Entry{Key: e.GetKey(), Record: record.Encode(rec)}
		}
		out = append(out, e)
	}
	return out
}
