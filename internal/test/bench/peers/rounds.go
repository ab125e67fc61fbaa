package main

import (
	"context"
	"errors"
	"flag"
	"fmt"
	"math"
	"math/rand/v2"
	"slices"
	"strings"
	"time"
)

// roundBench measures linearizable requests beside Redis and etcd, on loopback and with the delay between zones.
type roundBench struct {
	partitionBench
	// ratios are by load: on loopback, and with the delay.
	ratios []comparison
}

const zoneDelay = time.Millisecond

func measureRounds(ctx context.Context, args []string) error {
	b := &roundBench{}
	b.records, b.duration = 20_000, time.Second
	f := b.flags("rounds")
	parts := f.String("parts", "redis,wait,etcd,before", "what to measure, separated by commas")
	f.StringVar(&b.before, "before", "", "directory with the programs of another version, to compare bytes, pipelines, gets and puts with")
	f.IntVar(&b.settings.rounds, "rounds", 3, "how often each load is measured; the result is the median")
	f.StringVar(&b.picture, "picture", "rounds.png", "path of the picture")
	if f.Parse(args) != nil {
		return flag.ErrHelp // Parse has printed the error
	}
	measurements := map[string]func(context.Context, time.Duration) error{"redis": b.besideRedis, "wait": b.besideWait, "etcd": b.besideLeader}
	for _, part := range split(*parts) {
		var err error
		switch measure := measurements[part]; {
		case part == "before":
			err = errors.Join(b.besideOther(ctx), b.besideBefore(ctx, 2*time.Second))
		case measure == nil:
			err = fmt.Errorf("parts %q: want one or more of redis, wait, etcd, before", *parts)
		default:
			err = errors.Join(measure(ctx, 0), measure(ctx, zoneDelay))
		}
		if err != nil {
			return errors.Join(err, b.leftover)
		}
	}
	return errors.Join(b.leftover, b.draw("Kvasir's throughput compared with Redis (appendfsync always) and etcd"))
}

func (b *roundBench) draw(subject string) error {
	title := subject + "\nBlue: no network delay. Orange: a round trip of 1 ms between the replicas of each store"
	const unit = "Kvasir's throughput divided by the other store's (above 1, Kvasir is faster)"
	slices.Reverse(b.ratios) // the first one is drawn at the bottom
	return drawBars(b.picture, title, unit, [2]string{"no delay:", "1 ms:"}, b.ratios, func(ratio float64) string { return fmt.Sprintf("%.2f", ratio) })
}

// note keeps a ratio for the picture, and returns its text.
func (b *roundBench) note(load string, delay time.Duration, ratio float64) string {
	if delay == 0 {
		b.ratios = append(b.ratios, comparison{name: load, kvasir: ratio})
	} else if i := slices.IndexFunc(b.ratios, func(c comparison) bool { return c.name == load }); i >= 0 {
		b.ratios[i].other = ratio
	}
	return fmt.Sprintf("%.2f", ratio)
}

func between(delay time.Duration) string {
	if delay == 0 {
		return "on loopback"
	}
	return fmt.Sprintf("with %s between replicas", delay)
}

// beside runs a measurement on Kvasir and on Redis or etcd, both with a delay between their replicas.
func (b *roundBench) beside(ctx context.Context, other kind, delay time.Duration, measure func(*kvasir, system) error) error {
	far, err := distanceOf(delay)
	if err != nil {
		return err
	}
	own, create := kvasirKind, other.create
	if delay > 0 {
		own.create = func(p place) system {
			return &kvasir{place: p, flags: []string{"--regions", "a,b,c", "--delay", delay.String()}}
		}
	}
	other.create = func(p place) system {
		s := create(p)
		switch s := s.(type) {
		case *redisPrimary:
			s.distance = far
		case *etcd:
			s.distance = far
		}
		return s
	}
	return b.on(ctx, own, func(k system) error {
		return b.on(ctx, other, func(s system) error { return measure(k.(*kvasir), s) })
	})
}

// redisLoad is a run of redis-benchmark, with # for a random number below 100,000, and VALUE for 500 letters.
type redisLoad struct {
	name     string
	requests int64
	args     string
}

// redisLoads read what those before them have written.
var redisLoads = []redisLoad{
	{"SET", 20_000, "SET key:# VALUE"},
	{"GET", 40_000, "GET key:#"},
	{"SET, pipelines of 16", 48_000, "-P 16 SET key:# VALUE"},
	{"GET, pipelines of 16", 160_000, "-P 16 GET key:#"},
	{"LPUSH", 20_000, "LPUSH list VALUE"},
	{"RPOP", 20_000, "RPOP list"},
	{"XADD", 20_000, "XADD stream * field VALUE"},
	{"HSET, many hashes", 20_000, "HSET hash:# field VALUE"},
	{"HGETALL", 40_000, "HGETALL hash:#"},
	{"ZADD, one set", 20_000, "ZADD zset # member:#"},
	{"ZRANK", 40_000, "ZRANK zset member:#"},
	{"ZRANGE of 10", 40_000, "ZRANGE zset 0 9"},
	{"LPUSH, one client", 1000, "-c 1 LPUSH list VALUE"},
	{"GET, one client", 3000, "-c 1 GET key:#"},
}

func (l redisLoad) at(port int, flags string) job {
	value := make([]byte, 500)
	for i := range value {
		value[i] = 'a' + byte(rand.IntN(26))
	}
	return benchmarkAt(port, l.requests, fmt.Sprintf("-c %d -r 100000 %s ", benchmarkClients, flags)+strings.NewReplacer("#", random, "VALUE", string(value)).Replace(l.args))
}

// countingBytes returns a job that also adds to a list how many bytes a server has written for each operation.
func countingBytes(run job, s server, each *[]float64) job {
	return func(ctx context.Context) (int64, error) {
		before, err1 := readProc(s, "io", parseWritten)
		n, err2 := run(ctx)
		after, err3 := readProc(s, "io", parseWritten)
		*each = append(*each, float64(after-before)/float64(n))
		return n, errors.Join(err1, err2, err3)
	}
}

// besideRedis compares with a Redis that waits for one disk, and for no replica.
func (b *roundBench) besideRedis(ctx context.Context, delay time.Duration) error {
	return b.beside(ctx, redisKind, delay, func(k *kvasir, s system) error {
		r := s.(*redisPrimary)
		node, err := k.createRedis(ctx)
		if err = errors.Join(err, r.syncEachWrite(ctx)); err != nil {
			return err
		}
		t, logs := &table{rows: [][]string{{"per second", "Kvasir", "Redis", "ratio", "µs of CPU", "bytes to a disk"}}}, 0.0
		for _, l := range redisLoads {
			var bytes []float64
			c, err := b.inTurns(ctx, k.nodes(), countingBytes(l.at(k.redisPort(node), ""), k.nodes()[node], &bytes), l.at(r.port, ""))
			if err != nil {
				return err
			}
			ratio := c[0].perSecond / c[1].perSecond
			t.add(l.name, number(c[0].perSecond), number(c[1].perSecond), b.note("Redis: "+l.name, delay, ratio), number(c[0].cpuMicros), number(median(bytes)))
			logs += math.Log(ratio)
		}
		t.add("geometric mean", "", "", b.note("Redis: geometric mean of the above", delay, math.Exp(logs/float64(len(redisLoads)))), "", "")
		printTable(t, "Beside a Redis that syncs each write and waits for no replica, %s: medians of %d runs", between(delay), b.settings.rounds)
		return nil
	})
}

// besideWait compares with a Redis that also waits for a replica.
func (b *roundBench) besideWait(ctx context.Context, delay time.Duration) error {
	return b.beside(ctx, redisKind, delay, func(k *kvasir, s system) error {
		node, err := k.createRedis(ctx)
		c := &collectionBench{partitionBench: b.partitionBench, members: 1_000_000, port: k.redisPort(node)}
		if err == nil {
			err = c.besideRedis(ctx, s.(*redisPrimary))
		}
		t := &table{rows: [][]string{{"per second", "Kvasir", "Redis", "ratio"}}}
		for _, bar := range c.bars {
			t.add(bar.name, number(bar.kvasir), number(bar.other), b.note("Redis with WAIT 1: "+bar.name+" on one key", delay, bar.kvasir/bar.other))
		}
		printTable(t, "Beside a Redis that syncs each write and gets WAIT 1 after it, %s: medians of %d runs", between(delay), b.settings.rounds)
		return err
	})
}

// besideLeader compares one caller with one at the leader of etcd.
func (b *roundBench) besideLeader(ctx context.Context, delay time.Duration) error {
	return b.beside(ctx, etcdKind, delay, func(k *kvasir, s system) error {
		const records = 100
		e := s.(*etcd)
		flags := []string{"--conditional", "--n", "3"}
		if delay > 0 {
			flags = append(flags, "--proposer-region", "b") // the client is in a
		}
		_, err1 := b.filled(ctx, k, "apart", records, smallValue, flags...)
		_, err2 := b.filled(ctx, k, "together", records, smallValue, append(flags, "--partition", "none")...)
		if err := errors.Join(err1, err2, fill(ctx, e.stores()[0], records, smallValue), e.useLeader(ctx)); err != nil {
			return err
		}
		t, theirs := &table{rows: [][]string{{"one caller, µs", "Kvasir", "etcd", "ratio of the rates"}}}, etcdTransactions{etcdStore{e.client}}
		for _, l := range []struct {
			name, namespace, workload string
			keys                      int
		}{{"conditional puts on a key", "apart", "t", 1}, {"transactions over ten keys of a partition", "together", "t10", records}} {
			c, err := b.inTurns(ctx, nil, b.puts(storeFor(l.workload, k.transactionsIn(l.namespace), l.keys), 1, l.keys), b.puts(storeFor(l.workload, theirs, l.keys), 1, l.keys))
			if err != nil {
				return err
			}
			t.add(l.name, number(1e6/c[0].perSecond), number(1e6/c[1].perSecond), b.note("etcd: "+l.name, delay, c[0].perSecond/c[1].perSecond))
		}
		printTable(t, "Beside the leader of etcd, %s: medians of %d runs", between(delay), b.settings.rounds)
		return nil
	})
}

// besideOther compares with another version: pipelines with those in its ordinary namespace, and the bytes of collections.
func (b *roundBench) besideOther(ctx context.Context) error {
	if b.before == "" {
		return nil
	}
	other := kvasirKind
	other.create = func(p place) system {
		p.bin = b.before
		return &kvasir{place: p}
	}
	return b.beside(ctx, other, 0, func(k *kvasir, s system) error {
		old := s.(*kvasir)
		err := old.command(ctx, "namespace", "create", "1")
		node, err1 := k.createRedis(ctx)
		oldNode, err2 := old.createRedis(ctx)
		if err = errors.Join(err, err1, err2); err != nil {
			return err
		}
		b.figures.rows = [][]string{{"with --redis", "measured", "the other version", "measured", "ratio"}}
		for _, l := range []redisLoad{redisLoads[4], redisLoads[9]} { // first, so that no compaction of other loads counts
			var own, others []float64
			if _, err := b.inTurns(ctx, nil, countingBytes(l.at(k.redisPort(node), ""), k.nodes()[node], &own), countingBytes(l.at(old.redisPort(oldNode), ""), old.nodes()[oldNode], &others)); err != nil {
				return err
			}
			b.figure(l.name+", bytes to a disk", median(own), "with --redis", median(others))
		}
		for _, l := range redisLoads[2:4] {
			c, err := b.inTurns(ctx, nil, l.at(k.redisPort(node), ""), l.at(old.redisPort(oldNode), "--dbnum 1"))
			if err != nil {
				return err
			}
			b.figure(l.name+", per second", c[0].perSecond, "an ordinary namespace", c[1].perSecond)
		}
		printTable(&b.figures, "Beside the other version, on loopback: medians of %d runs", b.settings.rounds)
		return nil
	})
}
