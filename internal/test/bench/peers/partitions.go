package main

import (
	"cmp"
	"context"
	"errors"
	"flag"
	"fmt"
	"math/rand/v2"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	goredis "github.com/redis/go-redis/v9"

	"github.com/kvasirdb/kvasir/client"
	"github.com/kvasirdb/kvasir/internal/cli/bench/ycsb"
)

// partitionsCommand is the first argument with which the program measures partitions.
const partitionsCommand = "partitions"

var partitionParts = []string{"scans", "transactions", "scripts", "before", "large"}

// partitionBench runs Kvasir and etcd side by side, and puts load on one at a time. The loads of a comparison take turns.
type partitionBench struct {
	harness
	parts           []string
	rows            int
	before, picture string
	kvasir          *kvasir
	etcd            *etcd
	figures, chores table
	bars            []comparison
}

func measurePartitions(ctx context.Context, args []string) error {
	b := &partitionBench{
		figures: table{rows: [][]string{{"figure", "measured", "beside", "measured", "ratio"}}},
		chores:  table{rows: [][]string{{"task", "seconds", "writes", "failed", "p99, ms"}}},
	}
	if err := b.parse(args); err != nil {
		return err
	}
	parts := map[string]func(context.Context) error{"scans": b.scans, "transactions": b.tenKeys, "scripts": b.scripts, "large": b.large}
	err := b.on(ctx, etcdKind, func(e system) (err error) {
		for i := 0; i < len(b.parts) && err == nil; i++ {
			if b.parts[i] == "before" {
				err = b.besideBefore(ctx, b.duration)
				continue
			}
			err = b.on(ctx, kvasirKind, func(k system) error {
				b.kvasir, b.etcd = k.(*kvasir), e.(*etcd)
				return parts[b.parts[i]](ctx)
			})
		}
		return err
	})
	printTable(&b.figures, "Medians of %d runs of %s", b.settings.rounds, b.duration)
	if len(b.chores.rows) > 1 {
		printTable(&b.chores, "A partition of %s rows, while it is written %d times a second", number(float64(b.rows)), choreRate)
	}
	return errors.Join(err, b.leftover, drawComparisons(b.picture, "Within one partition of a conditional namespace", "etcd", b.bars))
}

func (b *partitionBench) parse(args []string) error {
	exe, err := os.Executable()
	if err != nil {
		return fmt.Errorf("cannot find the servers: %w", err)
	}
	b.peers, b.records = filepath.Dir(exe), 20_000
	f := flag.NewFlagSet("bench-peers "+partitionsCommand, flag.ContinueOnError)
	parts := f.String("parts", strings.Join(partitionParts, ","), "what to measure, separated by commas")
	f.IntVar(&b.rows, "rows", 10_000_000, "number of rows of the large partition")
	f.IntVar(&b.settings.rounds, "rounds", 3, "how often each load is measured; the result is the median")
	f.DurationVar(&b.duration, "duration", 3*time.Second, "length of a run")
	f.StringVar(&b.bin, "bin", filepath.Dir(b.peers), "directory of kvctl, kvnode and kvorch")
	f.StringVar(&b.before, "before", "", "the same of another version, to compare namespaces without partitions with")
	f.StringVar(&b.dir, "dir", "/var/tmp", "directory for temporary data, on a disk")
	f.StringVar(&b.picture, "picture", "partitions.png", "path of the picture")
	if f.Parse(args) != nil {
		return flag.ErrHelp // Parse has printed the error
	}
	b.parts = split(*parts)
	switch {
	case f.NArg() > 0:
		return fmt.Errorf("unexpected argument %q", f.Arg(0))
	case slices.ContainsFunc(b.parts, func(p string) bool { return !slices.Contains(partitionParts, p) }):
		return fmt.Errorf("parts %q: want one or more of %s", *parts, strings.Join(partitionParts, ", "))
	case b.rows < smallRows || b.settings.rounds < 1 || b.duration < time.Second:
		return fmt.Errorf("rows must be at least %d, rounds 1, duration 1s", smallRows)
	}
	return nil
}

// job is a load. It returns how many operations it has made.
type job func(context.Context) (int64, error)

// cost is what a job has achieved, and the CPU time of the servers for each operation.
type cost struct{ perSecond, cpuMicros float64 }

// repeat returns a job in which each thread makes one operation after the other.
func (b *partitionBench) repeat(threads int, operation func(ctx context.Context, thread int) error) job {
	return func(ctx context.Context) (int64, error) {
		var done atomic.Int64
		var running sync.WaitGroup
		errs, end := make([]error, threads), time.Now().Add(b.duration)
		for i := range threads {
			running.Go(func() {
				for ; errs[i] == nil && time.Now().Before(end); done.Add(1) {
					errs[i] = operation(ctx, i)
				}
			})
		}
		running.Wait()
		return done.Load(), cmp.Or(errs...)
	}
}

// inTurns runs jobs in turns, and returns their median costs at some servers.
func (b *partitionBench) inTurns(ctx context.Context, servers []server, jobs ...job) ([]cost, error) {
	rates, cpus, costs := make([][]float64, len(jobs)), make([][]float64, len(jobs)), make([]cost, len(jobs))
	for range b.settings.rounds {
		for i, job := range jobs {
			n, began := int64(0), time.Now()
			cpu, err := cpuDuring(servers, func() (err error) {
				n, err = job(ctx)
				return err
			})
			if err != nil {
				return nil, err
			}
			rates[i], cpus[i] = append(rates[i], float64(n)/time.Since(began).Seconds()), append(cpus[i], float64(cpu.Microseconds())/float64(n))
			costs[i] = cost{median(rates[i]), median(cpus[i])}
		}
	}
	return costs, nil
}

func (b *partitionBench) figure(name string, value float64, beside string, other float64) {
	b.figures.add(name, number(value), beside, number(other), fmt.Sprintf("%.2f", value/other))
}

func (b *partitionBench) besideEtcd(name string, kvasir, etcd cost) {
	b.figure(name+", per second", kvasir.perSecond, "etcd", etcd.perSecond)
	b.bars = append(b.bars, comparison{name, kvasir.perSecond, etcd.perSecond})
}

var onePartition = []string{"--conditional", "--partition", "none"}

// filled creates a namespace with some records.
func (b *partitionBench) filled(ctx context.Context, k *kvasir, name string, records, valueBytes int, flags ...string) (ycsb.Store, error) {
	if err := k.command(ctx, append([]string{"namespace", "create", name}, flags...)...); err != nil {
		return nil, err
	}
	store := ycsb.Kvasir(k.client, client.Namespace(name))
	return store, fill(ctx, store, records, valueBytes)
}

func fill(ctx context.Context, s ycsb.Store, records, valueBytes int) error {
	return ycsb.Fill(ctx, ycsb.Config{Stores: []ycsb.Store{s}, Duration: time.Hour, Workload: uniformGets, Records: records, ValueBytes: valueBytes, Timeout: opTimeout})
}

func anyKey(records int) []byte { return ycsb.Key(rand.Int64N(int64(records))) }

const (
	fewThreads  = 16
	manyThreads = 64
	smallValue  = 100
)

func (b *partitionBench) gets(s ycsb.Store, threads int) job {
	return b.repeat(threads, func(ctx context.Context, _ int) error { return s.Read(ctx, anyKey(b.records)) })
}

func (b *partitionBench) puts(s ycsb.Store, threads, records int) job {
	value := make([]byte, smallValue)
	return b.repeat(threads, func(ctx context.Context, _ int) error { return s.Write(ctx, anyKey(records), value) })
}

func (b *partitionBench) scansOf100(s ycsb.Store) job {
	return b.repeat(fewThreads, func(ctx context.Context, _ int) error { return s.Scan(ctx, anyKey(b.records), 100) })
}

func (b *partitionBench) scans(ctx context.Context) error {
	etcd := b.etcd.stores()[0]
	conditional, err1 := b.filled(ctx, b.kvasir, "conditional", b.records, smallValue, onePartition...)
	ordinary, err2 := b.filled(ctx, b.kvasir, "ordinary", b.records, smallValue, "--partition", "none")
	if err := errors.Join(err1, err2, fill(ctx, etcd, b.records, smallValue)); err != nil {
		return err
	}
	c, err := b.inTurns(ctx, b.kvasir.nodes(), b.scansOf100(conditional), b.gets(conditional, fewThreads), b.scansOf100(ordinary), b.gets(ordinary, fewThreads), b.scansOf100(etcd))
	if err != nil {
		return err
	}
	b.figure("scan of 100 records, conditional, µs of CPU", c[0].cpuMicros, "a get there", c[1].cpuMicros)
	b.figure("scan of 100 records, ordinary, µs of CPU", c[2].cpuMicros, "a get there", c[3].cpuMicros)
	b.besideEtcd("scans of 100 records", c[0], c[4])
	return b.workloadE(ctx)
}

func (b *partitionBench) workloadE(ctx context.Context) error {
	const valueBytes = 1024
	w, err1 := ycsb.Core("e")
	store, err2 := b.filled(ctx, b.kvasir, "e", b.records, valueBytes, onePartition...)
	if err := errors.Join(err1, err2, fill(ctx, b.etcd.stores()[0], b.records, valueBytes)); err != nil {
		return err
	}
	on := func(s ycsb.Store) job {
		return func(ctx context.Context) (int64, error) {
			res, err := ycsb.Run(ctx, ycsb.Config{Stores: []ycsb.Store{s}, Duration: b.duration, Workload: w, Records: b.records, ValueBytes: valueBytes, Timeout: opTimeout}, nil)
			if res.Errors > 0 {
				err = errors.New(res.FirstError)
			}
			return res.Operations, err
		}
	}
	c, err := b.inTurns(ctx, nil, on(store), on(b.etcd.stores()[0]))
	if err == nil {
		b.besideEtcd("YCSB-E", c[0], c[1])
	}
	return err
}

func (b *partitionBench) tenKeys(ctx context.Context) error {
	_, err1 := b.filled(ctx, b.kvasir, "together", b.records, smallValue, onePartition...)
	_, err2 := b.filled(ctx, b.kvasir, "apart", b.records, smallValue, "--conditional")
	if err := errors.Join(err1, err2, fill(ctx, b.etcd.stores()[0], b.records, smallValue)); err != nil {
		return err
	}
	in := b.kvasir.transactionsIn
	alone := func(workload string, t transactions) job {
		return b.puts(storeFor(workload, t, b.records), 1, b.records)
	}
	c, err := b.inTurns(ctx, nil, alone("t10", in("together")), alone("t", in("together")))
	if err != nil {
		return err
	}
	b.figure("ten keys of a partition, one caller, cold caches, µs", 1e6/c[0].perSecond, "a conditional put there", 1e6/c[1].perSecond)
	if _, err := b.inTurns(ctx, nil, b.puts(in("together"), manyThreads, b.records), b.puts(in("apart"), manyThreads, b.records)); err != nil {
		return err
	}
	c, err = b.inTurns(ctx, nil, alone("t10", in("together")), alone("t", in("together")), alone("t10", in("apart")), alone("t", in("apart")),
		alone("t10", etcdTransactions{etcdStore{b.etcd.client}}))
	if err != nil {
		return err
	}
	b.figure("ten keys of a partition, one caller, µs", 1e6/c[0].perSecond, "a conditional put there", 1e6/c[1].perSecond)
	b.figure("ten keys of a partition, one caller, µs", 1e6/c[0].perSecond, "a conditional put without partitions", 1e6/c[3].perSecond)
	b.figure("ten keys without partitions, one caller, µs", 1e6/c[2].perSecond, "a conditional put there", 1e6/c[3].perSecond)
	b.besideEtcd("ten keys, one caller", c[0], c[4])
	return nil
}

var (
	transferScript = goredis.NewScript(`
local from, to = tonumber(redis.call('get', KEYS[1]) or 0), tonumber(redis.call('get', KEYS[2]) or 0)
redis.call('set', KEYS[1], from - 1)
redis.call('set', KEYS[2], to + 1)
return 1`)
	limiterScript = goredis.NewScript(`
local n = redis.call('incr', KEYS[1])
if n == 1 then redis.call('expire', KEYS[1], ARGV[1]) end
return n`)
)

func (b *partitionBench) scripts(ctx context.Context) error {
	if err := b.kvasir.command(ctx, "namespace", "create", "redis", "--database-0", "--partition", "tag"); err != nil {
		return err
	}
	var nodes []*goredis.Client
	for i := range replicas {
		nodes = append(nodes, goredis.NewClient(&goredis.Options{Addr: address(b.kvasir.redisPort(i)), PoolSize: manyThreads, MaxRetries: -1}))
		defer nodes[i].Close()
	}
	if err := rest(ctx, time.Second); err != nil { // until all nodes know database 0
		return err
	}
	c, err := b.inTurns(ctx, nil, b.repeat(fewThreads, func(ctx context.Context, thread int) error {
		pair := rand.Perm(accounts)
		return transferScript.Run(ctx, nodes[thread%replicas], []string{fmt.Sprint("{bank}", pair[0]), fmt.Sprint("{bank}", pair[1])}).Err()
	}), b.puts(storeFor("m", etcdTransactions{etcdStore{b.etcd.client}}, accounts), fewThreads, accounts))
	if err != nil {
		return err
	}
	b.besideEtcd("transfers, 16 clients", c[0], c[1])
	for _, at := range []int{1, replicas} {
		for _, key := range []string{"busy", "{busy}:row"} {
			c, err := b.inTurns(ctx, nil,
				b.repeat(manyThreads, func(ctx context.Context, thread int) error {
					return limiterScript.Run(ctx, nodes[thread%at], []string{key}, 3600).Err()
				}),
				b.repeat(manyThreads, func(ctx context.Context, thread int) error { return nodes[thread%at].Incr(ctx, key).Err() }))
			if err != nil {
				return err
			}
			b.figure(fmt.Sprintf("scripts on the key %s, clients at %d of 3 nodes, per second", key, at), c[0].perSecond, "INCR", c[1].perSecond)
		}
	}
	return nil
}
