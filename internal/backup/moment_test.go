package backup_test

import (
	"context"
	"errors"
	"fmt"
	"iter"
	"math/rand/v2"
	"net/http"
	"slices"
	"strconv"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/kvasirdb/kvasir/client"
	"github.com/kvasirdb/kvasir/internal/backup"
	"github.com/kvasirdb/kvasir/internal/core/hlc"
	"github.com/kvasirdb/kvasir/internal/core/record"
	"github.com/kvasirdb/kvasir/internal/test/harness/slow"
)

// logged is a namespace with a feed. Its time passes by a second with each call of second, and not otherwise.
type logged struct {
	id  uint32
	rng *rand.Rand
	mu  sync.Mutex
	// changed is closed and replaced when the log grows.
	changed chan struct{}
	log     []client.Change
	now     hlc.Timestamp
	// trimmed is up to when the log lacks changes, and gone what Check returns.
	trimmed hlc.Timestamp
	gone    error
	present store
}

func newLogged(id uint32) *logged {
	return &logged{id: id, rng: rand.New(rand.NewPCG(7, uint64(id))), changed: make(chan struct{}), now: hlc.At(1_800_000_000_000), present: store{}}
}

// second makes some writes among some keys, and then a watermark.
func (l *logged) second(writes, keys int) {
	l.mu.Lock()
	defer l.mu.Unlock()
	end := hlc.At(l.now.Millis() + 1000)
	for i := range writes {
		at := l.now + (end-l.now)/hlc.Timestamp(writes+1)*hlc.Timestamp(i+1)
		key := fmt.Sprintf("k%06d", l.rng.IntN(keys))
		c := client.Change{Kind: client.Stored, Key: []byte(key), Version: client.Version{Timestamp: uint64(at), Incarnation: 3}, Timestamp: uint64(at)}
		switch old, ok := l.present[key]; l.rng.IntN(5) {
		case 0:
			c.Kind = client.Deleted
		case 1:
			if ok { // in a conditional namespace, a new expiry leaves the version as it is
				c.Version, c.Value, c.ExpiresAt = old.Client().Version, old.Value, at.Time().Add(1e6*time.Hour)
			}
		default:
			c.Value = fmt.Append(nil, at)
		}
		l.log = append(l.log, c)
		l.present.apply(c)
	}
	l.now = end
	l.log = append(l.log, client.Change{Kind: client.Watermark, Timestamp: uint64(end), Token: fmt.Append(nil, uint64(end))})
	close(l.changed)
	l.changed = make(chan struct{})
}

func (s store) apply(c client.Change) {
	switch c.Kind {
	case client.Deleted:
		delete(s, string(c.Key))
	case client.Stored:
		r := backup.Record{Key: c.Key, Value: c.Value, Version: record.Version{Time: hlc.Timestamp(c.Version.Timestamp), Incarnation: 3}}
		if !c.ExpiresAt.IsZero() {
			r.ExpiresAt = c.ExpiresAt.UnixMilli()
		}
		s[string(c.Key)] = r
	}
}

// at returns the records that there were at the end of a millisecond.
func (l *logged) at(t time.Time) store {
	l.mu.Lock()
	defer l.mu.Unlock()
	s := store{}
	for _, c := range l.log {
		if hlc.Timestamp(c.Timestamp).Millis() <= t.UnixMilli() {
			s.apply(c)
		}
	}
	return s
}

func (l *logged) ID() uint32 { return l.id }

func (l *logged) Now(context.Context) (hlc.Timestamp, error) {
	l.mu.Lock()
	now := l.now
	l.mu.Unlock()
	l.second(0, 0)
	return now, nil
}

func (l *logged) Check(context.Context) error {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.gone
}

// Changes repeats nothing, so the watermark that a backup waits for has to come from second.
func (l *logged) Changes(ctx context.Context, from backup.Mark) iter.Seq2[client.Change, error] {
	return func(yield func(client.Change, error) bool) {
		if from.Token != nil {
			n, _ := strconv.ParseUint(string(from.Token), 10, 64)
			from.Time = hlc.Timestamp(n)
		}
		for i := 0; ; {
			l.mu.Lock()
			news, changed, trimmed := l.log[i:], l.changed, l.trimmed
			l.mu.Unlock()
			if from.Time < trimmed {
				yield(client.Change{}, client.ErrTokenTooOld)
				return
			}
			for _, c := range news {
				if i++; hlc.Timestamp(c.Timestamp) > from.Time && !yield(c, nil) {
					return
				}
				from.Time = max(from.Time, hlc.Timestamp(c.Timestamp))
			}
			select {
			case <-changed:
			case <-ctx.Done():
				yield(client.Change{}, ctx.Err())
				return
			}
		}
	}
}

// ticking runs a function while seconds without writes pass.
func (l *logged) ticking(f func()) {
	var ticks sync.WaitGroup
	defer ticks.Wait()
	done := make(chan struct{})
	defer close(done)
	ticks.Go(func() {
		for {
			select {
			case <-done:
				return
			case <-time.After(5 * time.Millisecond):
				l.second(0, 0)
			}
		}
	})
	f()
}

// backUp makes a backup whose scan misses what during does.
func (l *logged) backUp(r *backup.Repository, during func()) (m *backup.Manifest, err error) {
	scan := func(ctx context.Context, _ string) iter.Seq2[backup.Record, error] {
		found := l.at(hlc.Max.Time())
		during()
		return found.read(ctx, "")
	}
	l.ticking(func() {
		m, err = r.Create(context.Background(), []backup.Namespace{{Name: "shop", Feed: l}}, nil, scan, &backup.Progress{})
	})
	return m, err
}

func (l *logged) mustBackUp(t *testing.T, r *backup.Repository) *backup.Manifest {
	t.Helper()
	m, err := l.backUp(r, func() {})
	if err != nil {
		t.Fatal(err)
	}
	return m
}

// archive runs an archiver until it has written what the log has now.
func (l *logged) archive(t *testing.T, r *backup.Repository, newest *backup.Manifest) (last backup.Stretch) {
	t.Helper()
	ctx, cancel := context.WithCancel(context.Background())
	defer cancel()
	var moment *backup.Moment
	if newest != nil {
		moment = newest.Namespace("shop").Moment
	}
	end := l.now
	err := r.Archive(ctx, &backup.Namespace{Name: "shop", Feed: l}, moment, 0, func(s backup.Stretch) {
		if last = s; s.To >= end {
			cancel()
		}
	})
	if !errors.Is(err, context.Canceled) {
		t.Fatal(err)
	}
	return last
}

func openEmpty(t *testing.T, target backup.Target, key *backup.Key) *backup.Repository {
	t.Helper()
	r, err := backup.OpenFor(context.Background(), target, key, "c1")
	if err != nil {
		t.Fatal(err)
	}
	r.TempDir = t.TempDir()
	return r
}

// restoreAt returns an error if a moment cannot be restored, and fails if it has other records than it should.
func (l *logged) restoreAt(t *testing.T, r *backup.Repository, at time.Time, prefix string) error {
	t.Helper()
	ctx := context.Background()
	all, err := r.Backups(ctx)
	if err != nil {
		t.Fatal(err)
	}
	p, err := r.PointAt(ctx, all, "shop", at)
	if err == nil {
		_, err = r.VerifyChanges(ctx, p)
	}
	if err != nil {
		return err
	}
	want := slices.DeleteFunc(text(t, l.at(p.At).read(ctx, "")), func(s string) bool { return !strings.HasPrefix(s, prefix) })
	if got := text(t, r.RecordsAt(ctx, p, []byte(prefix))); !slices.Equal(got, want) {
		t.Errorf("at %s there are %d records, and not the %d that were there", p.At, len(got), len(want))
	}
	return nil
}

func wantError(t *testing.T, err error, text string) {
	t.Helper()
	if err == nil || !strings.Contains(err.Error(), text) {
		t.Errorf("got %v, want an error with %q", err, text)
	}
}

func TestABackupIsOneMoment(t *testing.T) {
	slow.Test(t)
	for name, writes := range map[string][]int{"parts are divided": {20_000, 0, 300, 10}, "layers are bounded": slices.Repeat([]int{5}, 20)} {
		t.Run(name, func(t *testing.T) {
			ctx, l, r := context.Background(), newLogged(5), openEmpty(t, &memory{files: map[string][]byte{}}, nil)
			r.SortInMemory(32 << 10)
			l.second(1000, 40_000)
			for _, n := range writes {
				m, err := l.backUp(r, func() { l.second(n, 40_000) })
				if err != nil {
					t.Fatal(err)
				}
				ns := m.Namespace("shop")
				if got, want := text(t, r.Records(ctx, ns, nil)), text(t, l.present.read(ctx, "")); !slices.Equal(got, want) || ns.Records != int64(len(want)) {
					t.Fatalf("after %d writes during the scan, the backup has %d records and counts %d, want %d", n, len(got), ns.Records, len(want))
				}
				for _, p := range ns.Parts {
					if p.Records > 10_000 || len(p.Layers) > 16 {
						t.Fatalf("a part has %d records in %d layers", p.Records, len(p.Layers))
					}
				}
			}
		})
	}
}

// early is a feed that sends a change before all watermarks below it, as a watch does that continues at another node.
type early struct{ *logged }

func (e early) Changes(ctx context.Context, from backup.Mark) iter.Seq2[client.Change, error] {
	return func(yield func(client.Change, error) bool) {
		later := uint64(hlc.Max - 1)
		if yield(client.Change{Kind: client.Stored, Key: []byte("half"), Version: client.Version{Timestamp: later}, Timestamp: later}, nil) {
			e.logged.Changes(ctx, from)(yield)
		}
	}
}

func TestAMomentEndsAtItsWatermark(t *testing.T) {
	l, r := newLogged(5), openEmpty(t, &memory{files: map[string][]byte{}}, nil)
	l.ticking(func() {
		m, err := r.Create(context.Background(), []backup.Namespace{{Name: "shop", Feed: early{l}}}, nil, store{}.read, &backup.Progress{})
		if err != nil || m.Namespace("shop").Records != 0 {
			t.Errorf("got %+v, %v; want a backup without records", m, err)
		}
	})
}

func TestNoMomentWithoutTheChanges(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		l, r := newLogged(5), openEmpty(t, &memory{files: map[string][]byte{}}, nil)
		l.trimmed = l.now // the feed was turned on just now
		l.mustBackUp(t, r)
		_, err := l.backUp(r, func() {
			l.mu.Lock()
			defer l.mu.Unlock()
			l.trimmed = hlc.Max
		})
		wantError(t, err, "would not be a consistent snapshot")
		l.trimmed = 0
		_, err = r.Create(context.Background(), []backup.Namespace{{Name: "shop", Feed: l}}, nil, func(ctx context.Context, _ string) iter.Seq2[backup.Record, error] {
			time.Sleep(time.Hour)
			return store{}.read(ctx, "")
		}, &backup.Progress{})
		wantError(t, err, "has not advanced")
	})
}

func TestRestoreToAMoment(t *testing.T) {
	slow.Test(t)
	for _, name := range []string{"directory", "directory, encrypted", "S3"} {
		t.Run(name, func(t *testing.T) {
			var key *backup.Key
			target := open(t, t.TempDir())
			switch name {
			case "S3":
				target = openS3(t, func(h http.Handler) http.Handler { return h })
			case "directory, encrypted":
				key = newKey(t)
			}
			ctx, l, r := context.Background(), newLogged(5), openEmpty(t, target, key)
			r.SortInMemory(16 << 10)
			l.second(500, 1000)
			first := l.mustBackUp(t, r)
			var moments []time.Time
			for range 3 { // each archiver continues where the last one ended
				l.second(300, 1000)
				moments = append(moments, l.now.Time().Add(-400*time.Millisecond))
				l.second(300, 1000)
				l.archive(t, r, first)
			}
			for _, at := range append(moments, first.Namespace("shop").Moment.At(), time.Time{}) {
				if err := errors.Join(l.restoreAt(t, r, at, ""), l.restoreAt(t, r, at, "k0001")); err != nil {
					t.Error(err)
				}
			}
			wantError(t, l.restoreAt(t, r, first.Namespace("shop").Moment.At().Add(-time.Millisecond), ""), "the earliest point in time")
			wantError(t, l.restoreAt(t, r, l.now.Time().Add(time.Second), ""), "the archived changes end at")

			second := l.mustBackUp(t, r)
			l.second(300, 1000)
			if err := r.Prune(ctx, 1, 0, time.Now()); err != nil {
				t.Fatal(err)
			}
			if files, err := target.List(ctx, "changes/"); err != nil || len(files) != 0 {
				t.Errorf("%d segments from before the only backup remain: %v", len(files), err)
			}
			l.archive(t, r, second)
			if err := l.restoreAt(t, r, l.now.Time().Add(-400*time.Millisecond), ""); err != nil {
				t.Error(err)
			}
		})
	}
}

func TestGapsInTheArchive(t *testing.T) {
	for want, gap := range map[string]func(l *logged){
		"no longer had the changes":       func(l *logged) { l.trimmed = l.now },
		"another namespace took the name": func(l *logged) { l.id++ },
	} {
		synctest.Test(t, func(t *testing.T) {
			ctx, l, r := context.Background(), newLogged(5), openEmpty(t, &memory{files: map[string][]byte{}}, nil)
			first := l.mustBackUp(t, r)
			l.second(100, 100)
			l.archive(t, r, first)
			before := l.now.Time().Add(-time.Millisecond)
			l.second(100, 100)
			gap(l)
			if s := l.archive(t, r, first); !strings.Contains(s.Gap, want) {
				t.Errorf("the archiver says %q, want %q", s.Gap, want)
			}
			l.second(100, 100)
			l.archive(t, r, first)
			after := l.now.Time().Add(-time.Millisecond)
			wantError(t, l.restoreAt(t, r, after, ""), want)
			second := l.mustBackUp(t, r)
			l.second(100, 100)
			l.archive(t, r, second)
			wantError(t, l.restoreAt(t, r, after, ""), want)
			if err := errors.Join(l.restoreAt(t, r, before, ""), l.restoreAt(t, r, l.now.Time().Add(-time.Millisecond), "")); err != nil {
				t.Error(err)
			}
			w, err := r.Windows(ctx, []*backup.Manifest{first, second})
			if err != nil || len(w) != 2 || !w[0].Until.Equal(before) || !strings.Contains(w[0].Gap, want) || w[1].Gap != "" {
				t.Errorf("the windows are %v: %v", w, err)
			}
		})
	}
}

func TestDamagedSegments(t *testing.T) {
	target := &memory{files: map[string][]byte{}}
	l, r := newLogged(5), openEmpty(t, target, nil)
	first := l.mustBackUp(t, r)
	for range 4 {
		l.second(100, 100)
	}
	l.archive(t, r, first)
	files, _ := target.List(context.Background(), "changes/")
	last, earlier := files[len(files)-1].Name, files[len(files)-3].Name
	target.files[last] = target.files[earlier]
	wantError(t, l.restoreAt(t, r, time.Time{}, ""), "is damaged")
	l.archive(t, r, first) // the log still has these changes
	if err := l.restoreAt(t, r, time.Time{}, ""); err != nil {
		t.Error(err)
	}
	delete(target.files, earlier)
	wantError(t, l.restoreAt(t, r, l.now.Time().Add(-time.Millisecond), ""), "the target lacks the files")
	p, err := r.PointAt(t.Context(), []*backup.Manifest{first}, "shop", time.Time{})
	if err != nil {
		t.Fatal(err)
	}
	_, err = r.VerifyChanges(t.Context(), p)
	if wantError(t, err, "the target lacks the files"); !strings.Contains(p.Gap, "the target lacks the files") {
		t.Errorf("the latest moment does not say that there are later changes: %q", p.Gap)
	}
}

// A share that is not mounted looks like an empty directory. Segments that go there leave a hole in the archive.
func TestArchiveNoticesAnotherTarget(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		target := &memory{files: map[string][]byte{}}
		l, r := newLogged(5), openEmpty(t, target, nil)
		moment := l.mustBackUp(t, r).Namespace("shop").Moment
		target.files = map[string][]byte{}
		ctx, cancel := context.WithCancel(t.Context())
		ended := make(chan error, 1)
		go func() {
			ended <- r.Archive(ctx, &backup.Namespace{Name: "shop", Feed: l}, moment, time.Second, func(backup.Stretch) {})
		}()
		l.second(100, 100)
		synctest.Wait()
		cancel()
		if err := <-ended; !errors.Is(err, backup.ErrNotWritten) || len(target.files) > 0 {
			t.Errorf("%d files were written: %v", len(target.files), err)
		}
	})
}

func TestDamagedBackupsAreNoBase(t *testing.T) {
	r := openEmpty(t, &memory{files: map[string][]byte{}}, nil)
	m := newLogged(5).mustBackUp(t, r)
	known, err := r.Moments(t.Context(), nil)
	if err != nil || len(known) != 1 || r.NoteDamage(t.Context(), m.ID, backup.ErrDamaged) != nil {
		t.Fatal(known, err)
	}
	if known, err = r.Moments(t.Context(), known); err != nil || len(known) != 0 {
		t.Errorf("the moments are %v, %v", known, err)
	}
}

// The changes since the last segment are written when the namespace is dropped.
func TestTheLastMinuteIsArchived(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		l, r := newLogged(5), openEmpty(t, &memory{files: map[string][]byte{}}, nil)
		moment, ended := l.mustBackUp(t, r).Namespace("shop").Moment, make(chan error)
		go func() {
			ended <- r.Archive(context.Background(), &backup.Namespace{Name: "shop", Feed: l}, moment, time.Minute, func(backup.Stretch) {})
		}()
		l.second(100, 100)
		l.second(100, 100)
		synctest.Wait()
		at := l.now.Time().Add(-time.Millisecond)
		l.gone = backup.ErrDropped
		l.second(100, 100)
		if err := <-ended; !errors.Is(err, backup.ErrDropped) {
			t.Error(err)
		}
		if err := l.restoreAt(t, r, at, ""); err != nil {
			t.Error(err)
		}
	})
}
