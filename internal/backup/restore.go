package backup

import (
	"bytes"
	"context"
	"iter"
	"time"

	"golang.org/x/sync/errgroup"

	"github.com/kvasirdb/kvasir/client"
)

// Records are restored in lots, several at a time. A lot of small records has several for each vnode, which share a write.
const (
	lotBytes   = 1 << 20
	lotRecords = 4096
	lotsAtOnce = 6
	// partsAtOnce is how many parts may be incomplete behind the one whose records are sent. Reached relies on it.
	partsAtOnce = 4
)

// Store is the part of client.Client that restores need.
type Store interface {
	Restore(ctx context.Context, records []client.Record, opts ...client.CallOption) error
	Scan(ctx context.Context, r client.Range, opts ...client.CallOption) iter.Seq2[client.Record, error]
}

// sentLot is a lot that was sent. stored gets its error, or nil, once the lot is stored.
type sentLot struct {
	firstPart int
	stored    chan error
}

// Restore stores records in a namespace, which should be new, with the versions that they had. It leaves out those that have
// expired. A record is sent once the records of all parts are stored that are more than partsAtOnce before its own.
func Restore(ctx context.Context, c Store, records iter.Seq2[Record, error], into string, p *Progress) error {
	jobs, ctx := errgroup.WithContext(ctx)
	jobs.SetLimit(lotsAtOnce)
	var lot []client.Record
	var sent []sentLot
	size, firstPart, lastPart, now := 0, 0, 0, time.Now().UnixMilli()
	send := func() error {
		for len(sent) > 0 && sent[0].firstPart < lastPart-partsAtOnce {
			if err := <-sent[0].stored; err != nil {
				return err
			}
			sent = sent[1:]
		}
		some, bytes, stored := lot, size, make(chan error, 1)
		sent = append(sent, sentLot{firstPart, stored})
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
		// A lot may be stored in part, so Reached must not find a record of it too far behind its first one.
		if n := int(rec.size()); err == nil && len(lot) > 0 && (size+n > lotBytes || len(lot) == lotRecords || rec.part > firstPart+partsAtOnce) {
			err = send()
		}
		if err != nil {
			if failed := jobs.Wait(); failed != nil {
				return failed // the reason why ctx has ended
			}
			return err
		}
		if len(lot) == 0 {
			firstPart = rec.part
		}
		lot, size, lastPart = append(lot, rec.Client()), size+int(rec.size()), rec.part
	}
	// If send fails, a lot has failed. That lot may only have been cancelled because of another one, whose error Wait returns.
	_ = send()
	return jobs.Wait()
}

// Position is where a restore continues that was interrupted.
type Position struct {
	// Start is the first key of a part, or nil for the beginning.
	Start []byte
	// Bytes is the size of what is stored already.
	Bytes int64
}

// Reached finds out how far an interrupted Restore into a namespace came. All records before the position are stored.
//
// Nothing notes the progress of a restore, so that it can continue from any machine. The last part with a stored record tells it:
// at most partsAtOnce parts before that one are incomplete. If the namespace has records that are not from the backup, they say
// nothing, and the position is the beginning.
func (r *Repository) Reached(ctx context.Context, c Store, ns *Namespace, prefix []byte, into string) (Position, error) {
	var parts []Position
	size := int64(0)
	for p, err := range r.partsWith(ctx, ns, prefix) {
		if err != nil {
			return Position{}, err
		}
		parts = append(parts, Position{p.From, size})
		size += p.Bytes
	}
	var last client.Record
	end := 0 // of the parts that have a stored record in them or behind them
	for none := len(parts); end < none; {
		middle := (end + none) / 2
		found := false
		for rec, err := range c.Scan(ctx, client.Range{Prefix: prefix, Start: parts[middle].Start, Limit: 1, KeysOnly: true}, client.Namespace(into)) {
			if err != nil {
				return Position{}, err
			}
			last, found = rec, true
		}
		if found {
			end = middle + 1
		} else {
			none = middle
		}
	}
	if end-1 <= partsAtOnce {
		return Position{}, nil
	}
	for rec, err := range r.RecordsFrom(ctx, ns, prefix, parts[end-1].Start) {
		if err != nil {
			return Position{}, err
		}
		if order := bytes.Compare(rec.Key, last.Key); order > 0 {
			break
		} else if order == 0 && uint64(rec.Version.Time) == last.Version.Timestamp && rec.Version.Incarnation == last.Version.Incarnation {
			return parts[end-1-partsAtOnce], nil
		}
	}
	return Position{}, nil
}
