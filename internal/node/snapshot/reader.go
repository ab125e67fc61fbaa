package snapshot

import (
	"context"
	"fmt"
	"slices"

	"golang.org/x/sync/errgroup"

	"github.com/kvasirdb/kvasir/internal/core/hlc"
	"github.com/kvasirdb/kvasir/internal/core/record"
	"github.com/kvasirdb/kvasir/internal/core/snapshot"
	replicav1 "github.com/kvasirdb/kvasir/proto/kvasir/replica/v1"
)

const (
	// lookupKeys is how many keys one call names.
	lookupKeys = 512
	// maxDisputes is how many registers are read at a time for their lineage.
	maxDisputes = 32
)

// imageReader implements snapshot.Images for a capture.
type imageReader struct {
	*capture
	ctx context.Context
}

// lookUp returns the records of some keys in the image of a node.
func (r imageReader) lookUp(ctx context.Context, node uint64, keys [][]byte, headerOnly bool) (records []record.Record, _ error) {
	for size := 0; len(records) < len(keys); {
		next := keys[len(records):min(len(records)+lookupKeys, len(keys))]
		found, err := lookUpImage.call(ctx, r.Taker, node, &replicav1.LookupRequest{Id: r.id, Keys: next, HeaderOnly: headerOnly})
		if err != nil {
			return nil, err
		}
		for _, encoded := range found.GetRecords() {
			var rec record.Record
			if len(encoded) > 0 {
				rec, err = record.Decode(encoded)
			}
			if size += len(encoded); err == nil && size > r.OverlayBytes {
				err = fmt.Errorf("more than %d MiB of writes were under way", r.OverlayBytes>>20)
			}
			if err != nil {
				return nil, err
			}
			records = append(records, rec)
		}
	}
	return records, nil
}

func (r imageReader) Headers(keys [][]byte) ([][]snapshot.Held, error) {
	if len(keys) == 0 {
		return nil, nil
	}
	wanted, members := map[uint64][][]byte{}, make([][]candidate, len(keys))
	for i, key := range keys {
		v := r.topology.VnodeOf(r.namespace, key)
		if r.candidates[v] == nil {
			return nil, errOtherVnode
		}
		members[i] = r.membersOf(v)
		for _, n := range members[i] {
			wanted[n.node] = append(wanted[n.node], key)
		}
	}
	replies, err := step(r.ctx, r.capture, callGrace, func(ctx context.Context, node uint64) ([]record.Record, error) {
		return r.lookUp(ctx, node, wanted[node], true)
	})
	if err != nil {
		return nil, err
	}
	all := make([][]snapshot.Held, len(keys))
	for i := range keys {
		for _, n := range members[i] {
			if records, replied := replies[n.node]; replied {
				all[i] = append(all[i], snapshot.Held{Node: n.node, Role: n.role, Record: records[0]})
				replies[n.node] = records[1:]
			}
		}
	}
	return all, nil
}

func (r imageReader) Records(keys [][]byte, nodes []uint64) ([]record.Record, error) {
	indexes := map[uint64][]int{}
	for i, node := range nodes {
		indexes[node] = append(indexes[node], i)
	}
	all := make([]record.Record, len(keys))
	reads, ctx := errgroup.WithContext(r.ctx)
	for node, own := range indexes {
		reads.Go(func() error {
			var wanted [][]byte
			for _, i := range own {
				wanted = append(wanted, keys[i])
			}
			records, err := r.lookUp(ctx, node, wanted, false)
			if err != nil {
				return r.describe(node, err)
			}
			for j, i := range own {
				all[i] = records[j]
			}
			return nil
		})
	}
	if err := reads.Wait(); err != nil {
		return nil, err
	}
	return all, nil
}

func (r imageReader) Lineage(registers [][]byte) ([]record.Version, snapshot.Parents, error) {
	decided := make([]record.Version, len(registers))
	reads, ctx := errgroup.WithContext(r.ctx)
	reads.SetLimit(maxDisputes)
	for i, key := range registers {
		reads.Go(func() (err error) {
			decided[i], err = r.Decided(ctx, r.namespace, key)
			return err
		})
	}
	if err := reads.Wait(); err != nil {
		return nil, nil, err
	}
	replies, err := step(r.ctx, r.capture, callGrace, func(ctx context.Context, node uint64) (*replicav1.ListParentsResponse, error) {
		return listParents.call(ctx, r.Taker, node, &replicav1.ListParentsRequest{Id: r.id})
	})
	parents := snapshot.Parents{}
	for _, reply := range replies {
		for n := range slices.Chunk(reply.GetVersions(), 4) {
			parents[record.Version{Time: hlc.Timestamp(n[0]), Incarnation: n[1]}] = record.Version{Time: hlc.Timestamp(n[2]), Incarnation: n[3]}
		}
	}
	return decided, parents, err
}
