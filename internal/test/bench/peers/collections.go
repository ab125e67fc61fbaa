package main

import (
	"cmp"
	"context"
	"errors"
	"flag"
	"fmt"
	"math/rand/v2"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"github.com/cespare/xxhash/v2"
	goredis "github.com/redis/go-redis/v9"
)

const (
	benchmarkClients  = 50
	benchmarkRequests = 20_000
	fewMembers        = 1000
)

// collectionBench measures commands for one key in a namespace that was created with --redis.
type collectionBench struct {
	partitionBench
	members, jobs int
	// port is that of the node that proposes.
	port int
	ours *goredis.Client
}

// flags returns the flags that measurements with a cluster share.
func (h *harness) flags(command string) *flag.FlagSet {
	h.peers = filepath.Dir(os.Args[0])
	f := flag.NewFlagSet("bench-peers "+command, flag.ContinueOnError)
	f.StringVar(&h.bin, "bin", filepath.Dir(h.peers), "directory of kvctl, kvnode and kvorch")
	f.StringVar(&h.dir, "dir", "/var/tmp", "directory for temporary data, on a disk")
	return f
}

func measureCollections(ctx context.Context, args []string) error {
	b := &collectionBench{}
	b.figures.rows, b.duration = [][]string{{"per second", "measured", "beside", "measured", "ratio"}}, time.Second
	f := b.flags("collections")
	f.IntVar(&b.members, "members", 1_000_000, "size of the large collections")
	f.IntVar(&b.jobs, "jobs", 10_000_000, "how many jobs pass through the old queue")
	f.IntVar(&b.settings.rounds, "rounds", 3, "how often each load is measured; the result is the median")
	f.StringVar(&b.picture, "picture", "collections.png", "path of the picture")
	if f.Parse(args) != nil {
		return flag.ErrHelp // Parse has printed the error
	}
	err := b.on(ctx, kvasirKind, func(k system) error {
		b.kvasir = k.(*kvasir)
		node, err := b.kvasir.createRedis(ctx)
		if err != nil {
			return err
		}
		b.port = b.kvasir.redisPort(node)
		b.ours = goredis.NewClient(&goredis.Options{Addr: address(b.port), MaxRetries: -1, ReadTimeout: time.Minute})
		defer b.ours.Close()
		return errors.Join(b.on(ctx, redisKind, func(r system) error { return b.besideRedis(ctx, r.(*redisPrimary)) }), b.bySize(ctx))
	})
	printTable(&b.figures, "Medians of %d runs of %s requests by %d clients", b.settings.rounds, number(benchmarkRequests), benchmarkClients)
	return errors.Join(err, b.leftover, drawComparisons(b.picture, "50 clients, one key; Redis with appendfsync always and WAIT 1", "Redis", b.bars))
}

const random = "__rand_int__"

// redisBenchmark returns a job that sends a command, with numbers below a limit for each random.
func (b *collectionBench) redisBenchmark(limit int, command string) job {
	return benchmarkAt(b.port, benchmarkRequests, fmt.Sprintf("-c %d -r %d %s", benchmarkClients, limit, command))
}

// benchmarkAt returns a job that runs redis-benchmark with some further arguments.
func benchmarkAt(port int, requests int64, args string) job {
	return func(ctx context.Context) (int64, error) {
		if out, err := exec.CommandContext(ctx, "redis-benchmark", strings.Fields(fmt.Sprintf("-p %d -n %d -q %s", port, requests, args))...).CombinedOutput(); err != nil {
			return 0, fmt.Errorf("redis-benchmark %.60s: %w\n%s", args, err, lastLines(string(out)))
		}
		return requests, nil
	}
}

// withWait is redisBenchmark for Redis: that program cannot follow each command with WAIT.
func (b *collectionBench) withWait(r *redisPrimary, command string) job {
	return b.repeat(benchmarkClients, func(ctx context.Context, _ int) error {
		var words []any
		for word := range strings.FieldsSeq(strings.ReplaceAll(command, random, fmt.Sprint(rand.Int32()))) {
			words = append(words, word)
		}
		p := r.client.Pipeline()
		p.Do(ctx, words...)
		p.Do(ctx, "wait", 1, 0)
		_, err := p.Exec(ctx)
		return err
	})
}

// besideRedis runs the tests of redis-benchmark, but with random values: otherwise ZADD would have nothing to write.
func (b *collectionBench) besideRedis(ctx context.Context, r *redisPrimary) error {
	if err := errors.Join(r.syncEachWrite(ctx), r.client.RPush(ctx, "list", make([]string, 10*benchmarkRequests)).Err()); err != nil { // its pops may outnumber its pushes
		return err
	}
	commands := []string{"INCR counter", "LPUSH list xxx", "RPOP list", "HSET hash element " + random, "ZADD zset " + random + " element"}
	var jobs []job
	for _, command := range commands {
		jobs = append(jobs, b.redisBenchmark(b.members, command), b.withWait(r, command))
	}
	c, err := b.inTurns(ctx, nil, jobs...)
	for i := 0; i < len(c); i += 2 {
		name := strings.Fields(commands[i/2])[0]
		if b.figure(name, c[i].perSecond, "Redis", c[i+1].perSecond); i > 0 {
			b.figure(name, c[i].perSecond, "INCR", c[0].perSecond)
		}
		b.bars = append(b.bars, comparison{name, c[i].perSecond, c[i+1].perSecond})
	}
	return err
}

// fill makes a list, a hash and a sorted set. Members come in the order in which Kvasir keeps them, which loads ten times as fast.
func (b *collectionBench) fill(ctx context.Context, n int) (err error) {
	names := make([]string, n)
	for i := range names {
		names[i] = fmt.Sprintf("element:%012d", i)
	}
	slices.SortFunc(names, func(x, y string) int {
		return cmp.Compare(uint32(xxhash.Sum64String(x)), uint32(xxhash.Sum64String(y)))
	})
	for from := 0; from < n && err == nil; from += fewMembers {
		list, hash, zset := []any{"rpush", fmt.Sprint("list", n)}, []any{"hset", fmt.Sprint("hash", n)}, []any{"zadd", fmt.Sprint("zset", n)}
		for i := from; i < min(from+fewMembers, n); i++ {
			list, hash, zset = append(list, "xxx"), append(hash, names[i], fmt.Sprintf("%012d", i)), append(zset, i, names[i])
		}
		err = errors.Join(b.ours.Do(ctx, list...).Err(), b.ours.Do(ctx, hash...).Err(), b.ours.Do(ctx, zset...).Err())
	}
	return err
}

// age passes jobs through the list old, which is never empty.
func (b *collectionBench) age(ctx context.Context) error {
	batch := slices.Repeat([]string{"xxx"}, 10*fewMembers)
	err := b.ours.LPush(ctx, "old", batch[:fewMembers]).Err()
	for passed := 0; passed < b.jobs && err == nil; passed += len(batch) {
		err = errors.Join(b.ours.LPush(ctx, "old", batch).Err(), b.ours.RPopCount(ctx, "old", len(batch)).Err())
	}
	return err
}

func (b *collectionBench) bySize(ctx context.Context) error {
	if err := errors.Join(b.fill(ctx, fewMembers), b.fill(ctx, b.members), b.age(ctx)); err != nil {
		return err
	}
	large, few := " among "+number(float64(b.members)), " among "+number(fewMembers)
	sized := func(format string, n int) job { return b.redisBenchmark(n, fmt.Sprintf(format, n)) }
	c, err := b.inTurns(ctx, nil, sized("LPUSH list%d xxx", fewMembers), sized("LPUSH list%d xxx", b.members), b.redisBenchmark(1, "LPUSH old xxx"),
		sized("RPOP list%d", fewMembers), sized("RPOP list%d", b.members), b.redisBenchmark(1, "RPOP old"))
	if err != nil {
		return err
	}
	for i, name := range []string{"LPUSH", "RPOP"} {
		b.figure(name+large, c[3*i+1].perSecond, few[1:], c[3*i].perSecond)
		b.figure(name+" after "+number(float64(b.jobs))+" jobs", c[3*i+2].perSecond, "a new queue", c[3*i].perSecond)
	}
	for _, format := range []string{"HSET hash%d element:" + random + " " + random, "ZADD zset%d " + random + " element:" + random} {
		if c, err = b.inTurns(ctx, nil, b.redisBenchmark(1, "INCR counter"), sized(format, fewMembers), sized(format, b.members)); err != nil {
			return err
		}
		b.figure(format[:4]+" at random"+few, c[1].perSecond, "INCR", c[0].perSecond)
		b.figure(format[:4]+" at random"+large, c[2].perSecond, few[1:], c[1].perSecond)
	}
	return nil
}
