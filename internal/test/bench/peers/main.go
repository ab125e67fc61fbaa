// Command bench-peers compares Kvasir to similar systems, with the same workloads, sizes of values and load
// generator. Each system has three replicas on this machine, and is used through its own client library. The
// command starts all servers itself, one system at a time, and leaves no process and no file behind. With the
// argument feed it measures feeds and watches instead, with large data that does not fit into memory, and with
// partitions those.
//
// It is a separate module, so that Kvasir does not depend on the other systems. The file of each system shows
// which of its settings are not the defaults.
package main

import (
	"context"
	"errors"
	"flag"
	"fmt"
	"log"
	"os"
	"os/signal"
	"path/filepath"
	"runtime"
	"slices"
	"strconv"
	"strings"
	"syscall"
	"time"

	"github.com/kvasirdb/kvasir/internal/cli/bench/ycsb"
)

func main() {
	if len(os.Args) > 2 && os.Args[1] == minimalNode {
		log.Fatal(serveMinimal(os.Args[2], os.Args[3:]))
	}
	// Servers end with the thread that started them (see launch), so this thread has to remain.
	runtime.LockOSThread()
	ctx, release := signal.NotifyContext(context.Background(), syscall.SIGINT, syscall.SIGTERM, syscall.SIGHUP)
	defer release()
	err := run(ctx, os.Args[1:])
	switch {
	case errors.Is(err, flag.ErrHelp):
		os.Exit(2)
	case ctx.Err() != nil && err == nil:
		fmt.Fprintln(os.Stderr, "\nbench-peers: interrupted; all servers have been stopped, and their data has been deleted")
		os.Exit(130)
	case err != nil:
		fmt.Fprintln(os.Stderr, "bench-peers:", err)
		os.Exit(1)
	}
}

func run(ctx context.Context, args []string) error {
	commands := map[string]func(context.Context, []string) error{
		feedCommand: measureFeeds, largeCommand: measureLarge, partitionsCommand: measurePartitions,
		"collections": measureCollections, "backlog": measureBacklog, "queues": measureQueues, "regions": measureRegions,
		"nodes": measureNodes, "loads": measureLoads, "rounds": measureRounds, "localreads": measureLocalReads, "neighbours": measureNeighbours, asynqCommand: runAsynq,
		"slowdisk": measureSlowDisk, "shards": measureShards, "transfers": measureTransfers, "valkey": measureValkey,
	}
	if len(args) > 0 && commands[args[0]] != nil {
		return commands[args[0]](ctx, args[1:])
	}
	cfg, err := parse(args)
	if err != nil {
		return err
	}
	return benchmark(ctx, cfg)
}

// settings are the values of the flags.
type settings struct {
	systems, workloads []string
	rounds, records    int
	loads              []load
	duration           time.Duration
	// bin is the directory of kvctl, kvnode and kvorch, peers that of the other servers, and dir that of the data.
	// json is a file for the results, or "".
	bin, peers, dir, json string
}

// load is how a system is used.
type load struct {
	// Threads is the number of operations in progress at the same time, ValueBytes the size of values.
	Threads    int `json:"threads"`
	ValueBytes int `json:"value_bytes"`
}

// loads returns the first number of threads with the first size of values, and then each further number or size with
// the first of the other.
func loads(threads, sizes []int) []load {
	out := []load{{threads[0], sizes[0]}}
	for _, n := range threads[1:] {
		out = append(out, load{n, sizes[0]})
	}
	for _, n := range sizes[1:] {
		out = append(out, load{threads[0], n})
	}
	return out
}

func parse(args []string) (settings, error) {
	exe, err := os.Executable()
	if err != nil {
		return settings{}, fmt.Errorf("cannot find the servers: %w", err)
	}
	beside := filepath.Dir(exe)
	var c settings
	var systems, workloads, threads, sizes string
	f := flag.NewFlagSet("bench-peers", flag.ContinueOnError)
	f.StringVar(&systems, "systems", strings.Join(names(), ","), "systems to measure, separated by commas")
	f.StringVar(&workloads, "workloads", "a,c", "workloads, separated by commas: a, b, c, d or f of YCSB (not e, because not all systems can scan), u for updates only, t for the same in transactions, t1 for transactions of one record, t2 and t10 for those over 2 and 10 records, m for transfers between 10 accounts (kvasir and etcd)")
	f.IntVar(&c.rounds, "rounds", 3, "how often each system is measured; the result is the median")
	f.IntVar(&c.records, "records", 100_000, "number of records, at least 2")
	f.StringVar(&sizes, "values", "1024,100,16384", "sizes of values, separated by commas; all but the first are measured with the first number of threads")
	f.StringVar(&threads, "threads", "64,16,256", "numbers of operations in progress at the same time; all but the first are measured with the first size of values")
	f.DurationVar(&c.duration, "duration", 10*time.Second, "length of a run")
	f.StringVar(&c.bin, "bin", filepath.Dir(beside), "directory of kvctl, kvnode and kvorch")
	f.StringVar(&c.peers, "peers", beside, "directory of the other servers")
	f.StringVar(&c.dir, "dir", "/var/tmp", "directory for temporary data, on a disk")
	f.StringVar(&c.json, "json", "", "file for the results of all runs")
	if err := f.Parse(args); err != nil {
		return c, flag.ErrHelp // Parse has printed the error
	}
	c.systems, c.workloads = split(systems), split(workloads)
	t, err := numbers("threads", threads)
	if err != nil {
		return c, err
	}
	v, err := numbers("values", sizes)
	if err != nil {
		return c, err
	}
	c.loads = loads(t, v)
	return c, c.validate(f.Args())
}

func split(list string) []string {
	return strings.FieldsFunc(strings.ToLower(list), func(r rune) bool { return r == ',' || r == ' ' })
}

// numbers reads a list of one or more numbers.
func numbers(name, list string) (out []int, err error) {
	for _, text := range split(list) {
		n, err := strconv.Atoi(text)
		if err != nil || n < 1 {
			return nil, fmt.Errorf("%s: %q: want numbers of 1 or more, separated by commas", name, text)
		}
		out = append(out, n)
	}
	if len(out) == 0 {
		return nil, fmt.Errorf("%s: want at least one number", name)
	}
	return out, nil
}

func (c *settings) validate(rest []string) error {
	for _, name := range c.systems {
		if _, err := find(name); err != nil {
			return err
		}
	}
	for _, letter := range c.workloads {
		if w, err := workload(letter); err != nil || w.Shares[ycsb.Scan] > 0 {
			return fmt.Errorf("workload %q: want a, b, c, d, f, u, t, t1, t2, t10 or m", letter)
		}
	}
	switch {
	case len(rest) > 0:
		return fmt.Errorf("unexpected argument %q", rest[0])
	case len(c.systems) == 0 || len(c.workloads) == 0:
		return errors.New("no systems or no workloads are given")
	case c.rounds < 1 || c.records < 2 || c.duration < time.Second:
		return errors.New("rounds must be at least 1, records 2, duration 1s")
	}
	return nil
}

// workload returns a workload by its name. u is updates only; t and t1 are updates on the condition that there is a record;
// the others with conditions are in storeFor.
func workload(name string) (ycsb.Workload, error) {
	if name == "u" || isConditional(name) {
		return ycsb.Mix(0, ycsb.Uniform), nil
	}
	return ycsb.Core(name)
}

func isConditional(workload string) bool {
	return slices.Contains([]string{"t", "t1", "t2", "t10", "m"}, workload)
}
