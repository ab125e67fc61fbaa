package backup_test

import (
	"context"
	"errors"
	"iter"
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"github.com/kvasirdb/kvasir/client"
	"github.com/kvasirdb/kvasir/internal/backup"
	"github.com/kvasirdb/kvasir/internal/core/hlc"
)

// torn is the feed of a conditional namespace whose watermarks are 5 s old. It delivers the second half of the transaction of
// each write 3 s late, beside a late write that belongs to no transaction.
type torn struct{ *logged }

func (torn) HasTransactions() bool { return true }

func (f torn) Changes(ctx context.Context, from backup.Mark) iter.Seq2[client.Change, error] {
	return func(yield func(client.Change, error) bool) {
		late := map[int64][]client.Change{} // by the second of the watermark that they precede
		for c, err := range f.logged.Changes(ctx, from) {
			at := hlc.Timestamp(c.Timestamp)
			second := at.Millis() / 1000
			if err == nil && c.Kind == client.Watermark {
				c.Now = uint64(hlc.At(at.Millis() + 5000))
				for _, l := range late[second] {
					if !yield(l, nil) {
						return
					}
				}
			} else if err == nil {
				c.Kind, c.Key = client.Stored, []byte("first half")
				half, other := c, c
				half.Key, half.Late = []byte("second half"), true
				other.Key, other.Late, other.Timestamp = []byte("other"), true, c.Timestamp-1
				late[second+4] = append(late[second+4], half, other)
			}
			if !yield(c, err) {
				return
			}
		}
	}
}

func wantBothHalves(t *testing.T, records iter.Seq2[backup.Record, error]) {
	t.Helper()
	var keys []string
	for rec, err := range records {
		if err != nil {
			t.Fatal(err)
		}
		keys = append(keys, string(rec.Key))
	}
	if want := []string{"first half", "second half"}; !slices.Equal(keys, want) {
		t.Errorf("got the keys %q, want %q", keys, want)
	}
}

// busy writes once more just before the time that a backup ends with.
type busy struct {
	torn
	scanned bool
}

func (f *busy) Now(context.Context) (hlc.Timestamp, error) {
	if !f.scanned {
		return f.torn.Now(context.Background())
	}
	end := hlc.At(f.now.Millis() + 1000)
	go func() { // once the backup knows its end
		time.Sleep(time.Second)
		f.second(1, 1)
		for range 10 {
			f.second(0, 0)
		}
	}()
	return end, nil
}

func TestABackupWaitsForTheRestOfATransaction(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		ctx, feed, r := context.Background(), &busy{torn: torn{newLogged(5)}}, openEmpty(t, &memory{files: map[string][]byte{}}, nil)
		m, err := r.Create(ctx, []backup.Namespace{{Name: "shop", Feed: feed}}, nil, func(ctx context.Context, _ string) iter.Seq2[backup.Record, error] {
			feed.scanned = true
			return store{}.read(ctx, "")
		}, &backup.Progress{})
		if err != nil {
			t.Fatal(err)
		}
		wantBothHalves(t, r.Records(ctx, m.Namespace("shop"), nil))
	})
}

func TestAMomentGetsTheRestOfATransactionFromLaterSegments(t *testing.T) {
	ctx, l, r := context.Background(), newLogged(5), openEmpty(t, &memory{files: map[string][]byte{}}, nil)
	base := l.mustBackUp(t, r)
	l.second(1, 1)
	at := l.now.Time().Add(-time.Millisecond)
	for range 10 {
		l.second(0, 0)
	}
	archiving, cancel := context.WithCancel(ctx)
	defer cancel()
	err := r.Archive(archiving, &backup.Namespace{Name: "shop", Feed: torn{l}}, base.Namespace("shop").Moment, 0, func(s backup.Stretch) {
		if s.To >= l.now {
			cancel()
		}
	})
	if !errors.Is(err, context.Canceled) {
		t.Fatal(err)
	}
	p, err := r.PointAt(ctx, []*backup.Manifest{base}, "shop", at)
	if err != nil {
		t.Fatal(err)
	}
	wantBothHalves(t, r.RecordsAt(ctx, p, nil))
}
