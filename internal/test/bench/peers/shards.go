package main

import (
	"context"
	"errors"
	"flag"
	"fmt"
	"math/rand/v2"
	"os"
	"slices"
	"strconv"
	"time"

	"github.com/redis/go-redis/v9"
	"gonum.org/v1/plot"
	"gonum.org/v1/plot/plotter"
	"gonum.org/v1/plot/plotutil"
	"gonum.org/v1/plot/vg"

	"github.com/kvasirdb/kvasir/internal/core/partition"
)

// The series of the measurement of shards.
const (
	shardedSeries      = "Kvasir, a shard for each node"
	onePartitionSeries = "Kvasir, one partition"
	redisClusterSeries = "Redis Cluster, which does not wait for replicas"
)

// limitDelay is how long a node of Kvasir takes to notice a new limit on its CPU. Until then it would blame its network for being late.
const limitDelay = 11 * time.Second

// shardBench measures what shards gain on many nodes, and what they cost on three.
type shardBench struct {
	partitionBench
	cpu    *resourceLimit
	points []shardPoint
}

// shardPoint has the costs of SET and GET.
type shardPoint struct {
	series   string
	nodes    int
	set, get cost
}

func measureShards(ctx context.Context, args []string) (err error) {
	b := &shardBench{}
	b.records = 10_000
	f := b.flags("shards")
	list := f.String("nodes", "3,6,12", "numbers of nodes, separated by commas; each is a multiple of 3")
	parts := f.String("parts", "cost,shards,one,redis", "what to measure, separated by commas")
	f.StringVar(&b.picture, "picture", "shards.png", "path of the picture")
	f.DurationVar(&b.duration, "duration", 10*time.Second, "length of a run")
	if f.Parse(args) != nil {
		return flag.ErrHelp // Parse has printed the error
	}
	sizes, err := numbers("nodes", *list)
	if err != nil {
		return err
	}
	if slices.ContainsFunc(sizes, func(n int) bool { return n < replicas || n > 18 || n%replicas != 0 }) {
		return fmt.Errorf("nodes %q: want multiples of %d up to 18", *list, replicas)
	}
	if b.cpu, err = newCPULimit(nodeQuota, nodePeriod); err != nil {
		return err
	}
	defer func() { err = errors.Join(err, b.cpu.remove(), b.leftover) }()
	for _, part := range split(*parts) {
		if err := b.measure(ctx, part, sizes); err != nil {
			return err
		}
	}
	if len(b.points) == 0 {
		return nil
	}
	b.print()
	return b.draw()
}

func (b *shardBench) measure(ctx context.Context, part string, sizes []int) (err error) {
	if part == "cost" {
		return b.on(ctx, kvasirKind, func(s system) error { return b.costs(ctx, s.(*kvasir)) })
	}
	if err := os.Setenv("GOMAXPROCS", "1"); err != nil { // for the servers
		return err
	}
	defer os.Unsetenv("GOMAXPROCS")
	b.settings.rounds = 1
	for i := 0; i < len(sizes) && err == nil; i++ {
		switch part {
		case "shards":
			err = b.ofKvasir(ctx, shardedSeries, sizes[i], sizes[i])
		case "one":
			err = b.ofKvasir(ctx, onePartitionSeries, sizes[i], 1)
		case "redis":
			err = b.ofRedis(ctx, sizes[i])
		default:
			err = fmt.Errorf("part %q: want cost, shards, one or redis", part)
		}
	}
	return err
}

func (b *shardBench) ofKvasir(ctx context.Context, series string, nodes, shards int) error {
	with := kvasirKind
	with.create = func(p place) system {
		return &kvasir{place: p, flags: []string{"--nodes", strconv.Itoa(nodes), "--zones", strconv.Itoa(replicas)}}
	}
	return b.on(ctx, with, func(s system) error {
		k := s.(*kvasir)
		err := k.command(ctx, "namespace", "create", "spread", "--redis", "--database-0", "--partition", fmt.Sprint("shards:", shards))
		if err = errors.Join(err, rest(ctx, time.Second)); err != nil {
			return err
		}
		return b.point(ctx, series, nodes, address(k.clusterPort(0)), k.nodes())
	})
}

func (b *shardBench) ofRedis(ctx context.Context, nodes int) error {
	with := redisKind
	with.create = func(p place) system { return &redisCluster{place: p, nodes: nodes} }
	return b.on(ctx, with, func(s system) error {
		return b.point(ctx, redisClusterSeries, nodes, s.(*redisCluster).addresses[0], s.servers())
	})
}

// point fills a cluster, limits its nodes, and runs both loads by a cluster client. Server i belongs to node i modulo their number.
func (b *shardBench) point(ctx context.Context, series string, nodes int, entry string, servers []server) error {
	threads := threadsPerNode * nodes
	c := redis.NewClusterClient(&redis.ClusterOptions{Addrs: []string{entry}, PoolSize: threads, ReadTimeout: opTimeout})
	defer c.Close()
	if err := b.fillRedis(ctx, c); err != nil {
		return err
	}
	for i, s := range servers {
		if err := b.cpu.confineWith(s.pid, servers[i%nodes].pid); err != nil {
			return err
		}
	}
	// As in redis-benchmark --cluster, each caller keeps to the slots of one node. Otherwise all callers would soon wait for whichever node
	// its limit has just paused.
	keys := make([][]string, nodes)
	for i := range b.records {
		key := fmt.Sprint("key", i)
		node := partition.KeySlot([]byte(key)) * nodes / partition.Slots
		keys[node] = append(keys[node], key)
	}
	keyOf := func(thread int) string { return keys[thread%nodes][rand.IntN(len(keys[thread%nodes]))] }
	sets := b.repeat(threads, func(ctx context.Context, thread int) error { return c.Set(ctx, keyOf(thread), shardValue, 0).Err() })
	gets := b.repeat(threads, func(ctx context.Context, thread int) error { return c.Get(ctx, keyOf(thread)).Err() })
	if err := rest(ctx, limitDelay); err != nil {
		return err
	}
	if _, err := gets(ctx); err != nil { // meanwhile the clients connect
		return err
	}
	costs, err := b.inTurns(ctx, servers, sets, gets)
	if err != nil {
		return fmt.Errorf("%s, %d nodes: %w", series, nodes, err)
	}
	b.points = append(b.points, shardPoint{series, nodes, costs[0], costs[1]})
	fmt.Printf("%s, %d nodes: %.0f\n", series, nodes, costs)
	return nil
}

var shardValue = make([]byte, smallValue)

func (b *shardBench) fillRedis(ctx context.Context, c redis.Cmdable) error {
	_, err := c.Pipelined(ctx, func(p redis.Pipeliner) error {
		for i := range b.records {
			p.Set(ctx, fmt.Sprint("key", i), shardValue, 0)
		}
		return nil
	})
	return err
}

func (b *shardBench) anyKey() string { return fmt.Sprint("key", rand.IntN(b.records)) }

// operation is what a thread does again and again. It takes one of some clients.
type operation = func(ctx context.Context, thread int) error

func (b *shardBench) setAt(clients ...redis.Cmdable) operation {
	return func(ctx context.Context, thread int) error {
		return clients[thread%len(clients)].Set(ctx, b.anyKey(), shardValue, 0).Err()
	}
}

func (b *shardBench) getAt(clients ...redis.Cmdable) operation {
	return func(ctx context.Context, thread int) error {
		return clients[thread%len(clients)].Get(ctx, b.anyKey()).Err()
	}
}

func (b *shardBench) mgetAt(clients ...redis.Cmdable) operation {
	return func(ctx context.Context, thread int) error {
		return clients[thread%len(clients)].MGet(ctx, b.anyKey(), b.anyKey(), b.anyKey(), b.anyKey()).Err()
	}
}

func (b *shardBench) msetAt(clients ...redis.Cmdable) operation {
	return func(ctx context.Context, thread int) error {
		return clients[thread%len(clients)].MSet(ctx, b.anyKey(), shardValue, b.anyKey(), shardValue).Err()
	}
}

// countersAt stores a key and changes two counters in one transaction, as JuiceFS does for each file.
func (b *shardBench) countersAt(clients ...redis.Cmdable) operation {
	return func(ctx context.Context, thread int) error {
		_, err := clients[thread%len(clients)].TxPipelined(ctx, func(p redis.Pipeliner) error {
			p.Set(ctx, b.anyKey(), shardValue, 0)
			p.IncrBy(ctx, "usedSpace", 4096)
			p.Incr(ctx, "totalInodes")
			return nil
		})
		return err
	}
}

// costs compares the CPU time of commands on three nodes, whose ordinary ports share the clients.
func (b *shardBench) costs(ctx context.Context, k *kvasir) error {
	shards := []int{1, 3, 6}
	clients := make([][]redis.Cmdable, len(shards))
	for i, n := range shards {
		name := fmt.Sprint("shards", n)
		if err := errors.Join(k.command(ctx, "namespace", "create", name, "--redis", "--partition", fmt.Sprint("shards:", n)), rest(ctx, time.Second)); err != nil {
			return err
		}
		for node := range replicas {
			use := func(ctx context.Context, conn *redis.Conn) error { return conn.Do(ctx, "select", name).Err() }
			c := redis.NewClient(&redis.Options{Addr: address(k.redisPort(node)), PoolSize: threadsPerNode, ReadTimeout: opTimeout, OnConnect: use})
			defer c.Close()
			clients[i] = append(clients[i], c)
		}
		if err := b.fillRedis(ctx, clients[i][0]); err != nil {
			return err
		}
	}
	all := b.duration
	b.duration, b.settings.rounds = all/10, 3
	defer func() { b.duration = all }()
	t := table{rows: [][]string{{"command", "clients", "one partition, µs", "3 shards, µs", "ratio", "6 shards, µs", "ratio"}}}
	for _, load := range []struct {
		name    string
		threads int
		at      func(...redis.Cmdable) operation
	}{
		{"SET", 96, b.setAt}, {"GET", 96, b.getAt}, {"MGET of 4 keys", 96, b.mgetAt}, {"MSET of 2 keys", 96, b.msetAt},
		{"MULTI with the same two counters", 96, b.countersAt}, {"MULTI with the same two counters", 12, b.countersAt}, {"MULTI with the same two counters", 1, b.countersAt},
	} {
		var jobs []job
		for _, of := range clients {
			jobs = append(jobs, b.repeat(load.threads, load.at(of...)))
		}
		costs, err := b.inTurns(ctx, k.nodes(), jobs...)
		if err != nil {
			return fmt.Errorf("%s: %w", load.name, err)
		}
		row := []string{load.name, strconv.Itoa(load.threads), number(costs[0].cpuMicros)}
		for _, c := range costs[1:] {
			row = append(row, number(c.cpuMicros), fmt.Sprintf("%.2f", c.cpuMicros/costs[0].cpuMicros))
		}
		t.add(row...)
	}
	printTable(&t, "CPU time of three nodes for each command. The clients use the ordinary ports of all nodes; medians of %d runs of %s", b.settings.rounds, b.duration)
	return nil
}

func (b *shardBench) print() {
	t := table{rows: [][]string{{"system", "nodes", "SET per second", "ratio", "µs of CPU", "GET per second", "ratio", "µs of CPU"}}}
	for _, p := range b.points {
		first := b.points[slices.IndexFunc(b.points, func(other shardPoint) bool { return other.series == p.series })]
		t.add(p.series, strconv.Itoa(p.nodes),
			number(p.set.perSecond), fmt.Sprintf("%.2f", p.set.perSecond/first.set.perSecond), number(p.set.cpuMicros),
			number(p.get.perSecond), fmt.Sprintf("%.2f", p.get.perSecond/first.get.perSecond), number(p.get.cpuMicros))
	}
	printTable(&t, "A cluster client. Each node has %s of CPU in %s and %d callers; single runs of %s; ratios to the first row of each system", nodeQuota, nodePeriod, threadsPerNode, b.duration)
}

// draw draws the rates of SET and GET against the number of nodes.
func (b *shardBench) draw() error {
	p := plot.New()
	p.Title.Text = fmt.Sprintf("One Redis namespace by cluster size\nEach node is limited to %d%% of a CPU core. Cluster client, %d replicas that sync, %d-byte values", 100*nodeQuota/nodePeriod, replicas, smallValue)
	p.X.Label.Text, p.Y.Label.Text = "number of nodes", "commands per second"
	p.Legend.Top, p.Legend.Left, p.Legend.Padding = true, true, vg.Millimeter
	var ticks plot.ConstantTicks
	for i, series := range []string{shardedSeries, onePartitionSeries, redisClusterSeries} {
		var sets, gets plotter.XYs
		for _, point := range b.points {
			if point.series == series {
				sets = append(sets, plotter.XY{X: float64(point.nodes), Y: point.set.perSecond})
				gets = append(gets, plotter.XY{X: float64(point.nodes), Y: point.get.perSecond})
				ticks = append(ticks, plot.Tick{Value: float64(point.nodes), Label: strconv.Itoa(point.nodes)})
			}
		}
		for dashes, points := range []plotter.XYs{sets, gets} {
			if len(points) == 0 {
				continue
			}
			line, marks, err := plotter.NewLinePoints(points)
			if err != nil {
				return err
			}
			line.Color, line.Dashes, marks.Color = plotutil.DarkColors[i], plotutil.Dashes(dashes), plotutil.DarkColors[i]
			p.Add(line, marks)
			p.Legend.Add([]string{"SET: ", "GET: "}[dashes]+series, line)
		}
	}
	p.X.Tick.Marker = ticks
	p.Y.Min, p.Y.Max = 0, 1.4*p.Y.Max // room for the legend
	return savePicture(p, 20*vg.Centimeter, 13*vg.Centimeter, b.picture)
}
