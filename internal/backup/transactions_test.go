package backup_test

import (
	"slices"
	"testing"
	"time"

	"github.com/kvasirdb/kvasir/client"
	"github.com/kvasirdb/kvasir/internal/backup"
	"github.com/kvasirdb/kvasir/internal/core/hlc"
)

// Times are seconds after the moment of an empty backup. The restore is to second 5, after an older backup was deleted.
func TestRestoresKeepTransactionsWhole(t *testing.T) {
	type segment struct {
		from, to, readAt, wholeBy int64
		writes                    map[string]int64
	}
	for name, segments := range map[string][]segment{
		"format 4 has half of one in a later segment": {
			{from: 0, to: 6, wholeBy: 12, writes: map[string]int64{"x": 4}},
			{from: 6, to: 12, wholeBy: 18, writes: map[string]int64{"y": 4, "of no transaction": 3}},
		},
		"one was decided after the backup, and stands before it": {
			{from: -20, to: -10, readAt: -4, writes: map[string]int64{"known to the backup": -15}},
			{from: -10, to: -1, readAt: 5, writes: map[string]int64{"x": -2, "y": -2}},
			{from: -1, to: 6, readAt: 12, writes: map[string]int64{"y": 3}},
		},
	} {
		t.Run(name, func(t *testing.T) {
			ctx, r := t.Context(), openEmpty(t, &memory{files: map[string][]byte{}}, nil)
			feed := newLogged(5)
			old := feed.mustBackUp(t, r)
			var base *backup.Manifest
			var err error
			feed.ticking(func() {
				shop := backup.Namespace{Name: "shop", Feed: feed, Settings: []byte(`{"conditional": true}`)}
				base, err = r.Create(ctx, []backup.Namespace{shop}, nil, store{}.read, &backup.Progress{})
			})
			if err == nil {
				base, err = r.Backup(ctx, base.ID)
			}
			if err != nil {
				t.Fatal(err)
			}
			ns := base.Namespace("shop")
			at := func(second int64) hlc.Timestamp { return hlc.At(ns.Moment.Time.Millis() + 1000*second) }
			for _, s := range segments {
				var changes []client.Change
				for key, second := range s.writes {
					changes = append(changes, client.Change{Kind: client.Stored, Key: []byte(key), Version: client.Version{Timestamp: uint64(at(second)), Incarnation: 3}, Timestamp: uint64(at(second))})
				}
				if err := r.PutSegment(ctx, ns, at(s.from), at(s.to), backup.SegmentHead{ReadAt: at(s.readAt), WholeBy: at(s.wholeBy)}, changes...); err != nil {
					t.Fatal(err)
				}
			}
			if _, err := r.Delete(ctx, []string{old.ID}, time.Now()); err != nil {
				t.Fatal(err)
			}
			p, err := r.PointAt(ctx, []*backup.Manifest{base}, "shop", at(5).Time())
			if err != nil {
				t.Fatal(err)
			}
			var keys []string
			for rec, err := range r.RecordsAt(ctx, p, nil) {
				if err != nil {
					t.Fatal(err)
				}
				keys = append(keys, string(rec.Key))
			}
			if !slices.Equal(keys, []string{"x", "y"}) {
				t.Errorf("got the keys %q, want x and y", keys)
			}
		})
	}
}
