package main

import (
	"context"
	"errors"
	"flag"
	"fmt"
	"os"
	"os/exec"
	"slices"
	"strconv"
	"sync"
	"sync/atomic"
	"syscall"
	"time"

	goredis "github.com/redis/go-redis/v9"

	"github.com/kvasirdb/kvasir/client"
	"github.com/kvasirdb/kvasir/internal/cli/bench/ycsb"
)

// slowDiskBench measures writers while the syncs of one of three servers are slow.
type slowDiskBench struct {
	partitionBench
}

// syncDelays follow each other in one run. Writers have settleTime to adapt to each.
var syncDelays = []time.Duration{200 * time.Millisecond, 2 * time.Second}

const settleTime = 2 * time.Second

// writeFunc writes one record.
type writeFunc func(ctx context.Context, key, value []byte) error

// slowDiskLoad prepares a system. It returns how to write, and the server to slow down: the one that has most to do with the writes.
type slowDiskLoad struct {
	name    string
	kind    kind
	prepare func(context.Context, system) (writeFunc, server, error)
}

var slowDiskLoads = []slowDiskLoad{
	{"Kvasir, puts of the Go client", kvasirKind, func(_ context.Context, s system) (writeFunc, server, error) {
		return s.stores()[0].Write, s.(*kvasir).nodes()[0], nil
	}},
	{"Kvasir, the same in a conditional namespace", kvasirKind, func(ctx context.Context, s system) (writeFunc, server, error) {
		k := s.(*kvasir)
		err := k.command(ctx, "namespace", "create", "conditional", "--conditional")
		return ycsb.Kvasir(k.client, client.Namespace("conditional")).Write, k.nodes()[0], err
	}},
	{"Kvasir, SET at another node than the proposer", kvasirKind, func(ctx context.Context, s system) (writeFunc, server, error) {
		k := s.(*kvasir)
		proposer, err := k.createRedis(ctx)
		if err != nil {
			return nil, server{}, err
		}
		other := goredis.NewClient(&goredis.Options{Addr: address(k.redisPort((proposer + 1) % replicas)), PoolSize: fewThreads})
		return setWith(ctx, other), k.nodes()[proposer], nil
	}},
	{"Kvasir, SET in Sentinel mode", kvasirKind, func(ctx context.Context, s system) (writeFunc, server, error) {
		k := s.(*kvasir)
		proposer, err := k.createRedis(ctx)
		if err != nil {
			return nil, server{}, err
		}
		sentinels := []string{address(k.redisPort(0)), address(k.redisPort(1)), address(k.redisPort(2))}
		master := goredis.NewFailoverClient(&goredis.FailoverOptions{MasterName: "mymaster", SentinelAddrs: sentinels, PoolSize: fewThreads})
		return setWith(ctx, master), k.nodes()[proposer], nil
	}},
	{"etcd, puts at the followers", etcdKind, func(ctx context.Context, s system) (writeFunc, server, error) {
		e := s.(*etcd)
		leader, err := e.leader(ctx)
		if err != nil {
			return nil, server{}, err
		}
		err = e.use(slices.Delete(slices.Clone(e.endpoints), leader, leader+1)...)
		return etcdStore{e.client}.Write, e.servers()[leader], err
	}},
}

// setWith writes with a client of Redis, which it closes when the context ends.
func setWith(ctx context.Context, c *goredis.Client) writeFunc {
	context.AfterFunc(ctx, func() { c.Close() })
	return func(ctx context.Context, key, value []byte) error { return c.Set(ctx, string(key), value, 0).Err() }
}

func measureSlowDisk(ctx context.Context, args []string) error {
	b := &slowDiskBench{}
	b.records = 20_000
	f := b.flags("slowdisk")
	f.DurationVar(&b.duration, "duration", 8*time.Second, "how long each rate is measured")
	if f.Parse(args) != nil {
		return flag.ErrHelp // Parse has printed the error
	}
	t := &table{rows: [][]string{{"writes per second", "healthy", "syncs of 200 ms", "ratio", "syncs of 2 s", "ratio", "failed"}}}
	for _, load := range slowDiskLoads {
		if err := b.on(ctx, load.kind, func(s system) error { return b.run(ctx, load, s, t) }); err != nil {
			return errors.Join(fmt.Errorf("%s: %w", load.name, err), b.leftover)
		}
	}
	printTable(t, "%d writers while strace delays the syncs of the proposer or leader: %s, from %s after each change", fewThreads, b.duration, settleTime)
	return b.leftover
}

// run adds the row of a load.
func (b *slowDiskBench) run(ctx context.Context, load slowDiskLoad, s system, t *table) error {
	var writers sync.WaitGroup
	defer writers.Wait()
	ctx, stop := context.WithCancel(ctx)
	defer stop()
	write, sick, err := load.prepare(ctx, s)
	if err != nil {
		return err
	}
	var done, failed atomic.Int64
	for range fewThreads {
		writers.Go(func() {
			for value := make([]byte, smallValue); ctx.Err() == nil; {
				attempt, cancel := context.WithTimeout(ctx, opTimeout)
				if write(attempt, anyKey(b.records), value) == nil {
					done.Add(1)
				} else {
					failed.Add(1)
				}
				cancel()
			}
		})
	}
	healthy, err := b.rate(ctx, &done)
	if err != nil {
		return err
	}
	row := []string{load.name, number(healthy)}
	for _, delay := range syncDelays {
		var rate float64
		if err := withSlowSyncs(sick, delay, func() (err error) {
			rate, err = b.rate(ctx, &done)
			return err
		}); err != nil {
			return err
		}
		row = append(row, number(rate), fmt.Sprintf("%.2f", rate/healthy))
	}
	t.add(append(row, fmt.Sprint(failed.Load()))...)
	return nil
}

// rate returns by how much a counter grows in a second, after settleTime.
func (b *slowDiskBench) rate(ctx context.Context, counter *atomic.Int64) (float64, error) {
	if err := rest(ctx, settleTime); err != nil {
		return 0, err
	}
	before := counter.Load()
	err := rest(ctx, b.duration)
	return float64(counter.Load()-before) / b.duration.Seconds(), err
}

// withSlowSyncs delays each sync of a server while a function runs.
func withSlowSyncs(s server, delay time.Duration, run func() error) error {
	const calls = "fsync,fdatasync"
	strace := exec.Command("strace", "-f", "-qq", "-o", os.DevNull, "-p", strconv.Itoa(s.pid),
		"-e", "trace="+calls, "-e", fmt.Sprintf("inject=%s:delay_enter=%d", calls, delay.Microseconds()))
	strace.Stderr = os.Stderr
	if err := strace.Start(); err != nil {
		return err
	}
	err := errors.Join(run(), strace.Process.Signal(syscall.SIGTERM))
	_ = strace.Wait() // it ends by the signal
	if strace.ProcessState.Exited() {
		return fmt.Errorf("strace could not delay %s, and needs the right to attach: %s", s.name, strace.ProcessState)
	}
	return err
}
