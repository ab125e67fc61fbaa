package copier

import (
	"context"
	"time"

	"google.golang.org/grpc/codes"

	"github.com/kvasirdb/kvasir/client"
	"github.com/kvasirdb/kvasir/internal/core/hlc"
	"github.com/kvasirdb/kvasir/internal/core/parse"
	"github.com/kvasirdb/kvasir/internal/core/partition"
	"github.com/kvasirdb/kvasir/internal/core/record"
	"github.com/kvasirdb/kvasir/internal/core/topology"
	"github.com/kvasirdb/kvasir/internal/node/coordinator"
	"github.com/kvasirdb/kvasir/internal/transport/kverror"
	adminv1 "github.com/kvasirdb/kvasir/proto/kvasir/admin/v1"
)

// copied is a record of the source, or its deletion.
type copied = adminv1.CopiedRecords_Record

func copiedOf(key, value []byte, deleted bool, v client.Version, expiresAt time.Time) *copied {
	r := &copied{Key: key, Value: value, Deleted: deleted, Timestamp: v.Timestamp, Incarnation: v.Incarnation, ChangedMs: int64(v.Changed)}
	if !expiresAt.IsZero() {
		r.ExpiresAtMs = expiresAt.UnixMilli()
	}
	return r
}

func copiedOfRecord(r client.Record) *copied {
	return copiedOf(r.Key, r.Value, false, r.Version, r.ExpiresAt)
}

func versionOf(r *copied) record.Version {
	return record.Version{Time: hlc.Timestamp(r.Timestamp), Incarnation: r.Incarnation, Changed: r.ChangedMs}
}

func sizeOf(r *copied) int { return len(r.Key) + len(r.Value) + 32 }

// apply makes the target have some records of the source. scanned says that they are a page of the scan.
func (c *copier) apply(ctx context.Context, records []*copied, scanned bool) (err error) {
	if c.isClearing(records) {
		return c.clear(ctx, records[0])
	}
	fitting := records[:0:0]
	for _, r := range records {
		why := c.source.Unfit(c.target, r.Key, r.Value)
		switch {
		case why != "" && !r.Deleted:
			return kverror.Errorf(codes.FailedPrecondition, topology.ReasonCannotConvert, "key %s %s", parse.Quote(string(r.Key)), why)
		case why == "" && (c.target.HasHeads() || !c.source.HasHeads() || !partition.IsPage(r.Key)): // other pages are garbage
			fitting = append(fitting, r)
		}
	}
	if c.pages != nil {
		if fitting, err = c.pages.place(ctx, fitting); err != nil {
			return err
		}
	}
	return c.store(ctx, fitting, scanned)
}

// store writes records whose keys are those of the target.
func (c *copier) store(ctx context.Context, records []*copied, fresh bool) error {
	if len(records) == 0 {
		return nil
	}
	converted := topology.Convert(records, func(r *copied) coordinator.CopiedRecord {
		if r.Deleted {
			return coordinator.CopiedRecord{Key: r.Key, Record: record.Record{Version: versionOf(r), Kind: record.Tombstone}}
		}
		return coordinator.CopiedRecord{Key: r.Key, Record: record.Record{Version: versionOf(r), Kind: record.Value, Payload: r.Value, ExpiresAt: r.ExpiresAtMs}}
	})
	return c.insist(ctx, func(ctx context.Context) error { return c.Coordinator.Copy(ctx, c.target.ID, c.term, converted, fresh) })
}
