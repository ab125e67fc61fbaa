package backup

import (
	"context"
	"iter"
	"time"

	"golang.org/x/sync/errgroup"

	"github.com/kvasirdb/kvasir/client"
	"github.com/kvasirdb/kvasir/internal/sys/retry"
)

// Records are restored in batches, several at a time. Those of a batch that belong to one vnode share a write.
const (
	batchBytes    = 1 << 20
	batchRecords  = 4096
	batchesAtOnce = 6
	// stepsAtOnce is how many steps of a Plan may be incomplete behind the one whose records are sent. Plan.Continue relies on it.
	stepsAtOnce = 4
)

// Store is the part of client.Client that restores need.
type Store interface {
	Restore(ctx context.Context, records []client.Record, opts ...client.CallOption) error
	Scan(ctx context.Context, r client.Range, opts ...client.CallOption) iter.Seq2[client.Record, error]
}

// sentBatch is a batch that was sent. stored gets its error, or nil, once the batch is stored.
type sentBatch struct {
	firstStep int
	stored    chan error
}

// Restore stores records in a namespace, which should be new, with the versions that they had. It leaves out those that have
// expired. A record is sent once the records of all steps are stored that are more than stepsAtOnce before its own.
func Restore(ctx context.Context, c Store, records iter.Seq2[Record, error], into string, p *Progress) error {
	jobs, ctx := errgroup.WithContext(ctx)
	jobs.SetLimit(batchesAtOnce)
	var batch []client.Record
	var sent []sentBatch
	size, firstStep, lastStep, now := 0, 0, 0, time.Now()
	send := func() error {
		for len(sent) > 0 && sent[0].firstStep < lastStep-stepsAtOnce {
			if err := <-sent[0].stored; err != nil {
				return err
			}
			sent = sent[1:]
		}
		some, bytes, stored := batch, size, make(chan error, 1)
		sent = append(sent, sentBatch{firstStep, stored})
		batch, size = nil, 0
		jobs.Go(func() error {
			err := retry.On(ctx, func() error { return c.Restore(ctx, some, client.Namespace(into)) }, client.ErrTimeout, client.ErrOutcomeUnknown)
			if stored <- err; err != nil {
				return err
			}
			p.Records.Add(int64(len(some)))
			p.Bytes.Add(int64(bytes))
			return nil
		})
		return nil
	}
	for rec, err := range records {
		if err == nil {
			err = ctx.Err()
		}
		if err == nil && rec.Expired(now) {
			continue
		}
		// A batch may be stored in part, so Plan.Continue must not find a record of it too far behind its first one.
		if n := int(rec.size()); err == nil && len(batch) > 0 && (size+n > batchBytes || len(batch) == batchRecords || rec.step > firstStep+stepsAtOnce) {
			err = send()
		}
		if err != nil {
			if failed := jobs.Wait(); failed != nil {
				return failed // the reason why ctx has ended
			}
			return err
		}
		if len(batch) == 0 {
			firstStep = rec.step
		}
		batch, size, lastStep = append(batch, rec.Client()), size+int(rec.size()), rec.step
	}
	// If send fails, a batch has failed. That batch may only have been cancelled because of another one, whose error Wait returns.
	_ = send()
	return jobs.Wait()
}
