package main

import (
	"context"
	"errors"
	"flag"
	"fmt"
	"math"
	"math/rand/v2"
	"strings"
	"time"

	goredis "github.com/redis/go-redis/v9"
)

// durableWrites have # for a random number below 100,000, and VALUE for 500 letters.
var durableWrites = []struct{ name, command string }{
	{"SET", "SET key:# VALUE"},
	{"INCR, one key", "INCR counter"},
	{"LPUSH", "LPUSH list VALUE"},
	{"HSET, many hashes", "HSET hash:# field VALUE"},
	{"ZADD, one set", "ZADD zset # member:#"},
}

// valkeyBench compares writes with those of a Valkey that has them on two disks, too.
type valkeyBench struct {
	roundBench
	valkey kind
}

func measureValkey(ctx context.Context, args []string) error {
	b := &valkeyBench{valkey: redisKind}
	f := b.flags("valkey")
	server := f.String("server", "valkey-server", "path of Valkey's server")
	parts := f.String("parts", "writes,distant,bulk", "what to measure, separated by commas")
	f.StringVar(&b.before, "before", "", "directory with the programs of another version, to compare with, too")
	f.StringVar(&b.picture, "picture", "valkey.png", "path of the picture")
	f.IntVar(&b.settings.rounds, "rounds", 3, "how often each load is measured; the result is the median")
	f.DurationVar(&b.duration, "duration", 2*time.Second, "length of a run")
	if f.Parse(args) != nil {
		return flag.ErrHelp // Parse has printed the error
	}
	b.valkey.create = func(p place) system { return &redisPrimary{place: p, program: *server} }
	for _, part := range split(*parts) {
		var err error
		switch part {
		case "writes":
			err = b.withClients(ctx, 0, b.writes)
		case "distant":
			err = b.withClients(ctx, zoneDelay, b.writes)
		case "bulk":
			err = b.withClients(ctx, 0, b.bulk)
		default:
			err = fmt.Errorf("parts %q: want one or more of writes, distant, bulk", *parts)
		}
		if err != nil {
			return errors.Join(err, b.leftover)
		}
	}
	return errors.Join(b.leftover, b.draw("Kvasir's throughput compared with Valkey (appendfsync always, WAITAOF 1 1)"))
}

// rivals are Kvasir's proposer and Valkey's primary, each with a client of the same library.
type rivals struct {
	kvasir       *kvasir
	proposer     int
	ours, theirs *goredis.Client
	// before is a client of the other version's proposer, or nil.
	before *goredis.Client
	delay  time.Duration
}

func connectTo(port int) *goredis.Client {
	return goredis.NewClient(&goredis.Options{Addr: address(port), PoolSize: benchmarkClients, ReadTimeout: time.Minute})
}

func (b *valkeyBench) withClients(ctx context.Context, delay time.Duration, measure func(context.Context, rivals) error) error {
	return b.beside(ctx, b.valkey, delay, func(k *kvasir, s system) error {
		valkey := s.(*redisPrimary)
		node, err := k.createRedis(ctx)
		if err = errors.Join(err, valkey.syncEachWrite(ctx)); err != nil {
			return err
		}
		if err := valkey.neverRewrite(ctx); err != nil {
			return err
		}
		r := rivals{kvasir: k, proposer: node, ours: connectTo(k.redisPort(node)), theirs: connectTo(valkey.port), delay: delay}
		return errors.Join(b.withBefore(ctx, r, measure), r.ours.Close(), r.theirs.Close())
	})
}

// withBefore adds the other version to some rivals, if there is one.
func (b *valkeyBench) withBefore(ctx context.Context, r rivals, measure func(context.Context, rivals) error) error {
	if b.before == "" {
		return measure(ctx, r)
	}
	other := kvasirKind
	other.create = func(p place) system {
		p.bin = b.before
		return &kvasir{place: p, flags: r.kvasir.flags}
	}
	return b.on(ctx, other, func(s system) error {
		old := s.(*kvasir)
		node, err := old.createRedis(ctx)
		if err != nil {
			return err
		}
		r.before = connectTo(old.redisPort(node))
		return errors.Join(measure(ctx, r), r.before.Close())
	})
}

// sending returns a job whose clients each send a command, and in the same pipeline perhaps another one.
func (b *valkeyBench) sending(to *goredis.Client, command string, then ...any) job {
	letters := make([]byte, 1<<20)
	for i := range letters {
		letters[i] = 'a' + byte(rand.IntN(26))
	}
	return b.repeat(benchmarkClients, func(ctx context.Context, _ int) error {
		var words []any
		for word := range strings.FieldsSeq(command) {
			if prefix, numbered := strings.CutSuffix(word, "#"); numbered {
				words = append(words, fmt.Sprintf("%s%012d", prefix, rand.IntN(100_000)))
			} else if word == "VALUE" {
				words = append(words, letters[rand.IntN(len(letters)-500):][:500])
			} else {
				words = append(words, word)
			}
		}
		p := to.Pipeline()
		p.Do(ctx, words...)
		if len(then) > 0 {
			p.Do(ctx, then...)
		}
		_, err := p.Exec(ctx)
		return err
	})
}

func (b *valkeyBench) writes(ctx context.Context, r rivals) error {
	t, logs := &table{rows: [][]string{{"per second", "Kvasir", "Valkey", "ratio", "µs of CPU", "bytes to a disk", "of the other version"}}}, 0.0
	for _, w := range durableWrites {
		var bytes []float64
		ours := countingBytes(b.sending(r.ours, w.command), r.kvasir.nodes()[r.proposer], &bytes)
		jobs := []job{ours, b.sending(r.theirs, w.command, "waitaof", 1, 1, 0)}
		if r.before != nil {
			jobs = append(jobs, b.sending(r.before, w.command))
		}
		c, err := b.inTurns(ctx, r.kvasir.nodes(), jobs...)
		if err != nil {
			return err
		}
		ratio, ofBefore := c[0].perSecond/c[1].perSecond, ""
		if r.before != nil {
			ofBefore = fmt.Sprintf("%.2f", c[0].perSecond/c[2].perSecond)
		}
		t.add(w.name, number(c[0].perSecond), number(c[1].perSecond), b.note(w.name, r.delay, ratio), number(c[0].cpuMicros), number(median(bytes)), ofBefore)
		logs += math.Log(ratio)
	}
	t.add("geometric mean", "", "", b.note("geometric mean", r.delay, math.Exp(logs/float64(len(durableWrites)))), "", "", "")
	printTable(t, "Beside Valkey with WAITAOF 1 1, %s: medians of %d runs, each value different", between(r.delay), b.settings.rounds)
	return nil
}

func bulkKey(i int) string { return fmt.Sprintf("key:%012d", i) }

func fillByMSET(ctx context.Context, c *goredis.Client) error {
	for first := 0; first < 1_000_000; first += 1000 {
		var pairs []any
		for i := range 1000 {
			pairs = append(pairs, bulkKey(first+i), "0123456789")
		}
		if err := c.MSet(ctx, pairs...).Err(); err != nil {
			return err
		}
	}
	return nil
}

func deleteAtOnce(ctx context.Context, c *goredis.Client) error {
	keys := make([]string, 100_000)
	for i := range keys {
		keys[i] = bulkKey(i)
	}
	deleted, err := c.Del(ctx, keys...).Result()
	if err == nil && deleted != int64(len(keys)) {
		err = fmt.Errorf("DEL has deleted %d of %d keys", deleted, len(keys))
	}
	return err
}

func (b *valkeyBench) bulk(ctx context.Context, r rivals) error {
	t := &table{rows: [][]string{{"ms", "Kvasir", "Valkey", "times as long", "the other version"}}}
	for _, load := range []struct {
		name string
		run  func(context.Context, *goredis.Client) error
	}{{"a million keys, by MSET of 1,000", fillByMSET}, {"DEL of 100,000 keys", deleteAtOnce}} {
		millis := map[*goredis.Client]float64{}
		for _, c := range []*goredis.Client{r.ours, r.theirs, r.before} {
			if c == nil {
				continue
			}
			began := time.Now()
			if err := load.run(ctx, c); err != nil {
				return err
			}
			millis[c] = 1000 * time.Since(began).Seconds()
		}
		before := ""
		if r.before != nil {
			before = number(millis[r.before])
		}
		t.add(load.name, number(millis[r.ours]), number(millis[r.theirs]), fmt.Sprintf("%.1f", millis[r.ours]/millis[r.theirs]), before)
	}
	printTable(t, "Bulk work of one client, beside a Valkey that syncs each write and waits for no replica: single runs")
	return nil
}
