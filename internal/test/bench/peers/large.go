package main

import (
	"context"
	"errors"
	"flag"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"github.com/kvasirdb/kvasir/internal/cli/bench/ycsb"
)

// largeCommand is the first argument with which the program measures data that is larger than memory.
const largeCommand = "large"

// largeThreads is the number of operations in progress at the same time.
const largeThreads = 64

var (
	largeKinds = map[string]kind{"kvasir": kvasirKind, "postgres": postgresKind, "etcd": etcdKind}
	// The last part takes much longer than all others, and is left out unless it is named.
	largeParts = []string{"gets", "workloads", "reload", "restart", "repair", "backup", "replace", "move", "convert"}
)

// largeBench loads each system once, and then measures its parts in turn.
type largeBench struct {
	harness
	parts           []string
	valueBytes, mib int
	minBlobBytes    int
	pictures        string
	// seed differs for each run, which would otherwise find the keys of the last one in the caches.
	seed uint64
	// compared has a row for each system, figures one for each figure of Kvasir, and chores one for each of its maintenance tasks.
	compared, figures, chores table
}

func measureLarge(ctx context.Context, args []string) (err error) {
	b := &largeBench{
		compared: table{rows: [][]string{{"store", "load", "A", "B", "C"}}},
		figures:  table{rows: [][]string{{"figure", "measured"}}},
		chores:   table{rows: [][]string{{"task", "seconds", "p99 of gets, ms", "times that without", "p99 of puts, ms", "times that without"}}},
	}
	if err := b.parse(args); err != nil {
		return err
	}
	if b.disk, err = diskOf(b.dir); err != nil {
		return err
	}
	if b.limit, err = newMemoryLimit(int64(b.mib) << 20); err != nil {
		return err
	}
	for _, name := range b.systems {
		failure := b.measure(ctx, largeKinds[name])
		if ctx.Err() != nil {
			return errors.Join(b.leftover, b.limit.remove())
		}
		if name == "kvasir" {
			err = failure
		} else if failure != nil { // that a store cannot hold the data is a result
			first, _, _ := strings.Cut(failure.Error(), "\n")
			b.trouble("%s failed: %s", name, strings.TrimSuffix(first, "; the end of its log:"))
		}
	}
	b.print()
	return errors.Join(err, b.leftover, b.limit.remove())
}

func (b *largeBench) parse(args []string) error {
	exe, err := os.Executable()
	if err != nil {
		return fmt.Errorf("cannot find the servers: %w", err)
	}
	b.peers = filepath.Dir(exe)
	f := flag.NewFlagSet("bench-peers "+largeCommand, flag.ContinueOnError)
	systems := f.String("systems", "kvasir,postgres,etcd", "systems to measure, separated by commas")
	parts := f.String("parts", strings.Join(largeParts[:len(largeParts)-1], ","), "what to measure after the load, separated by commas")
	f.IntVar(&b.records, "records", 5_000_000, "number of records")
	f.IntVar(&b.valueBytes, "values", 1024, "size of values")
	f.IntVar(&b.mib, "memory", 512, "MiB of memory of each server, with its page cache")
	f.IntVar(&b.minBlobBytes, "blobs", 0, "the setting min_blob_bytes with which Kvasir is loaded")
	f.DurationVar(&b.duration, "duration", 10*time.Second, "length of a run")
	f.StringVar(&b.bin, "bin", filepath.Dir(b.peers), "directory of kvctl, kvnode and kvorch")
	f.StringVar(&b.dir, "dir", "/var/tmp", "directory for temporary data, on a disk")
	f.StringVar(&b.pictures, "pictures", "large", "beginning of the paths of the pictures")
	if f.Parse(args) != nil {
		return flag.ErrHelp // Parse has printed the error
	}
	b.systems, b.parts = split(*systems), split(*parts)
	switch {
	case f.NArg() > 0:
		return fmt.Errorf("unexpected argument %q", f.Arg(0))
	case slices.ContainsFunc(b.systems, func(s string) bool { return largeKinds[s].create == nil }):
		return fmt.Errorf("systems %q: want one or more of kvasir, postgres, etcd", *systems)
	case slices.ContainsFunc(b.parts, func(p string) bool { return !slices.Contains(largeParts, p) }):
		return fmt.Errorf("parts %q: want one or more of %s", *parts, strings.Join(largeParts, ", "))
	case b.records < cachedRecords || b.valueBytes < 1 || b.mib < 128 || b.duration < time.Second:
		return fmt.Errorf("records must be at least %d, values 1, memory 128, duration 1s", cachedRecords)
	}
	return nil
}

func (b *largeBench) String() string {
	return fmt.Sprintf("%s records of %s bytes, %s MiB for each server", number(float64(b.records)), number(float64(b.valueBytes)), number(float64(b.mib)))
}

func (b *largeBench) print() {
	remarks := table{rows: [][]string{{"remark"}}}
	for _, text := range b.troubles {
		remarks.rows = append(remarks.rows, []string{text})
	}
	titles := []string{fmt.Sprintf("Records per second: %s, %d threads", b, largeThreads), "Kvasir", "Maintenance at a steady rate, under workload B unless another is named", "Remarks"}
	for i, t := range []table{b.compared, b.figures, b.chores, remarks} {
		if len(t.rows) > 1 {
			printTable(&t, "%s", titles[i])
		}
	}
}

// add adds a row to a table, and shows it at once.
func (t *table) add(cells ...string) {
	fmt.Fprintln(os.Stderr, " ", strings.Join(cells, "; "))
	t.rows = append(t.rows, cells)
}

// largeRun is the measurement of one system.
type largeRun struct {
	*largeBench
	name     string
	timeline *timeline
	loadTook time.Duration
}

func (b *largeBench) measure(ctx context.Context, k kind) error {
	version, err := k.version(place{bin: b.bin, peers: b.peers})
	if err != nil {
		return err
	}
	if k.name == kvasirKind.name && b.minBlobBytes > 0 {
		k.name = fmt.Sprint("kvasir-blobs-", b.minBlobBytes)
		k.create = func(p place) system {
			return &kvasir{place: p, nodeSettings: fmt.Sprint("min_blob_bytes: ", b.minBlobBytes)}
		}
	}
	return b.on(ctx, k, func(s system) error {
		r := &largeRun{largeBench: b, name: k.name, timeline: &timeline{Store: s.stores()[0], began: time.Now()}}
		if k, ok := s.(*kvasir); ok {
			return (&largeKvasir{largeRun: r, cluster: k}).measure(ctx)
		}
		r.name += strings.TrimPrefix(" "+version, " "+k.name)
		if err := r.fill(ctx); err != nil {
			return errors.Join(s.check(), err)
		}
		if p, ok := s.(*postgres); ok {
			if err := p.index(ctx); err != nil {
				return err
			}
			r.loadTook = time.Since(r.timeline.began)
		}
		if err := r.settle(ctx); err != nil {
			return err
		}
		return r.workloads(ctx)
	})
}

func (r *largeRun) begin(phase string) {
	fmt.Fprintf(os.Stderr, "%s, after %.0f s: %s ...\n", r.name, time.Since(r.timeline.began).Seconds(), phase)
	r.timeline.begin(phase)
}

func (r *largeRun) config(w ycsb.Workload) ycsb.Config {
	r.seed++
	return ycsb.Config{
		Stores: []ycsb.Store{r.timeline}, Threads: largeThreads, Duration: r.duration, Workload: w, Records: r.records,
		ValueBytes: r.valueBytes, Timeout: opTimeout, Seed: r.seed,
	}
}

// uniformGets mostly miss the caches.
var uniformGets = ycsb.Mix(1, ycsb.Uniform)

// run runs a load, and notes its failed operations.
func (r *largeRun) run(ctx context.Context, cfg ycsb.Config) (ycsb.Result, error) {
	res, err := ycsb.Run(ctx, cfg, nil)
	if res.Errors > 0 {
		r.trouble("%s, after %.0f s: %d operations failed; the first: %s", r.name, time.Since(r.timeline.began).Seconds(), res.Errors, res.FirstError)
	}
	if res.NotFound > 0 {
		return res, fmt.Errorf("%d gets did not find a record that was stored", res.NotFound)
	}
	return res, err
}

// fill stores the records at full speed.
func (r *largeRun) fill(ctx context.Context) error {
	r.begin("load")
	const leastRate = 2000 // a store that has lost its servers may keep its client waiting
	ctx, cancel := context.WithTimeout(ctx, time.Minute+time.Duration(r.records/leastRate)*time.Second)
	defer cancel()
	if err := ycsb.Fill(ctx, r.config(uniformGets)); err != nil {
		return fmt.Errorf("cannot store the records, after %.0f s: %w", time.Since(r.timeline.began).Seconds(), err)
	}
	r.loadTook = time.Since(r.timeline.began)
	return nil
}

// settle gives a store time to finish the work of the load, and to fill its caches.
func (r *largeRun) settle(ctx context.Context) error {
	cfg := r.config(uniformGets)
	cfg.Duration *= 4
	_, err := r.run(ctx, cfg)
	return err
}

// workloads runs YCSB's A, B and C. Those that write less come first, so that they do not pay for the writes of the others.
func (r *largeRun) workloads(ctx context.Context) error {
	var rates []string
	for _, letter := range []string{"C", "B", "A"} {
		r.begin(letter)
		w, err := ycsb.Core(letter)
		if err != nil {
			return err
		}
		cfg := r.config(w)
		cfg.Duration *= 2
		res, err := r.run(ctx, cfg)
		if err != nil {
			return err
		}
		rates = append(rates, number(res.PerSecond))
	}
	r.compared.add(r.name, number(float64(r.records)/r.loadTook.Seconds()), rates[2], rates[1], rates[0])
	return nil
}
