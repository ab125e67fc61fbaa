package main

import (
	"context"
	"errors"
	"flag"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"time"

	"github.com/kvasirdb/kvasir/client"
	"github.com/kvasirdb/kvasir/internal/cli/bench/ycsb"
)

// feedCommand is the first argument that makes this program measure feeds and watches instead.
const feedCommand = "feed"

// feedBench measures what feeds and watches cost. Each part has a new cluster, so that it does not pay for compactions of another.
type feedBench struct {
	harness
	watches, changes int
	away             time.Duration
}

// measureFeeds runs the parts that the arguments name, and prints a table for each.
func measureFeeds(ctx context.Context, args []string) error {
	exe, err := os.Executable()
	if err != nil {
		return fmt.Errorf("cannot find the servers: %w", err)
	}
	b := &feedBench{}
	b.peers, b.bin = filepath.Dir(exe), filepath.Dir(filepath.Dir(exe))
	f := flag.NewFlagSet("bench-peers feed", flag.ContinueOnError)
	list := f.String("parts", "puts,watches,latency,return", "what to measure, separated by commas")
	f.DurationVar(&b.duration, "duration", 4*time.Second, "length of a run")
	f.IntVar(&b.settings.rounds, "rounds", 3, "how often the puts are measured; the result is the median")
	f.IntVar(&b.watches, "watches", 1000, "number of watches that is compared with ten")
	f.IntVar(&b.changes, "changes", 1_000_000, "number of changes that a consumer misses")
	f.DurationVar(&b.away, "away", 0, "least time for which that consumer is away")
	f.StringVar(&b.dir, "dir", "/var/tmp", "directory for temporary data, on a disk")
	if err := f.Parse(args); err != nil {
		return flag.ErrHelp // Parse has printed the error
	}
	if f.NArg() > 0 || b.duration < time.Second || b.settings.rounds < 1 || b.watches < 1 || b.changes < leastChanges {
		return fmt.Errorf("want only flags, a duration of at least 1s, 1 round, 1 watch and %d changes", leastChanges)
	}
	parts := map[string]func(context.Context) error{
		"puts": b.puts, "watches": b.onKvasir(b.manyWatches), "latency": b.latencies, "return": b.onKvasir(b.comeBack),
	}
	names := split(*list)
	if i := slices.IndexFunc(names, func(name string) bool { return parts[name] == nil }); i >= 0 {
		return fmt.Errorf("part %q: want puts, watches, latency or return", names[i])
	}
	for _, name := range names {
		fmt.Fprintf(os.Stderr, "measuring %s ...\n", name)
		if err := parts[name](ctx); ctx.Err() != nil {
			return b.leftover
		} else if err != nil {
			return errors.Join(fmt.Errorf("%s: %w", name, err), b.leftover)
		}
	}
	return b.leftover
}

func (b *feedBench) onKvasir(measure func(context.Context, *kvasir) error) func(context.Context) error {
	return func(ctx context.Context) error {
		return b.on(ctx, kvasirKind, func(s system) error { return measure(ctx, s.(*kvasir)) })
	}
}

// command runs kvctl against the cluster.
func (k *kvasir) command(ctx context.Context, args ...string) error {
	cmd := exec.CommandContext(ctx, filepath.Join(k.bin, "kvctl"), append(args, "--endpoints", k.endpoint)...)
	if out, err := cmd.CombinedOutput(); err != nil {
		return fmt.Errorf("kvctl %v: %w\n%s", args, err, lastLines(string(out)))
	}
	return nil
}

// nodes returns the servers without the orchestrator.
func (k *kvasir) nodes() []server {
	return slices.DeleteFunc(slices.Clone(k.procs), func(s server) bool { return !s.replica })
}

// cpuDuring returns the CPU time that servers use while a function runs.
func cpuDuring(servers []server, run func() error) (time.Duration, error) {
	before, err := cpuTime(servers)
	if err == nil {
		err = run()
	}
	if err != nil {
		return 0, err
	}
	after, err := cpuTime(servers)
	return after - before, err
}

func printTable(t *table, format string, args ...any) {
	fmt.Printf("\n"+format+"\n\n", args...)
	t.write(os.Stdout)
	fmt.Println()
}

// puts compares the CPU time of a put in namespaces with and without a feed. They take turns, in another order in each round. Each run
// has a new cluster, or it would pay for the compactions of the run before.
func (b *feedBench) puts(ctx context.Context) error {
	namespaces := [][]string{{"plain"}, {"values", "--feed", "1h"}, {"keys", "--feed", "1h", "--feed-values=false"}}
	t := &table{rows: [][]string{{"values", "no feed, µs", "feed, µs", "ratio", "feed of keys only, µs", "ratio"}}}
	for _, size := range []int{100, 1024} {
		var micros, ratios [3][]float64
		for round := range b.settings.rounds {
			for turn := range namespaces {
				i := (round + turn) % len(namespaces)
				err := b.onKvasir(func(ctx context.Context, k *kvasir) error {
					cpu, err := b.cpuOfAPut(ctx, k, namespaces[i], size)
					micros[i] = append(micros[i], cpu)
					return err
				})(ctx)
				if err != nil {
					return err
				}
			}
			for i := range ratios {
				ratios[i] = append(ratios[i], micros[i][round]/micros[0][round])
			}
		}
		ratio := func(i int) string {
			return fmt.Sprintf("%.2f (%.2f to %.2f)", median(ratios[i]), slices.Min(ratios[i]), slices.Max(ratios[i]))
		}
		t.rows = append(t.rows, []string{fmt.Sprintf("%d B", size), number(median(micros[0])), number(median(micros[1])), ratio(1), number(median(micros[2])), ratio(2)})
	}
	printTable(t, "CPU time of three nodes for a put, with %d threads and no watch; medians of %d rounds of %s", putThreads, b.settings.rounds, 2*b.duration)
	return nil
}

const putThreads = 64

// cpuOfAPut returns the microseconds that the nodes take for a put, in a namespace that is created with some arguments.
func (b *feedBench) cpuOfAPut(ctx context.Context, k *kvasir, namespace []string, size int) (float64, error) {
	if err := k.command(ctx, append([]string{"namespace", "create"}, namespace...)...); err != nil {
		return 0, err
	}
	cfg := ycsb.Config{
		Stores: []ycsb.Store{ycsb.Kvasir(k.client, client.Namespace(namespace[0]))}, Workload: ycsb.Mix(0, ycsb.Uniform),
		Threads: putThreads, Duration: 2 * b.duration, ValueBytes: size, Timeout: opTimeout,
	}
	var res ycsb.Result
	cpu, err := cpuDuring(k.nodes(), func() (err error) {
		if res, err = ycsb.Run(ctx, cfg, nil); err == nil && res.Errors > 0 {
			err = fmt.Errorf("%d puts failed; the first: %s", res.Errors, res.FirstError)
		}
		return errors.Join(err, rest(ctx, time.Second)) // flushes and compactions that the puts have caused count, too
	})
	return float64(cpu.Microseconds()) / float64(max(1, res.Operations)), err
}
