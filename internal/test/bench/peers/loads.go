package main

import (
	"bufio"
	"context"
	"encoding/base64"
	"errors"
	"flag"
	"fmt"
	"math/rand/v2"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"time"

	"github.com/kvasirdb/kvasir/internal/cli/bench/ycsb"
)

// loadBench measures large loads, and the gets after them, with this version and another one.
type loadBench struct {
	partitionBench
	valueBytes, mib int
	// cachedRecords is the size of the loads that fit into memory.
	cachedRecords int
	later         time.Duration
	// figures are by name, and then by version.
	figures map[string][]float64
	order   []string
}

func measureLoads(ctx context.Context, args []string) (err error) {
	b := &loadBench{figures: map[string][]float64{}}
	f := b.flags("loads")
	parts := f.String("parts", "import,cold,twelve", "what to measure, separated by commas")
	f.StringVar(&b.before, "before", "", "directory with the programs of another version")
	f.IntVar(&b.records, "records", 5_000_000, "number of records of the import")
	f.IntVar(&b.cachedRecords, "cached", 1_000_000, "number of records of the other parts")
	f.IntVar(&b.valueBytes, "values", 1024, "size of values")
	f.IntVar(&b.mib, "memory", 512, "MiB of memory of each node during the import, with its page cache")
	f.DurationVar(&b.later, "later", 2*time.Minute, "for how long records are read before the later rate is measured")
	if f.Parse(args) != nil {
		return flag.ErrHelp // Parse has printed the error
	}
	if b.disk, err = diskOf(b.dir); err != nil {
		return err
	}
	versions := slices.DeleteFunc([]string{b.bin, b.before}, func(bin string) bool { return bin == "" })
	for _, name := range split(*parts) {
		part := map[string]func(context.Context, string) error{"import": b.beyondMemory, "cold": b.cold, "twelve": b.twelve}[name]
		if part == nil {
			return fmt.Errorf("part %q: want import, cold or twelve", name)
		}
		for _, bin := range versions {
			if err := part(ctx, bin); err != nil {
				return errors.Join(err, b.leftover)
			}
		}
	}
	t := table{rows: [][]string{[]string{"figure", "this version", "the other version", "ratio"}[:2*len(versions)]}}
	for _, name := range b.order {
		values := b.figures[name]
		if len(values) == 2 {
			values = append(values, values[0]/values[1])
		}
		row := []string{name}
		for _, v := range values {
			row = append(row, figureText(v))
		}
		t.rows = append(t.rows, row)
	}
	printTable(&t, "Single runs, with values of %s bytes", number(float64(b.valueBytes)))
	return b.leftover
}

func figureText(v float64) string {
	if v < 100 {
		return fmt.Sprintf("%.2f", v)
	}
	return number(v)
}

func (b *loadBench) note(value float64, format string, args ...any) {
	name := fmt.Sprintf(format, args...)
	if b.figures[name] = append(b.figures[name], value); len(b.figures[name]) == 1 {
		b.order = append(b.order, name)
	}
	fmt.Fprintf(os.Stderr, "  %s: %s\n", name, figureText(value))
}

// cluster runs a function while a new cluster of a version runs.
func (b *loadBench) cluster(ctx context.Context, bin string, flags []string, run func(*kvasir) error) error {
	k := kvasirKind
	k.create = func(p place) system {
		p.bin = bin
		return &kvasir{place: p, flags: flags}
	}
	return b.on(ctx, k, func(s system) error { return run(s.(*kvasir)) })
}

// file writes records into a file that is deleted with the cluster. Their keys are in no order, and their values hardly shrink.
func (b *loadBench) file(k *kvasir, records int) (string, error) {
	f, err := os.Create(filepath.Join(k.dir, "rows.tsv"))
	if err != nil {
		return "", err
	}
	random := make([]byte, b.valueBytes+8<<20)
	_, _ = rand.NewChaCha8([32]byte{}).Read(random) // it never fails
	text, w := base64.StdEncoding.AppendEncode(nil, random), bufio.NewWriterSize(f, 1<<20)
	for i := range records {
		fmt.Fprintf(w, "%s\t%s\n", ycsb.Key(int64(i)), text[rand.IntN(len(text)-b.valueBytes):][:b.valueBytes])
	}
	return f.Name(), errors.Join(w.Flush(), f.Sync(), f.Close())
}

// beyondMemory imports a file into nodes with little memory. The compactions that it leaves count for its bytes, and so do the temporary files.
func (b *loadBench) beyondMemory(ctx context.Context, bin string) (err error) {
	if b.limit, err = newMemoryLimit(int64(b.mib) << 20); err != nil {
		return err
	}
	defer func() { err, b.limit = errors.Join(err, b.limit.remove()), nil }()
	return b.cluster(ctx, bin, nil, func(k *kvasir) error {
		file, err := b.file(k, b.records)
		if err != nil {
			return err
		}
		io, err := b.disk.during(func() error {
			began := time.Now()
			err := k.command(ctx, "import", file)
			b.note(float64(b.records)/time.Since(began).Seconds(), "import of %s rows into nodes of %d MiB: rows per second", number(float64(b.records)), b.mib)
			return errors.Join(err, b.awaitCompactions(ctx))
		})
		b.note(io.writtenBytes/replicas/float64(b.records*(b.valueBytes+len(ycsb.Key(0)))), "bytes written per byte on a replica")
		return err
	})
}

// cold compares the first gets after a load and after a restart with those that find the caches warm.
func (b *loadBench) cold(ctx context.Context, bin string) error {
	return b.cluster(ctx, bin, nil, func(k *kvasir) error {
		cfg := ycsb.Config{Stores: k.stores(), Threads: largeThreads, Workload: uniformGets, Records: b.cachedRecords, ValueBytes: b.valueBytes}
		cfg.Duration, cfg.Timeout = time.Hour, opTimeout
		err := ycsb.Fill(ctx, cfg)
		rate := func(d time.Duration) float64 {
			if err != nil {
				return 0
			}
			var res ycsb.Result
			cfg.Duration, cfg.Seed = d, cfg.Seed+1
			if res, err = ycsb.Run(ctx, cfg, nil); err == nil && res.Errors+res.NotFound > 0 {
				err = fmt.Errorf("%d gets failed, and %d found nothing: %s", res.Errors, res.NotFound, res.FirstError)
			}
			return res.PerSecond
		}
		const first = 10 * time.Second
		loaded := rate(first)
		rate(b.later)
		later := rate(first)
		if err == nil {
			err = errors.Join(k.kvctl(ctx, "kill", "node1", "node2", "node3"), k.kvctl(ctx, "start", "node1", "node2", "node3"), k.readProcesses())
		}
		restarted := rate(first)
		b.note(later, "uniform gets of %s records per second, after %s", number(float64(b.cachedRecords)), b.later)
		b.note(loaded, "in the first %s after the load", first)
		b.note(loaded/later, "that in the later rate")
		b.note(restarted, "in the first %s after all nodes were killed and started", first)
		b.note(restarted/later, "this in the later rate")
		return err
	})
}

// twelve imports, restores and replaces a node in a cluster of twelve.
func (b *loadBench) twelve(ctx context.Context, bin string) error {
	const nodes = 12
	return b.cluster(ctx, bin, []string{"--nodes", strconv.Itoa(nodes), "--zones", "3"}, func(k *kvasir) error {
		file, err := b.file(k, b.cachedRecords)
		backup := filepath.Join(k.dir, "backup")
		if err = errors.Join(err, os.Mkdir(backup, 0o700)); err != nil {
			return err
		}
		if err := b.busy(ctx, k, "import", "import", file); err != nil {
			return err
		}
		if err := k.command(ctx, "backup", "create", backup); err != nil {
			return err
		}
		if err := b.busy(ctx, k, "restore", "backup", "restore", backup, "-n", "default", "--as", "restored"); err != nil {
			return err
		}
		k.added = nodes - replicas
		if err := errors.Join(b.awaitCompactions(ctx), k.kvctl(ctx, "kill", "node3")); err != nil {
			return err
		}
		spare, err := k.add(ctx, "z3")
		if err != nil {
			return err
		}
		began := time.Now()
		err = k.command(ctx, "node", "replace", "node3", spare, "--yes", "--wait")
		b.note(time.Since(began).Seconds(), "twelve nodes: seconds to replace a dead one")
		return err
	})
}

// busy runs a command, and notes how evenly the nodes work. Turns in which they use less than a quarter of a core are left out.
func (b *loadBench) busy(ctx context.Context, k *kvasir, name string, args ...string) error {
	const turn = time.Second
	var shares []float64
	began := time.Now()
	err := beside(ctx, func(ctx context.Context) error { return k.command(ctx, args...) }, func(ctx context.Context) error {
		nodes := k.nodes()
		before := make([]time.Duration, len(nodes))
		for i := 0; ; i++ {
			least, all := time.Hour, time.Duration(0)
			for n := range nodes {
				used, err := cpuTime(nodes[n : n+1])
				if err != nil {
					return err
				}
				least, all, before[n] = min(least, used-before[n]), all+used-before[n], used
			}
			if i > 0 && all > turn/4 {
				shares = append(shares, float64(least)*float64(len(nodes))/float64(all))
			}
			if err := rest(ctx, turn); err != nil {
				return err
			}
		}
	})
	if err != nil || len(shares) == 0 {
		return errors.Join(err, fmt.Errorf("the %s has kept the nodes busy for %d seconds", name, len(shares)))
	}
	b.note(float64(b.cachedRecords)/time.Since(began).Seconds(), "twelve nodes: records per second of the %s", name)
	b.note(median(shares), "CPU of the idlest node in that of the mean, in the median second of the %s", name)
	return nil
}
