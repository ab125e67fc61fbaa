package backup

import (
	"cmp"
	"context"
	"errors"
	"iter"
	"slices"
	"time"

	"github.com/cenkalti/backoff/v5"
	"golang.org/x/sync/errgroup"

	"github.com/kvasirdb/kvasir/client"
	"github.com/kvasirdb/kvasir/internal/core/topology"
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
//
// With the namespace's load order, which may be nil, it keeps all nodes busy: it gathers the records of several batches, and divides them by their
// replicas.
func Restore(ctx context.Context, c Store, records iter.Seq2[Record, error], into string, p *Progress, order *topology.LoadOrder) error {
	jobs, ctx := errgroup.WithContext(ctx)
	atOnce, gathered := batchesAtOnce, 1
	if order != nil && order.Sets() > 1 {
		atOnce, gathered = order.Batches(), order.Batches()/2
	}
	jobs.SetLimit(atOnce)
	var batch []Record
	var sent []sentBatch
	size, firstStep, lastStep, now := 0, 0, 0, time.Now()
	send := func() error {
		for len(sent) > 0 && sent[0].firstStep < lastStep-stepsAtOnce {
			if err := <-sent[0].stored; err != nil {
				return err
			}
			sent = sent[1:]
		}
		for _, b := range divide(batch, order) {
			stored := make(chan error, 1)
			sent = append(sent, sentBatch{firstStep, stored})
			jobs.Go(func() error {
				err := storeBatch(ctx, c, into, b.records)
				if stored <- err; err != nil {
					return err
				}
				p.Records.Add(int64(len(b.records)))
				p.Bytes.Add(int64(b.bytes))
				return nil
			})
		}
		batch, size = nil, 0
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
		if n := int(rec.size()); err == nil && len(batch) > 0 && (size+n > gathered*batchBytes || len(batch) == gathered*batchRecords || rec.step > firstStep+stepsAtOnce) {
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
		batch, size, lastStep = append(batch, rec), size+int(rec.size()), rec.step
	}
	// If send fails, a batch has failed. That batch may only have been cancelled because of another one, whose error Wait returns.
	_ = send()
	return jobs.Wait()
}

// restoreBatch is what one call stores. turn is how many of its replica set come before it.
type restoreBatch struct {
	records     []client.Record
	bytes, turn int
}

// divide returns batches whose records have the same replicas. The sets take turns.
func divide(records []Record, order *topology.LoadOrder) (all []*restoreBatch) {
	open := map[int]*restoreBatch{}
	for _, rec := range records {
		set, size := 0, int(rec.size())
		if order != nil {
			set = order.Set(rec.Key)
		}
		b := open[set]
		if full := b; b == nil || b.bytes+size > batchBytes || len(b.records) == batchRecords {
			if b = (&restoreBatch{}); full != nil {
				b.turn = full.turn + 1
			}
			open[set], all = b, append(all, b)
		}
		b.records, b.bytes = append(b.records, rec.Client()), b.bytes+size
	}
	slices.SortStableFunc(all, func(a, b *restoreBatch) int { return cmp.Compare(a.turn, b.turn) })
	return all
}

// storeBatch stores records, and repeats the request after a timeout, so that one slow moment does not end a long restore.
func storeBatch(ctx context.Context, c Store, into string, records []client.Record) error {
	pauses := &backoff.ExponentialBackOff{InitialInterval: time.Second, Multiplier: 2, MaxInterval: time.Minute}
	_, err := backoff.Retry(ctx, func() (any, error) {
		err := c.Restore(ctx, records, client.Namespace(into))
		if errors.Is(err, client.ErrTimeout) || errors.Is(err, client.ErrOutcomeUnknown) {
			return nil, err
		}
		return nil, backoff.Permanent(err)
	}, backoff.WithBackOff(pauses), backoff.WithMaxTries(5))
	return err
}
