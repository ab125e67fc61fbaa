package main

import (
	"context"
	"errors"
	"flag"
	"fmt"
	"time"
)

// localReadFills write the 10,000 keys of each type that localReadLoads read.
var localReadFills = []redisLoad{
	{"", 64_000, "-r 10000 -P 16 SET key:# VALUE"},
	{"", 64_000, "-r 10000 -P 16 HSET hash:# field VALUE"},
}

var localReadLoads = []redisLoad{
	{"GET, one client", 3000, "-r 10000 -c 1 GET key:#"},
	{"HGETALL, one client", 3000, "-r 10000 -c 1 HGETALL hash:#"},
	{"GET", 40_000, "-r 10000 GET key:#"},
	{"GET, pipelines of 16", 160_000, "-r 10000 -P 16 GET key:#"},
}

func measureLocalReads(ctx context.Context, args []string) error {
	b := &roundBench{}
	f := b.flags("localreads")
	f.IntVar(&b.settings.rounds, "rounds", 3, "how often each load is measured; the result is the median")
	if f.Parse(args) != nil {
		return flag.ErrHelp // Parse has printed the error
	}
	return errors.Join(b.localReads(ctx, 0), b.localReads(ctx, zoneDelay), b.leftover)
}

// localReads compares both kinds of reads with those of Redis, whose primary asks no replica.
func (b *roundBench) localReads(ctx context.Context, delay time.Duration) error {
	return b.beside(ctx, redisKind, delay, func(k *kvasir, s system) error {
		node, err := k.createRedis(ctx)
		if err != nil {
			return err
		}
		own, theirs := k.redisPort(node), s.(*redisPrimary).port
		t := &table{rows: [][]string{{"per second", "--reads", "Kvasir", "Redis", "ratio", "µs of CPU"}}}
		for _, reads := range []string{"linearizable", "local"} {
			if err := k.command(ctx, "namespace", "set", "redis", "--reads", reads); err != nil {
				return err
			}
			for _, l := range localReadFills { // a change of the namespace empties the cache
				_, err1 := l.at(own, "")(ctx)
				_, err2 := l.at(theirs, "")(ctx)
				if err := errors.Join(err1, err2); err != nil {
					return err
				}
			}
			for _, l := range localReadLoads {
				c, err := b.inTurns(ctx, k.nodes(), l.at(own, ""), l.at(theirs, ""))
				if err != nil {
					return err
				}
				t.add(l.name, reads, number(c[0].perSecond), number(c[1].perSecond), fmt.Sprintf("%.2f", c[0].perSecond/c[1].perSecond), number(c[0].cpuMicros))
			}
		}
		printTable(t, "Local reads beside Redis, %s: medians of %d runs", between(delay), b.settings.rounds)
		return nil
	})
}
