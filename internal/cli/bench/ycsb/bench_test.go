package ycsb_test

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/kvasirdb/kvasir/client"
	"github.com/kvasirdb/kvasir/internal/cli/bench/ycsb"
	"github.com/kvasirdb/kvasir/internal/test/harness/slow"
	"github.com/kvasirdb/kvasir/internal/test/sim"
)

func TestRun(t *testing.T) {
	slow.Test(t)
	synctest.Test(t, func(t *testing.T) {
		w := sim.New(t, sim.Config{Seed: 1, Nodes: 3, Orchestrators: 1})
		defer w.Close()
		c := w.Client()
		defer c.Close()
		cfg := ycsb.Config{Stores: []ycsb.Store{ycsb.Kvasir(c)}, Threads: 4, Operations: 1000, Records: 100, ValueBytes: 20}
		cfg.Workload, _ = ycsb.Core("a")
		if err := ycsb.Fill(context.Background(), cfg); err != nil {
			t.Fatal(err)
		}
		res, err := ycsb.Run(context.Background(), cfg, nil)
		if err != nil {
			t.Fatal(err)
		}
		read, update := res.Kinds[ycsb.Read], res.Kinds[ycsb.Update]
		if read.Count+update.Count != 1000 || res.Operations != 1000 || res.Errors != 0 || res.NotFound != 0 || res.PerSecond <= 0 || read.Count < 300 || update.P50 <= 0 || update.P99 < update.P50 {
			t.Errorf("result %+v", res)
		}
		// A duration ends a run too, and progress is told of each second.
		cfg.Operations, cfg.Duration = 0, 3500*time.Millisecond
		told := 0
		if res, err = ycsb.Run(context.Background(), cfg, func(ycsb.Progress) { told++ }); err != nil || told != 3 || res.Elapsed < 3500*time.Millisecond || res.Elapsed > 5*time.Second {
			t.Errorf("told %d times, result %+v, %v", told, res, err)
		}
		// The other workloads do what is theirs.
		cfg.Operations, cfg.Duration = 60, 0
		for letter, kinds := range map[string][]ycsb.Kind{"d": {ycsb.Read, ycsb.Insert}, "e": {ycsb.Scan, ycsb.Insert}, "f": {ycsb.Read, ycsb.ReadModifyWrite}} {
			cfg.Workload, _ = ycsb.Core(letter)
			res, err = ycsb.Run(context.Background(), cfg, nil)
			if err != nil || res.Errors != 0 || res.Kinds[kinds[0]].Count == 0 || res.Kinds[kinds[1]].Count == 0 || res.Kinds[kinds[0]].Count+res.Kinds[kinds[1]].Count != 60 {
				t.Errorf("workload %s: %+v, %v", letter, res, err)
			}
		}
		// Large values are stored in smaller batches, and one that is larger than a batch may be alone.
		cfg.ValueBytes, cfg.Records = 1<<20, 20
		if err := ycsb.Fill(context.Background(), cfg); err != nil {
			t.Errorf("fill with large values: %v", err)
		}
		cfg.ValueBytes, cfg.Records = 20, 100
		// What fails is counted and named.
		cfg.Operations, cfg.Stores = 20, []ycsb.Store{ycsb.Kvasir(c, client.Namespace("nope"))}
		if res, err = ycsb.Run(context.Background(), cfg, nil); err != nil || res.Errors != 20 || !strings.Contains(res.FirstError, "nope") {
			t.Errorf("result %+v, %v", res, err)
		}
	})
}

// fake is a store that notes what is read.
type fake struct {
	ycsb.Store
	wait func(int) time.Duration
	mu   struct {
		sync.Mutex
		reads []string
	}
}

func (f *fake) Read(_ context.Context, key []byte) error {
	f.mu.Lock()
	f.mu.reads = append(f.mu.reads, string(key))
	n := len(f.mu.reads)
	f.mu.Unlock()
	time.Sleep(f.wait(n))
	return nil
}

func (f *fake) Write(_ context.Context, _, value []byte) error {
	if bytes.Equal(value, make([]byte, len(value))) {
		return errors.New("the value is all zeros")
	}
	return nil
}

// loader is a store that counts the batches that it loads at once.
type loader struct {
	ycsb.Store
	loading, records atomic.Int64
}

func (l *loader) Load(_ context.Context, keys, _ [][]byte) error {
	defer l.loading.Add(-1)
	if l.loading.Add(1) > 64 {
		return errors.New("overloaded")
	}
	time.Sleep(time.Millisecond)
	l.records.Add(int64(len(keys)))
	return nil
}

// Many threads do not make Fill overload a store.
func TestFillWithManyThreads(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		l := &loader{}
		cfg := ycsb.Config{Stores: []ycsb.Store{l}, Threads: 256, Operations: 1, Records: 100_000, ValueBytes: 8, Workload: ycsb.Mix(1, ycsb.Uniform)}
		if err := ycsb.Fill(t.Context(), cfg); err != nil || l.records.Load() != 100_000 {
			t.Errorf("%d records were loaded: %v", l.records.Load(), err)
		}
	})
}

// At a target rate, what waits for a slow operation is as slow as it looks to who asked:
// coordinated omission would show one operation of a second, and the rest of a millisecond.
func TestTargetCountsWaiting(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := &fake{wait: func(n int) time.Duration {
			if n == 100 {
				return time.Second
			}
			return time.Millisecond
		}}
		cfg := ycsb.Config{Stores: []ycsb.Store{f}, Threads: 1, Workload: ycsb.Mix(1, ycsb.Uniform), Target: 100, Duration: 10 * time.Second, Records: 10}
		res, err := ycsb.Run(context.Background(), cfg, nil)
		if err != nil {
			t.Fatal(err)
		}
		got := res.Kinds[ycsb.Read]
		if res.Operations < 990 || res.Operations > 1001 || got.P50 > 1100 || got.P90 < 10_000 || got.P99 < 800_000 {
			t.Errorf("result %+v", res)
		}
		if res.Overdue != 0 {
			t.Errorf("%d operations are overdue", res.Overdue)
		}
		// Of 1000 operations of 20 ms there is time for 500, and one may begin as the run ends.
		f.wait = func(int) time.Duration { return 20 * time.Millisecond }
		if res, err = ycsb.Run(context.Background(), cfg, nil); err != nil || res.Operations < 500 || res.Operations > 501 || res.Operations+res.Overdue != 1000 {
			t.Errorf("overloaded: %+v, %v", res, err)
		}
		f.wait = func(int) time.Duration { return time.Millisecond }
		cfg.Target = 0
		if res, err = ycsb.Run(context.Background(), cfg, nil); err != nil || res.Kinds[ycsb.Read].P99 > 1100 {
			t.Errorf("without a target: %+v, %v", res, err)
		}
	})
}

// Each distribution prefers what it says, and all stay among the records.
func TestDistributions(t *testing.T) {
	const records = 1000
	for d, most := range map[ycsb.Distribution]float64{ycsb.Uniform: 0.01, ycsb.Zipfian: 0.2, ycsb.Latest: 0.25} {
		f := &fake{wait: func(int) time.Duration { return 0 }}
		cfg := ycsb.Config{Stores: []ycsb.Store{f}, Threads: 2, Workload: ycsb.Mix(1, d), Operations: 20_000, Records: records}
		if _, err := ycsb.Run(context.Background(), cfg, nil); err != nil {
			t.Fatal(err)
		}
		counts := map[string]int{}
		for _, key := range f.mu.reads {
			counts[key]++
		}
		hot := 0
		for _, n := range counts {
			hot = max(hot, n)
		}
		share := float64(hot) / 20_000
		if len(counts) > records || share > most || share < most/20 {
			t.Errorf("%s: %d records, the most popular has %.3f of the reads", d, len(counts), share)
		}
		for i := range records {
			delete(counts, fmt.Sprintf("user%016x", uint64(i)*0x9e3779b97f4a7c15))
		}
		if len(counts) > 0 {
			t.Errorf("%s: %d keys are of no record", d, len(counts))
		}
	}
}

func TestValidate(t *testing.T) {
	good := ycsb.Config{Stores: make([]ycsb.Store, 1), Threads: 1, Operations: 1, Records: 2, Workload: ycsb.Mix(0.5, ycsb.Uniform)}
	if err := good.Validate(); err != nil {
		t.Fatal(err)
	}
	for name, harm := range map[string]func(*ycsb.Config){
		"no store":   func(c *ycsb.Config) { c.Stores = nil },
		"threads":    func(c *ycsb.Config) { c.Threads = 0 },
		"neither":    func(c *ycsb.Config) { c.Operations = 0 },
		"shares":     func(c *ycsb.Config) { c.Workload.Shares[ycsb.Scan] = 1 },
		"target":     func(c *ycsb.Config) { c.Target = -1 },
		"records":    func(c *ycsb.Config) { c.Records, c.Workload.Distribution = 1, ycsb.Zipfian },
		"value size": func(c *ycsb.Config) { c.ValueBytes = -1 },
	} {
		bad := good
		harm(&bad)
		if err := bad.Validate(); err == nil || !strings.Contains(err.Error(), name) {
			t.Errorf("error = %v, want one with %q", err, name)
		}
	}
	if _, err := ycsb.Core("g"); err == nil {
		t.Error("there is no workload g")
	}
}
