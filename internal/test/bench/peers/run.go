package main

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"slices"
	"strings"
	"syscall"
	"time"

	"github.com/kvasirdb/kvasir/internal/cli/bench/ycsb"
)

// settle is the pause before idle memory is measured, and before each load, so that all systems have the same time
// to complete earlier work.
const settle = 3 * time.Second

// opTimeout bounds an operation.
const opTimeout = 5 * time.Second

// result is the result of a run of a workload.
type result struct {
	Round    int    `json:"round"`
	System   string `json:"system"`
	Workload string `json:"workload"`
	load
	PerSecond float64 `json:"operations_per_second"`
	// Operations is the number of successful operations. NotFound of them were reads that found nothing.
	Operations int64  `json:"operations"`
	NotFound   int64  `json:"reads_not_found"`
	Errors     int64  `json:"errors"`
	FirstError string `json:"first_error,omitempty"`
	// Kinds are the latencies, by kind of operation.
	Kinds map[string]latency `json:"latencies_us"`
	// CPUMicros is the CPU time that all servers used per operation. Flushes is the number of flushes of the disk
	// per second, from all programs.
	CPUMicros float64 `json:"server_cpu_us_per_operation"`
	Flushes   float64 `json:"flushes_per_second"`
	// Idle is the memory before the records were stored, Memory that at the end of the run.
	Idle   memory `json:"memory_idle"`
	Memory memory `json:"memory"`
}

// latency is a distribution of latencies, in microseconds.
type latency struct {
	Count int64   `json:"count"`
	Mean  float64 `json:"mean"`
	P50   int64   `json:"p50"`
	P90   int64   `json:"p90"`
	P99   int64   `json:"p99"`
	P999  int64   `json:"p999"`
	Max   int64   `json:"max"`
}

// harness is a whole benchmark.
type harness struct {
	settings
	kinds    []kind
	versions map[string]string
	disk     disk
	limit    *resourceLimit
	// others is what the machine did before the first server started.
	others  activity
	results []result
	// troubles are problems that a reader of the results must know.
	troubles []string
	// leftover is the errors of stopping servers and deleting data.
	leftover error
}

// benchmark measures the systems and prints the results. If ctx ends, it only returns the errors of cleaning up.
func benchmark(ctx context.Context, cfg settings) error {
	h := &harness{settings: cfg, versions: map[string]string{}}
	var err error
	if h.disk, err = diskOf(cfg.dir); err != nil {
		return err
	}
	if err := h.choose(); err != nil {
		return err
	}
	if h.others, err = watch(ctx, h.disk, settle); err != nil {
		if ctx.Err() != nil {
			return nil
		}
		return err
	}
	if h.others.Busy > 0.1 || h.others.Flushes > 10 {
		h.trouble("the machine was busy before the first server started: it had %s", h.others)
	}
	failed := h.rounds(ctx)
	if ctx.Err() != nil {
		return h.leftover
	}
	if len(h.results) == 0 {
		return failed
	}
	h.report(os.Stdout)
	if cfg.json != "" {
		failed = errors.Join(failed, h.writeJSON())
	}
	return failed
}

// choose selects the systems that can run on this machine.
func (h *harness) choose() error {
	for _, name := range h.systems {
		k, err := find(name)
		if err != nil {
			return err
		}
		if k.missing != nil {
			if err := k.missing(); err != nil {
				h.trouble("%s is skipped: %v", name, err)
				continue
			}
		}
		if h.versions[name], err = k.version(place{bin: h.bin, peers: h.peers}); err != nil {
			return err
		}
		h.kinds = append(h.kinds, k)
	}
	if len(h.kinds) == 0 {
		return errors.New("none of the systems can run on this machine")
	}
	return nil
}

// trouble prints a problem now, and again at the end.
func (h *harness) trouble(format string, args ...any) {
	text := fmt.Sprintf(format, args...)
	fmt.Fprintln(os.Stderr, text)
	h.troubles = append(h.troubles, text)
}

// rounds measures all systems once in each round. If one fails, the others are still measured, and an error is
// returned.
func (h *harness) rounds(ctx context.Context) error {
	failed := map[string]bool{}
	for round := 1; round <= h.settings.rounds; round++ {
		for _, k := range h.kinds {
			err := h.measure(ctx, round, k)
			if ctx.Err() != nil {
				return ctx.Err()
			}
			if err != nil {
				h.trouble("%s failed in round %d: %v", k.name, round, err)
				failed[k.name] = true
			}
		}
	}
	var incomplete []string
	for _, k := range h.kinds {
		if failed[k.name] {
			incomplete = append(incomplete, k.name)
		}
	}
	if len(incomplete) > 0 {
		return errors.Join(fmt.Errorf("some results are missing, because these systems failed: %s", strings.Join(incomplete, ", ")), h.leftover)
	}
	return h.leftover
}

// measure starts new servers of a system, stores the records, runs each workload, and deletes the data.
func (h *harness) measure(ctx context.Context, round int, k kind) error {
	dir, err := os.MkdirTemp(h.dir, "kvasir-bench-peers-"+k.name+"-")
	if err != nil {
		return err
	}
	most := slices.MaxFunc(h.loads, func(a, b load) int { return a.Threads - b.Threads })
	s := k.create(place{bin: h.bin, peers: h.peers, dir: dir, threads: most.Threads})
	defer h.clean(s, k.name, dir)
	fmt.Fprintf(os.Stderr, "round %d of %d, %s: starting ...\n", round, h.settings.rounds, k.name)
	if err := s.start(ctx); err != nil {
		return fmt.Errorf("cannot start: %w", err)
	}
	if err := rest(ctx, settle); err != nil {
		return err
	}
	idle, err := memoryOf(s.servers())
	if err != nil {
		return err
	}
	stored := 0 // the size of the values that the system holds
	var conditional transactions
	for _, l := range h.loads {
		cfg := ycsb.Config{
			Stores: s.stores(), Threads: l.Threads, Duration: h.duration, Records: h.recordsOf(l.ValueBytes),
			ValueBytes: l.ValueBytes, Timeout: opTimeout, Seed: uint64(round),
		}
		cfg.Workload, _ = ycsb.Core("c") // not used by Fill, but it has to be valid
		if l.ValueBytes != stored {
			if err := ycsb.Fill(ctx, cfg); err != nil {
				first, _, _ := strings.Cut(err.Error(), "\n") // there is one for each thread
				return errors.Join(s.check(), fmt.Errorf("cannot store the records: %s", first))
			}
			stored = l.ValueBytes
		}
		for _, letter := range h.workloads {
			cfg := cfg
			if cfg.Workload, err = workload(letter); err != nil {
				return err
			}
			if isConditional(letter) {
				if conditional == nil {
					if conditional, err = h.transactions(ctx, s, cfg); err != nil {
						return errors.Join(s.check(), err)
					}
				}
				if cfg.Stores = []ycsb.Store{storeFor(letter, conditional, int(cfg.Records))}; letter == "t1" {
					cfg.Records = 1
				}
			}
			if err := rest(ctx, settle); err != nil {
				return err
			}
			res, err := h.runOne(ctx, s, cfg)
			if err != nil {
				return errors.Join(s.check(), err)
			}
			res.Round, res.System, res.Workload, res.load, res.Idle = round, k.name, letter, l, idle
			h.take(res)
		}
	}
	return nil
}

// transactions returns a system's store for conditional writes, with all records.
func (h *harness) transactions(ctx context.Context, s system, cfg ycsb.Config) (transactions, error) {
	t, ok := s.(transactional)
	if !ok {
		return nil, errors.New("the workloads t, t1, t2, t10 and m need a system with transactions: kvasir or etcd")
	}
	store, err := t.conditional(ctx)
	if err == nil {
		cfg.Stores = []ycsb.Store{store}
		err = ycsb.Fill(ctx, cfg)
	}
	if err != nil {
		return nil, fmt.Errorf("cannot store the records for transactions: %w", err)
	}
	return store, nil
}

// recordsOf returns the number of records with values of a size. Larger values than the first take as much space.
func (h *harness) recordsOf(size int) int {
	return max(2, min(h.records, h.records*h.loads[0].ValueBytes/size))
}

// on runs a function with new servers of a system.
func (h *harness) on(ctx context.Context, k kind, measure func(system) error) error {
	dir, err := os.MkdirTemp(h.dir, "kvasir-bench-"+k.name+"-")
	if err != nil {
		return err
	}
	s := k.create(place{bin: h.bin, peers: h.peers, dir: dir, threads: largeThreads, limit: h.limit})
	defer h.clean(s, k.name, dir)
	if err := s.start(ctx); err != nil {
		return fmt.Errorf("cannot start %s: %w", k.name, err)
	}
	return errors.Join(measure(s), s.check())
}

// clean stops the servers and deletes their data. It adds errors to leftover.
func (h *harness) clean(s system, name, dir string) {
	err := s.stop()
	if err != nil {
		err = fmt.Errorf("cannot stop %s, so its data remains in %s: %w", name, dir, err)
	} else {
		err = os.RemoveAll(dir)
	}
	h.leftover = errors.Join(h.leftover, err)
	syscall.Sync() // so that the next system does not wait for writes of this one
}

// runOne runs a workload, and measures what the servers and the disk use.
func (h *harness) runOne(ctx context.Context, s system, load ycsb.Config) (result, error) {
	before, err := h.usage(s)
	if err != nil {
		return result{}, err
	}
	res, err := ycsb.Run(ctx, load, nil)
	if err != nil {
		return result{}, err
	}
	if ctx.Err() != nil {
		return result{}, ctx.Err()
	}
	after, err := h.usage(s)
	if err != nil {
		return result{}, err
	}
	out := result{
		PerSecond: res.PerSecond, Operations: res.Operations, NotFound: res.NotFound,
		Errors: res.Errors, FirstError: res.FirstError, Kinds: map[string]latency{}, Memory: after.memory,
		CPUMicros: float64((after.cpu - before.cpu).Microseconds()) / float64(max(res.Operations, 1)),
		Flushes:   float64(after.flushes-before.flushes) / res.Elapsed.Seconds(),
	}
	for k, l := range res.Kinds {
		if l.Count > 0 {
			out.Kinds[ycsb.Kind(k).String()] = latency(l)
		}
	}
	return out, s.check()
}

// usage is what servers have used so far.
type usage struct {
	flushes int64
	cpu     time.Duration
	memory  memory
}

func (h *harness) usage(s system) (u usage, err error) {
	if u.flushes, err = h.disk.flushes(); err != nil {
		return u, err
	}
	if u.cpu, err = cpuTime(s.servers()); err != nil {
		return u, err
	}
	u.memory, err = memoryOf(s.servers())
	return u, err
}

// take prints a result and keeps it.
func (h *harness) take(r result) {
	h.results = append(h.results, r)
	fmt.Fprintf(os.Stderr, "  workload %s, %s: %s operations/s\n", r.Workload, r.load, number(r.PerSecond))
	where := fmt.Sprintf("%s, workload %s, %s, round %d", r.System, r.Workload, r.load, r.Round)
	if r.Errors > 0 {
		h.trouble("%s: %d operations failed; the first: %s", where, r.Errors, r.FirstError)
	}
	if r.NotFound > 0 {
		why := ""
		if r.Kinds[ycsb.Insert.String()].Count > 0 {
			why = ", because the newest records may be read before they are stored"
		}
		h.trouble("%s: %d reads found nothing%s", where, r.NotFound, why)
	}
}

func (h *harness) writeJSON() error {
	type measured struct {
		Version string `json:"version"`
		guarantees
	}
	systems := map[string]measured{}
	for _, k := range h.kinds {
		systems[k.name] = measured{h.versions[k.name], k.guarantees}
	}
	b, err := json.MarshalIndent(map[string]any{
		"systems": systems, "machine_before": h.others, "results": h.results, "troubles": h.troubles,
		"records": h.records, "duration_s": h.duration.Seconds(),
	}, "", "  ")
	if err != nil {
		return err
	}
	return os.WriteFile(h.json, append(b, '\n'), 0o644)
}
