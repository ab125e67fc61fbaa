// Package ycsb puts load on a store, and measures operations per second and latencies. It has the core workloads
// of YCSB. Each thread sends its next operation when the last one has been answered. With a target rate, each
// operation has a time at which it is due, and its latency counts from then, even if the last one was late.
package ycsb

import (
	"cmp"
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"math/rand/v2"
	"sync"
	"sync/atomic"
	"time"

	"github.com/HdrHistogram/hdrhistogram-go"
)

// Config is the load of a run. Fields without a default are required.
type Config struct {
	// Stores are used by the threads in turn.
	Stores []Store
	// Threads is the number of operations in progress at the same time. Default 64.
	Threads int
	// Duration and Operations bound the run, which ends at the first of the two. At least one must be set.
	Duration   time.Duration
	Operations int64
	Workload   Workload
	// Target is the number of operations per second of all threads; 0 means as many as the store answers. With a
	// target, latencies count from the time at which an operation was due, so that one that waits for a slow one
	// is slow as well.
	Target float64
	// Records is the number of records, 2 or more, or 1 if the distribution is uniform. Default 100,000.
	Records int
	// ValueBytes is the size of values, 0 to 16 MiB.
	ValueBytes int
	// Timeout bounds an operation. Default 2 s.
	Timeout time.Duration
	// Seed determines the sequences of operations.
	Seed uint64
}

// Latency is a distribution of latencies, in microseconds.
type Latency struct {
	Count                    int64
	Mean                     float64
	P50, P90, P99, P999, Max int64
}

// Result is the result of a run.
type Result struct {
	Elapsed time.Duration
	// Operations is the number of successful operations, and PerSecond their rate.
	Operations int64
	PerSecond  float64
	// Kinds are the latencies of successful operations, by kind.
	Kinds      [kinds]Latency
	Errors     int64
	FirstError string
	NotFound   int64
	// Overdue is the number of operations that were due during the run and did not begin.
	Overdue int64
}

// Validate returns an error for an impossible load.
func (c *Config) Validate() error {
	total := 0.0
	for _, s := range c.Workload.Shares {
		total += s
	}
	switch {
	case len(c.Stores) == 0:
		return errors.New("no store")
	case c.Threads < 1:
		return fmt.Errorf("threads is %d: want at least 1", c.Threads)
	case c.Duration <= 0 && c.Operations <= 0:
		return errors.New("neither a duration nor a number of operations is given")
	case total < 0.999 || total > 1.001:
		return fmt.Errorf("the workload's shares add up to %v: want 1", total)
	case c.Target < 0:
		return fmt.Errorf("target is %v: want 0 or more", c.Target)
	case c.Records < 2 && (c.Records != 1 || c.Workload.Distribution != Uniform):
		return fmt.Errorf("records is %d: want at least 2, or 1 with the distribution %s", c.Records, Uniform)
	case c.ValueBytes < 0 || c.ValueBytes > maxValueBytes:
		return fmt.Errorf("value size is %d: want 0 to %d", c.ValueBytes, maxValueBytes)
	}
	return nil
}

func (c *Config) setDefaults() {
	c.Threads = cmp.Or(c.Threads, 64)
	c.Records = cmp.Or(c.Records, 100_000)
	c.Timeout = cmp.Or(c.Timeout, 2*time.Second)
}

const (
	// fillBytes is about the size of a batch of Fill. A replica slows each down by a second at most, so larger ones can outrun its compactions.
	fillBytes = 256 << 10
	// fillThreads is how many batches are under way at most. Hundreds would overload a small cluster until they time out.
	fillThreads = 32
)

// Fill stores all records, so that reads find them.
func Fill(ctx context.Context, cfg Config) error {
	cfg.setDefaults()
	if err := cfg.Validate(); err != nil {
		return err
	}
	batch := int64(min(max(fillBytes/(cfg.ValueBytes+1), 1), 200))
	var next atomic.Int64
	var wg sync.WaitGroup
	v := newValues(cfg)
	errs := make([]error, min(cfg.Threads, fillThreads))
	for i := range errs {
		wg.Go(func() {
			rng := rand.New(rand.NewPCG(cfg.Seed, uint64(i)))
			for ctx.Err() == nil && errs[i] == nil {
				from := next.Add(batch) - batch
				if from >= int64(cfg.Records) {
					return
				}
				var keys, values [][]byte
				for k := from; k < min(from+batch, int64(cfg.Records)); k++ {
					keys, values = append(keys, Key(k)), append(values, v.draw(rng))
				}
				errs[i] = cfg.Stores[i%len(cfg.Stores)].Load(ctx, keys, values)
			}
		})
	}
	wg.Wait()
	return cmp.Or(cmp.Or(errs...), ctx.Err()) // the errors of other threads are mostly the same
}

// Key returns the key of a record. Consecutive records are far apart in key order.
func Key(i int64) []byte { return fmt.Appendf(nil, "user%016x", uint64(i)*0x9e3779b97f4a7c15) }

// maxValueBytes is the size of the largest value.
const maxValueBytes = 16 << 20

// values are parts of random bytes, so they cannot be compressed, and two in a row differ.
type values struct {
	random []byte
	size   int
}

func newValues(cfg Config) *values {
	v := &values{random: make([]byte, cfg.ValueBytes+1<<20), size: cfg.ValueBytes}
	rng := rand.New(rand.NewPCG(cfg.Seed, 1<<32))
	for i := 0; i+8 <= len(v.random); i += 8 {
		binary.LittleEndian.PutUint64(v.random[i:], rng.Uint64())
	}
	return v
}

func (v *values) draw(rng *rand.Rand) []byte {
	from := rng.IntN(1 << 20)
	return v.random[from : from+v.size : from+v.size]
}

// Progress is the time that a run has taken so far, and the operations that succeeded and failed.
type Progress struct {
	Elapsed      time.Duration
	Done, Failed int64
}

// run is what the threads of a run share.
type run struct {
	cfg                  Config
	start                time.Time
	values               *values
	common               *common
	done, failed, issued atomic.Int64
	missed, overdue      atomic.Int64
	firstErr             atomic.Pointer[string]
}

// Run puts the load on the stores, and returns the result. Unless it is nil, progress is called every second.
func Run(ctx context.Context, cfg Config, progress func(Progress)) (Result, error) {
	cfg.setDefaults()
	if err := cfg.Validate(); err != nil {
		return Result{}, err
	}
	r := &run{cfg: cfg, values: newValues(cfg), common: newCommon(cfg.Workload, int64(cfg.Records))}
	threads := make([]*thread, cfg.Threads)
	for i := range threads {
		threads[i] = r.newThread(i) // before the clock starts, because generators take a while
	}
	running := ctx // operations in progress at the end are waited for, and count
	if cfg.Duration > 0 {
		var cancel context.CancelFunc
		running, cancel = context.WithTimeout(ctx, cfg.Duration)
		defer cancel()
	}
	r.start = time.Now()
	var wg sync.WaitGroup
	for _, t := range threads {
		wg.Go(func() { t.loop(running, ctx) })
	}
	stopProgress := r.reportProgress(progress)
	wg.Wait()
	elapsed := time.Since(r.start)
	stopProgress()
	return r.summarize(threads, elapsed), nil
}

func (r *run) reportProgress(progress func(Progress)) (stop func()) {
	if progress == nil {
		return func() {}
	}
	quit := make(chan struct{})
	var wg sync.WaitGroup
	wg.Go(func() {
		tick := time.NewTicker(time.Second)
		defer tick.Stop()
		for {
			select {
			case <-quit:
				return
			case <-tick.C:
				progress(Progress{time.Since(r.start), r.done.Load(), r.failed.Load()})
			}
		}
	})
	return func() { close(quit); wg.Wait() }
}

// maxLatency is one minute, in microseconds.
const maxLatency = 60_000_000

func newHistogram() *hdrhistogram.Histogram { return hdrhistogram.New(1, maxLatency, 3) }

// thread sends operations.
type thread struct {
	*run
	number  int
	store   Store
	chooser *chooser
	rng     *rand.Rand
	took    [kinds]*hdrhistogram.Histogram // nil for kinds that it has not sent
}

func (r *run) newThread(i int) *thread {
	return &thread{
		run: r, number: i, store: r.cfg.Stores[i%len(r.cfg.Stores)],
		chooser: newChooser(r.cfg.Workload, r.common, int64(r.cfg.Seed)<<20+int64(i)),
		rng:     rand.New(rand.NewPCG(r.cfg.Seed, uint64(i)+1)),
	}
}

// loop sends operations until running ends. ctx is the context of the operations.
func (t *thread) loop(running, ctx context.Context) {
	k := 0
	defer func() { t.countOverdue(running, k) }()
	for ; running.Err() == nil && (t.cfg.Operations <= 0 || t.issued.Add(1) <= t.cfg.Operations); k++ {
		begin := time.Now()
		if t.cfg.Target > 0 {
			begin = t.due(k)
			if !sleepUntil(running, begin) {
				return
			}
		}
		kind, err := t.step(ctx)
		switch {
		case errors.Is(err, ErrNotFound):
			t.missed.Add(1)
		case err != nil && ctx.Err() != nil:
			return // the run was cancelled
		case err != nil:
			text := err.Error()
			t.firstErr.CompareAndSwap(nil, &text)
			t.failed.Add(1)
			continue
		}
		t.done.Add(1)
		if t.took[kind] == nil {
			t.took[kind] = newHistogram()
		}
		_ = t.took[kind].RecordValue(min(max(time.Since(begin).Microseconds(), 1), maxLatency)) // within range
	}
}

// due returns the time at which operation k of the thread is due.
func (t *thread) due(k int) time.Time {
	return t.start.Add(time.Duration(float64(k*t.cfg.Threads+t.number) / t.cfg.Target * float64(time.Second)))
}

// countOverdue counts the operations from k on that were due before the run ended.
func (t *thread) countOverdue(running context.Context, k int) {
	end, ok := running.Deadline()
	if t.cfg.Target == 0 || !ok || !errors.Is(running.Err(), context.DeadlineExceeded) {
		return
	}
	for ; t.due(k).Before(end); k++ {
		t.overdue.Add(1)
	}
}

// sleepUntil reports false if ctx ends first.
func sleepUntil(ctx context.Context, at time.Time) bool {
	wait := time.Until(at)
	if wait <= 0 {
		return true
	}
	select {
	case <-time.After(wait):
		return true
	case <-ctx.Done():
		return false
	}
}

// step sends an operation, and waits for the answer.
func (t *thread) step(ctx context.Context) (kind Kind, err error) {
	kind, record, limit := t.chooser.draw()
	k := Key(record)
	ctx, cancel := context.WithTimeout(ctx, t.cfg.Timeout)
	defer cancel()
	switch kind {
	case Read:
		err = t.store.Read(ctx, k)
	case Scan:
		err = t.store.Scan(ctx, k, limit)
	case ReadModifyWrite:
		if err = t.store.Read(ctx, k); err == nil || errors.Is(err, ErrNotFound) {
			if werr := t.store.Write(ctx, k, t.values.draw(t.rng)); werr != nil {
				err = werr
			}
		}
	default:
		err = t.store.Write(ctx, k, t.values.draw(t.rng))
	}
	if kind == Insert && err == nil {
		t.common.inserted.Add(1)
	}
	return kind, err
}

func (r *run) summarize(threads []*thread, elapsed time.Duration) Result {
	res := Result{
		Elapsed: elapsed, Operations: r.done.Load(), PerSecond: float64(r.done.Load()) / elapsed.Seconds(),
		Errors: r.failed.Load(), NotFound: r.missed.Load(), Overdue: r.overdue.Load(),
	}
	for k := range kinds {
		h := newHistogram()
		for _, t := range threads {
			if t.took[k] != nil {
				h.Merge(t.took[k])
			}
		}
		res.Kinds[k] = latency(h)
	}
	if text := r.firstErr.Load(); text != nil {
		res.FirstError = *text
	}
	return res
}

func latency(h *hdrhistogram.Histogram) Latency {
	return Latency{
		Count: h.TotalCount(), Mean: h.Mean(), P50: h.ValueAtQuantile(50), P90: h.ValueAtQuantile(90),
		P99: h.ValueAtQuantile(99), P999: h.ValueAtQuantile(99.9), Max: h.Max(),
	}
}
