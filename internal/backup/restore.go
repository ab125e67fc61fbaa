package backup

import (
	"context"
	"iter"
	"time"

	"golang.org/x/sync/errgroup"

	"github.com/kvasirdb/kvasir/client"
)

// Records are restored in lots, several at a time. Those of a lot that belong to one vnode share a write.
const (
	lotBytes   = 1 << 20
	lotRecords = 4096
	lotsAtOnce = 6
	// stepsAtOnce is how many steps of a Plan may be incomplete behind the one whose records are sent. Plan.Continue relies on it.
	stepsAtOnce = 4
)

// Store is the part of client.Client that restores need.
type Store interface {
	Restore(ctx context.Context, records []client.Record, opts ...client.CallOption) error
	Scan(ctx context.Context, r client.Range, opts ...client.CallOption) iter.Seq2[client.Record, error]
}

// sentLot is a lot that was sent. stored gets its error, or nil, once the lot is stored.
type sentLot struct {
	firstStep int
	stored    chan error
}

// Restore stores records in a namespace, which should be new, with the versions that they had. It leaves out those that have
// expired. A record is sent once the records of all steps are stored that are more than stepsAtOnce before its own.
func Restore(ctx context.Context, c Store, records iter.Seq2[Record, error], into string, p *Progress) error {
	jobs, ctx := errgroup.WithContext(ctx)
	jobs.SetLimit(lotsAtOnce)
	var lot []client.Record
	var sent []sentLot
	size, firstStep, lastStep, now := 0, 0, 0, time.Now().UnixMilli()
	send := func() error {
		for len(sent) > 0 && sent[0].firstStep < lastStep-stepsAtOnce {
			if err := <-sent[0].stored; err != nil {
				return err
			}
			sent = sent[1:]
		}
		some, bytes, stored := lot, size, make(chan error, 1)
		sent = append(sent, sentLot{firstStep, stored})
		lot, size = nil, 0
		jobs.Go(func() error {
			err := c.Restore(ctx, some, client.Namespace(into))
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
		if err == nil && rec.ExpiresAt != 0 && rec.ExpiresAt <= now {
			continue
		}
		// A lot may be stored in part, so Plan.Continue must not find a record of it too far behind its first one.
		if n := int(rec.size()); err == nil && len(lot) > 0 && (size+n > lotBytes || len(lot) == lotRecords || rec.step > firstStep+stepsAtOnce) {
			err = send()
		}
		if err != nil {
			if failed := jobs.Wait(); failed != nil {
				return failed // the reason why ctx has ended
			}
			return err
		}
		if len(lot) == 0 {
			firstStep = rec.step
		}
		lot, size, lastStep = append(lot, rec.Client()), size+int(rec.size()), rec.step
	}
	// If send fails, a lot has failed. That lot may only have been cancelled because of another one, whose error Wait returns.
	_ = send()
	return jobs.Wait()
}
