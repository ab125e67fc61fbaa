package backup_test

import (
	"context"
	"errors"
	"fmt"
	"iter"
	"maps"
	"math/rand/v2"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/kvasirdb/kvasir/client"
	"github.com/kvasirdb/kvasir/internal/backup"
	"github.com/kvasirdb/kvasir/internal/core/hlc"
	"github.com/kvasirdb/kvasir/internal/core/record"
	"github.com/kvasirdb/kvasir/internal/core/topology"
	"github.com/kvasirdb/kvasir/internal/test/harness/slow"
	topologyv1 "github.com/kvasirdb/kvasir/proto/kvasir/topology/v1"
)

// memory is a target that is none of a disk or a network, so that virtual time passes meanwhile.
type memory struct {
	mu    sync.Mutex
	files map[string][]byte
}

func (m *memory) String() string { return "memory" }

func (m *memory) Put(_ context.Context, name string, content []byte) error {
	m.mu.Lock()
	defer m.mu.Unlock()
	m.files[name] = content
	return nil
}

func (m *memory) Get(_ context.Context, name string) ([]byte, error) {
	m.mu.Lock()
	defer m.mu.Unlock()
	if b, ok := m.files[name]; ok {
		return b, nil
	}
	return nil, backup.ErrNoFile
}

func (m *memory) List(_ context.Context, prefix string) (out []backup.File, _ error) {
	m.mu.Lock()
	defer m.mu.Unlock()
	for _, name := range slices.Sorted(maps.Keys(m.files)) {
		if strings.HasPrefix(name, prefix) {
			out = append(out, backup.File{Name: name, Size: int64(len(m.files[name])), Modified: time.Now()})
		}
	}
	return out, nil
}

func (m *memory) Delete(_ context.Context, name string) error {
	m.mu.Lock()
	defer m.mu.Unlock()
	delete(m.files, name)
	return nil
}

// cluster is a namespace that stores some batches much later than others.
type cluster struct {
	mu      sync.Mutex
	rng     *rand.Rand
	records map[string]client.Record
	sorted  []string // the keys, or nil if there are new ones
	stored  int
}

func (c *cluster) Restore(ctx context.Context, records []client.Record, _ ...client.CallOption) error {
	c.mu.Lock()
	takes := time.Duration(1+c.rng.IntN(10)) * time.Millisecond
	if c.rng.IntN(20_000) < len(records) { // one record in 20,000 holds its lot up
		takes *= 1000
	}
	c.mu.Unlock()
	select {
	case <-time.After(takes):
	case <-ctx.Done():
		return ctx.Err()
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	for _, r := range records {
		c.records[string(r.Key)] = r
	}
	c.stored, c.sorted = c.stored+len(records), nil
	return nil
}

func (c *cluster) Scan(_ context.Context, r client.Range, _ ...client.CallOption) iter.Seq2[client.Record, error] {
	return func(yield func(client.Record, error) bool) {
		c.mu.Lock()
		if c.sorted == nil {
			c.sorted = slices.Sorted(maps.Keys(c.records))
		}
		i, _ := slices.BinarySearch(c.sorted, max(string(r.Start), string(r.Prefix)))
		var found []client.Record
		for _, key := range c.sorted[i:min(i+int(r.Limit), len(c.sorted))] {
			if strings.HasPrefix(key, string(r.Prefix)) && (r.End == nil || key < string(r.End)) {
				found = append(found, c.records[key])
			}
		}
		c.mu.Unlock()
		for _, rec := range found {
			if !yield(rec, nil) {
				return
			}
		}
	}
}

// rest returns the plan for what a cluster lacks of a namespace.
func rest(t *testing.T, r *backup.Repository, c backup.Store, ns *backup.Namespace, prefix string, order backup.Order) *backup.Plan {
	t.Helper()
	plan, err := r.Plan(t.Context(), ns, []byte(prefix), order)
	if err == nil {
		err = plan.Continue(t.Context(), c, "restored")
	}
	if err != nil {
		t.Fatal(err)
	}
	return plan
}

func planned(ctx context.Context, r *backup.Repository, ns *backup.Namespace, prefix string, plan *backup.Plan) iter.Seq2[backup.Record, error] {
	return plan.Arrange(ctx, func(ctx context.Context) iter.Seq2[backup.Record, error] {
		return r.RecordsFrom(ctx, ns, []byte(prefix), plan.Start())
	})
}

// A restore that is killed again and again continues where it stopped: in the end each record is there, and few were stored twice.
// Some batches take so long that later ones would be far ahead of them.
func TestARestoreContinues(t *testing.T) {
	slow.Test(t)
	for _, tc := range []struct {
		name, prefix string
		lists        int
		order        backup.Order
	}{
		{"whole", "", 0, backup.ByKeys}, {"a prefix", "k1", 0, backup.ByKeys}, {"divided manifest", "", 3, backup.ByKeys},
		{"by the ring", "", 0, backup.ByRing}, {"a prefix by the ring", "k1", 3, backup.ByRing},
	} {
		t.Run(tc.name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				ctx := t.Context()
				r, err := backup.OpenFor(ctx, &memory{files: map[string][]byte{}}, nil, "c1")
				if err != nil {
					t.Fatal(err)
				}
				if tc.lists > 0 {
					r.DivideManifests(1000, tc.lists)
				}
				const parts, perPart = 24, 8192
				r.SortInStretches(2 << 20) // eleven parts
				s, want := store{}, 0
				for i := range parts * perPart {
					key := fmt.Sprintf("k%06d", i)
					if s[key] = (backup.Record{Key: []byte(key), Version: record.Version{Time: hlc.Timestamp(i + 1), Incarnation: 3}}); strings.HasPrefix(key, tc.prefix) {
						want++
					}
				}
				m, _ := create(t, r, s)
				ns, c, runs := m.Namespace("shop"), &cluster{records: map[string]client.Record{}, rng: rand.New(rand.NewPCG(17, 18))}, 0
				for err = context.DeadlineExceeded; errors.Is(err, context.DeadlineExceeded); runs++ {
					plan := rest(t, r, c, ns, tc.prefix, tc.order)
					run, cancel := context.WithTimeout(ctx, time.Duration(3+c.rng.IntN(10))*time.Second)
					err = backup.Restore(run, c, planned(run, r, ns, tc.prefix, plan), "restored", &backup.Progress{}, []*topology.LoadOrder{nil, twoSets(t)}[tc.order])
					cancel()
				}
				if err != nil || len(c.records) != want {
					t.Errorf("%d of %d records are there after %d runs: %v", len(c.records), want, runs, err)
				}
				t.Logf("%d runs stored %d records to restore %d", runs, c.stored, want)
				if most := want + runs*6*perPart; runs < 3 || c.stored > most {
					t.Errorf("%d records were stored in %d runs to restore %d, want at most %d", c.stored, runs, want, most)
				}
			})
		})
	}
}

// Records that are not from the backup do not make a restore leave anything out.
func TestOtherRecordsSayNothing(t *testing.T) {
	ctx := t.Context()
	r, err := backup.OpenFor(ctx, &memory{files: map[string][]byte{}}, nil, "c1")
	if err != nil {
		t.Fatal(err)
	}
	s := store{}
	for i := range 100_000 {
		key := fmt.Sprintf("k%06d", i)
		s[key] = backup.Record{Key: []byte(key), Version: record.Version{Time: hlc.Timestamp(i + 1), Incarnation: 3}}
	}
	m, _ := create(t, r, s)
	ns, c := m.Namespace("shop"), &cluster{records: map[string]client.Record{}}
	reached := func(key string, version uint64) bool {
		c.records[key], c.sorted = client.Record{Key: []byte(key), Version: client.Version{Timestamp: version, Incarnation: 3}}, nil
		return rest(t, r, c, ns, "", backup.ByKeys).Continues()
	}
	if !reached("k090000", 90_001) {
		t.Error("a restore that has come far begins again")
	}
	if reached("k095000", 5) || reached("k099999x", 100_000) {
		t.Error("a record of somebody else is taken for one of the backup")
	}
}

// partly stores only the last record of each lot, as when a cluster fails meanwhile.
type partly struct{ *cluster }

func (p partly) Restore(_ context.Context, records []client.Record, _ ...client.CallOption) error {
	p.mu.Lock()
	defer p.mu.Unlock()
	last := records[len(records)-1]
	p.records[string(last.Key)], p.sorted = last, nil
	return errors.New("the cluster fails")
}

// Where most records have expired, a batch has those of many parts. It may be stored in part, and the rest must follow.
func TestRestoreOfFewRecordsContinues(t *testing.T) {
	slow.Test(t)
	ctx := t.Context()
	r, err := backup.OpenFor(ctx, &memory{files: map[string][]byte{}}, nil, "c1")
	if err != nil {
		t.Fatal(err)
	}
	s, want := store{}, 0
	for i := range 24 * 8192 {
		key := fmt.Sprintf("k%06d", i)
		rec := backup.Record{Key: []byte(key), Version: record.Version{Time: hlc.Timestamp(i + 1), Incarnation: 3}, ExpiresAt: 1}
		if i%300 == 0 {
			rec.ExpiresAt = 0
			want++
		}
		s[key] = rec
	}
	m, _ := create(t, r, s)
	for _, order := range []backup.Order{backup.ByKeys, backup.ByRing} {
		ns, c := m.Namespace("shop"), &cluster{records: map[string]client.Record{}, rng: rand.New(rand.NewPCG(1, 2))}
		if err := backup.Restore(ctx, partly{c}, planned(ctx, r, ns, "", rest(t, r, c, ns, "", order)), "restored", &backup.Progress{}, nil); err == nil {
			t.Fatal("a restore succeeds although nothing was stored as a whole")
		}
		err := backup.Restore(ctx, c, planned(ctx, r, ns, "", rest(t, r, c, ns, "", order)), "restored", &backup.Progress{}, nil)
		if err != nil || len(c.records) != want {
			t.Errorf("order %d: %d of %d records are there: %v", order, len(c.records), want, err)
		}
	}
}

// failsBehind holds the first lot up until it is cancelled. The second lot fails once fail is closed.
type failsBehind struct {
	*cluster
	fail chan struct{}
}

var errLost = errors.New("the connection is lost")

func (f failsBehind) Restore(ctx context.Context, records []client.Record, _ ...client.CallOption) error {
	switch string(records[0].Key) {
	case "k000000":
		<-ctx.Done()
		return ctx.Err()
	case "k004096":
		<-f.fail
		return errLost
	}
	return nil
}

// A batch fails while the last one waits for an earlier one, which is then cancelled. The error is that of the batch that failed.
func TestRestoreReportsTheCause(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r, err := backup.OpenFor(t.Context(), &memory{files: map[string][]byte{}}, nil, "c1")
		if err != nil {
			t.Fatal(err)
		}
		s := store{}
		for i := range 5*8192 + 1 { // the last record is the only one of the sixth part
			key := fmt.Sprintf("k%06d", i)
			s[key] = backup.Record{Key: []byte(key), Version: record.Version{Time: hlc.Timestamp(i + 1), Incarnation: 3}}
		}
		m, _ := create(t, r, s)
		c, failed := failsBehind{fail: make(chan struct{})}, make(chan error)
		go func() {
			failed <- backup.Restore(t.Context(), c, r.Records(t.Context(), m.Namespace("shop"), nil), "restored", &backup.Progress{}, nil)
		}()
		synctest.Wait()
		close(c.fail)
		if err := <-failed; !errors.Is(err, errLost) {
			t.Errorf("the error is %q, want %q", err, errLost)
		}
	})
}

// A restore with archived changes continues, too, whether its last record is from the backup or from the archive.
func TestARestoreToAMomentContinues(t *testing.T) {
	slow.Test(t)
	synctest.Test(t, func(t *testing.T) {
		ctx, l, r := t.Context(), newLogged(1), openEmpty(t, &memory{files: map[string][]byte{}}, nil)
		r.SortInStretches(2 << 20)
		l.second(110_000, 1_000_000)
		m := l.mustBackUp(t, r)
		l.second(60_000, 1_000_000)
		l.archive(t, r, m)
		p, err := r.PointAt(ctx, []*backup.Manifest{m}, "shop", time.Time{})
		if err != nil {
			t.Fatal(err)
		}
		for _, order := range []backup.Order{backup.ByKeys, backup.ByRing} {
			c := &cluster{records: map[string]client.Record{}, rng: rand.New(rand.NewPCG(17, 18))}
			for run, last := range []int{len(l.present) * 9 / 10, len(l.present) + 1} {
				plan, err := r.Plan(ctx, p.Namespace, nil, order)
				if err != nil {
					t.Fatal(err)
				}
				plan.Point = p
				if err := plan.Continue(ctx, c, "restored"); err != nil || plan.Continues() != (run > 0) {
					t.Fatalf("order %d, run %d continues: %t, %v", order, run, plan.Continues(), err)
				}
				killed, kill := context.WithCancel(ctx)
				records := plan.Arrange(ctx, func(ctx context.Context) iter.Seq2[backup.Record, error] {
					return r.RecordsAtFrom(ctx, p, nil, plan.Start())
				})
				err = backup.Restore(killed, c, func(yield func(backup.Record, error) bool) {
					records(func(rec backup.Record, err error) bool {
						if last--; last == 0 {
							kill()
						}
						return yield(rec, err)
					})
				}, "restored", &backup.Progress{}, twoSets(t))
				if kill(); (err == nil) != (run > 0) {
					t.Fatalf("order %d, run %d: %v", order, run, err)
				}
			}
			if !maps.EqualFunc(c.records, l.present, func(got client.Record, want backup.Record) bool { return got.Version == want.Client().Version }) {
				t.Errorf("order %d restores %d records, and not the %d that were there", order, len(c.records), len(l.present))
			}
		}
	})
}

// twoSets returns the load order of six nodes, in which odd and even vnodes have different replicas.
func twoSets(t *testing.T) *topology.LoadOrder {
	ns := topology.FoundingNamespace(3)
	ns.ID = 1
	pb := &topologyv1.Topology{ClusterId: "c", Epoch: 1, Vnodes: 8, Settings: topology.DefaultSettings().Proto(), Namespaces: []*topologyv1.Namespace{ns.Proto()}}
	for n := range uint64(6) {
		pb.Nodes = append(pb.Nodes, &topologyv1.Node{Incarnation: n + 1, Name: fmt.Sprint("n", n), Role: topologyv1.Role_ROLE_DATA, Address: fmt.Sprint("n:", n+1)})
	}
	for v := range uint64(pb.Vnodes) {
		pb.Ring = append(pb.Ring, &topologyv1.Vnode{Slots: topology.Convert([]uint64{1, 2, 3}, func(n uint64) *topologyv1.Slot {
			return &topologyv1.Slot{Node: n + v%2*3, Phase: topologyv1.Phase_PHASE_STABLE}
		})})
	}
	top, err := topology.FromProto(pb)
	if err != nil {
		t.Fatal(err)
	}
	return top.LoadOrder(ns)
}

// bySets notes the sets of each batch.
type bySets struct {
	*cluster
	order *topology.LoadOrder
	mixed *atomic.Bool
}

func (s bySets) Restore(ctx context.Context, records []client.Record, opts ...client.CallOption) error {
	if slices.ContainsFunc(records, func(r client.Record) bool { return s.order.Set(r.Key) != s.order.Set(records[0].Key) }) {
		s.mixed.Store(true)
	}
	return s.cluster.Restore(ctx, records, opts...)
}

func TestABatchHasOneReplicaSet(t *testing.T) {
	synctest.Test(t, testABatchHasOneReplicaSet)
}

func testABatchHasOneReplicaSet(t *testing.T) {
	const n = 30_000
	s, p := bySets{&cluster{rng: rand.New(rand.NewPCG(1, 2)), records: map[string]client.Record{}}, twoSets(t), &atomic.Bool{}}, &backup.Progress{}
	err := backup.Restore(t.Context(), s, func(yield func(backup.Record, error) bool) {
		for i := 0; i < n && yield(backup.Record{Key: fmt.Append(nil, i)}, nil); i++ {
		}
	}, "restored", p, s.order)
	if err != nil || s.mixed.Load() || len(s.records) != n || p.Records.Load() != n {
		t.Errorf("%d records are stored, and %d counted; a batch has several sets: %t; %v", len(s.records), p.Records.Load(), s.mixed.Load(), err)
	}
}
