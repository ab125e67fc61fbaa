package client

import (
	"context"
	"fmt"
	"iter"
	"sync"

	kvv1 "github.com/kvasirdb/kvasir/proto/kvasir/kv/v1"
)

// Scan returns the records of a range in the order of their keys. In a conditional namespace they are a snapshot: one state, with whole
// transactions and every write that was acknowledged before. In a plain namespace, with NoSnapshot, or with an R below a majority, each
// record is as new as one that Get returns during the scan. The deadline of ctx is for the whole scan. Scan uses the options R, Repair,
// Reverse, At, NoSnapshot and Namespace.
//
//	for rec, err := range c.Scan(ctx, client.Range{Prefix: []byte("user/")}) {
//		if err != nil {
//			return err
//		}
//		fmt.Printf("%s = %s\n", rec.Key, rec.Value)
//	}
func (c *Client) Scan(ctx context.Context, r Range, opts ...CallOption) iter.Seq2[Record, error] {
	return func(yield func(Record, error) bool) {
		cc, err := c.scanConfig(r, opts)
		if err != nil {
			yield(Record{}, err)
			return
		}
		var keeping, reading sync.WaitGroup
		defer keeping.Wait()
		defer reading.Wait()
		ctx, cancel := context.WithCancel(ctx)
		defer cancel()
		next := c.scanPage(ctx, r, cc, &kvv1.ScanRequest{LargePages: true, TakeSnapshot: cc.Snapshot == 0 && !cc.NoSnapshot})
		cc.Snapshot = uint64(next.snapshot)
		if next.snapshot != 0 {
			at := At(next.snapshot)
			keeping.Go(func() { c.keepAlive(ctx, Namespace(cc.Namespace), at) })
		}
		read := func() { next = c.scanPage(ctx, r, cc, &kvv1.ScanRequest{LargePages: true, ResumeToken: next.token}) }
		for first := true; next.err == nil; first = false {
			records, last := next.records, len(next.token) == 0
			// A caller that has used a whole page will probably use the next one, too. So that is read meanwhile.
			if !first && !last {
				reading.Go(read)
			}
			for _, rec := range records {
				if !yield(rec, nil) {
					return
				}
			}
			if last {
				return
			}
			if reading.Wait(); first {
				read()
			}
		}
		yield(Record{}, next.err)
	}
}

func (c *Client) scanConfig(r Range, opts []CallOption) (*callConfig, error) {
	if r.Limit < 0 {
		return nil, fmt.Errorf("%w: limit is %d: want 0 (all) or more", ErrInvalidArgument, r.Limit)
	}
	return c.config("a scan", ofRanges|withReverse|withSnapshot, opts)
}

// scannedPage is a page of a scan, or why there is none.
type scannedPage struct {
	records  []Record
	token    []byte
	snapshot Snapshot
	err      error
}

// scanPage reads a page. which has the fields of the request that differ between the pages of a scan.
func (c *Client) scanPage(ctx context.Context, r Range, cc *callConfig, which *kvv1.ScanRequest) scannedPage {
	a, err := c.do(ctx, request{
		method: "Scan",
		key:    c.partitionOf(cc.Namespace, r), namespace: cc.Namespace, retry: true,
		make: func(epoch, clientToken uint64) *kvv1.SessionCall {
			return &kvv1.SessionCall{Request: &kvv1.SessionCall_Scan{Scan: &kvv1.ScanRequest{
				Namespace: cc.Namespace, Prefix: r.Prefix, Start: r.Start, End: r.End, Limit: uint64(r.Limit), Fallback: cc.Fallback,
				KeysOnly: r.KeysOnly, ReadQuorum: cc.R, ReadRepair: cc.Repair, Token: clientToken, Epoch: epoch,
				Reverse: cc.Reverse, Raw: cc.Raw, Labels: true, ByVnodes: cc.ByVnodes, Snapshot: cc.Snapshot,
				ResumeToken: which.GetResumeToken(), LargePages: which.GetLargePages(), TakeSnapshot: which.GetTakeSnapshot(),
			}}}
		},
	})
	if err != nil {
		return scannedPage{err: err}
	}
	s := a.reply.GetScan()
	records := make([]Record, 0, len(s.GetRecords()))
	for _, rec := range s.GetRecords() {
		records = append(records, Record{
			Key: rec.GetKey(), Value: rec.GetValue(), Version: versionFromProto(rec.GetVersion()), ExpiresAt: expiry(rec.GetExpiresAtMs()),
			Type: collectionType(rec.GetType()),
		})
	}
	return scannedPage{records: records, token: s.GetResumeToken(), snapshot: Snapshot(s.GetSnapshot())}
}
