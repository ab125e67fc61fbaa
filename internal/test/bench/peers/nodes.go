package main

import (
	"context"
	"errors"
	"flag"
	"fmt"
	"os"
	"slices"
	"strconv"
	"strings"
	"sync"
	"time"

	"gonum.org/v1/plot"
	"gonum.org/v1/plot/plotter"
	"gonum.org/v1/plot/plotutil"
	"gonum.org/v1/plot/vg"

	"github.com/kvasirdb/kvasir/client"
	"github.com/kvasirdb/kvasir/internal/cli/bench/ycsb"
)

// Each node gets a tenth of a core, so that twelve of them and the clients fit on two cores.
const (
	nodeQuota, nodePeriod = 2 * time.Millisecond, 20 * time.Millisecond
	threadsPerNode        = 32
)

// The series of measurements, as the tables name them.
const (
	newRing       = "a new ring"
	grownRing     = "grown node by node"
	separateRings = "separate clusters of three"
)

// nodeLoad is a load whose rate is to follow the number of nodes.
type nodeLoad struct {
	name        string
	reads       float64
	conditional bool
	// clients is one of clientKinds.
	clients string
}

// description names the requests of the load and the kind of their namespace.
func (l nodeLoad) description() string {
	switch {
	case l.conditional:
		return "conditional puts in a conditional namespace"
	case l.reads == 1:
		return "gets in a plain namespace"
	}
	return fmt.Sprintf("%.0f%% gets and %.0f%% puts in a plain namespace", 100*l.reads, 100*(1-l.reads))
}

// clientKinds say how the callers reach a cluster: by one client, by a client for each node, or at the ports of all nodes.
var clientKinds = []string{"one", "many", "redis", "http"}

// nodeLoads returns the loads of some kinds of clients.
func nodeLoads(kinds []string) (loads []nodeLoad, _ error) {
	for _, kind := range kinds {
		if !slices.Contains(clientKinds, kind) {
			return nil, fmt.Errorf("clients %q: want one or more of %s", kind, strings.Join(clientKinds, ", "))
		}
		if loads = append(loads, nodeLoad{"A", 0.5, false, kind}, nodeLoad{"C", 1, false, kind}); kind == "one" || kind == "many" {
			loads = append(loads, nodeLoad{"conditional puts", 0, true, kind})
		}
	}
	return loads, nil
}

// nodeBench measures throughput against the number of nodes, each of which has the same share of CPU.
type nodeBench struct {
	partitionBench
	cpu    *resourceLimit
	loads  []nodeLoad
	points []nodePoint
}

// nodeCost also has how often threads of the nodes were woken for an operation.
type nodeCost struct {
	cost
	switches float64
}

// nodePoint has the costs of the loads.
type nodePoint struct {
	series string
	nodes  int
	costs  []nodeCost
}

func measureNodes(ctx context.Context, args []string) (err error) {
	b := &nodeBench{}
	b.records = 10_000
	f := b.flags("nodes")
	list := f.String("nodes", "3,4,5,7,10,12", "numbers of nodes, separated by commas; the others are compared with the first")
	parts := f.String("parts", "new,grown,separate,before", "rings to measure, separated by commas")
	clients := f.String("clients", strings.Join(clientKinds, ","), "kinds of clients, separated by commas")
	f.StringVar(&b.before, "before", "", "directory with the programs of another version")
	f.StringVar(&b.picture, "picture", "nodes.png", "path of the pictures, to which the names of the loads are added")
	f.DurationVar(&b.duration, "duration", 10*time.Second, "length of a run")
	if f.Parse(args) != nil {
		return flag.ErrHelp // Parse has printed the error
	}
	sizes, err := numbers("nodes", *list)
	if err != nil {
		return err
	}
	if b.loads, err = nodeLoads(split(*clients)); err != nil {
		return err
	}
	if slices.Min(sizes) < replicas || slices.Max(sizes) > 24 {
		return fmt.Errorf("nodes %q: want numbers from %d to 24", *list, replicas)
	}
	if b.cpu, err = newCPULimit(nodeQuota, nodePeriod); err != nil {
		return err
	}
	defer func() { err = errors.Join(err, b.cpu.remove()) }()
	if err := os.Setenv("GOMAXPROCS", "1"); err != nil { // for the servers
		return err
	}
	for _, n := range sizes {
		for _, part := range split(*parts) {
			if err := b.measure(ctx, part, n); err != nil {
				return errors.Join(err, b.leftover)
			}
		}
	}
	if len(b.points) == 0 || len(b.loads) == 0 {
		return errors.New("these parts have nothing to measure with these numbers of nodes")
	}
	b.print()
	return errors.Join(b.draw(), b.leftover)
}

// measure measures a number of nodes in one of the parts, unless that would repeat another one.
func (b *nodeBench) measure(ctx context.Context, part string, nodes int) error {
	zones := 1 // three zones allow an even ring only if they are equal
	if nodes%replicas == 0 {
		zones = replicas
	}
	point := func(series string) func([]*kvasir) error {
		return func(clusters []*kvasir) error { return b.point(ctx, series, clusters) }
	}
	switch part {
	case "new":
		return b.with(ctx, b.bin, 1, nodes, zones, point(newRing))
	case "before":
		if b.before == "" {
			return nil
		}
		return b.with(ctx, b.before, 1, nodes, zones, point("the other version"))
	case "separate":
		if nodes == replicas || nodes%replicas != 0 {
			return nil
		}
		return b.with(ctx, b.bin, nodes/replicas, replicas, zones, point(separateRings))
	case "grown":
		if nodes == replicas {
			return nil
		}
		return b.with(ctx, b.bin, 1, replicas, zones, func(clusters []*kvasir) error {
			for i := replicas; i < nodes; i++ {
				node, err := clusters[0].add(ctx, fmt.Sprint("z", i%zones+1))
				if err == nil {
					err = clusters[0].command(ctx, "ring", "apply", "--add", node, "--yes", "--wait")
				}
				if err != nil {
					return err
				}
			}
			return point(grownRing)(clusters)
		})
	}
	return fmt.Errorf("part %q: want new, grown, separate or before", part)
}

// with runs a function while some new clusters run.
func (b *nodeBench) with(ctx context.Context, bin string, clusters, nodes, zones int, run func([]*kvasir) error) error {
	if clusters == 0 {
		return run(nil)
	}
	k := kvasirKind
	k.create = func(p place) system {
		p.bin = bin
		return &kvasir{place: p, flags: []string{"--nodes", strconv.Itoa(nodes), "--zones", strconv.Itoa(zones)}}
	}
	return b.on(ctx, k, func(s system) error {
		return b.with(ctx, bin, clusters-1, nodes, zones, func(others []*kvasir) error { return run(append(others, s.(*kvasir))) })
	})
}

// point fills the clusters, limits their nodes, and runs each load on all of them at once.
func (b *nodeBench) point(ctx context.Context, series string, clusters []*kvasir) error {
	var nodes []server
	for _, k := range clusters {
		_, err := b.filled(ctx, k, "conditional", b.records, smallValue, "--conditional")
		if err = errors.Join(err, fill(ctx, k.stores()[0], b.records, smallValue)); err != nil {
			return err
		}
		nodes = append(nodes, k.nodes()...)
	}
	for _, n := range nodes {
		if err := b.cpu.confine(n.pid); err != nil {
			return err
		}
	}
	p := nodePoint{series: series, nodes: len(nodes)}
	for _, l := range b.loads {
		c, err := b.costOf(ctx, l, clusters, nodes)
		if err != nil {
			return fmt.Errorf("%s, %d nodes, %s with clients %q: %w", series, len(nodes), l.name, l.clients, err)
		}
		p.costs = append(p.costs, c)
	}
	b.points = append(b.points, p)
	fmt.Printf("%s, %d nodes: %.1f\n", series, p.nodes, p.costs)
	return nil
}

func (b *nodeBench) costOf(ctx context.Context, l nodeLoad, clusters []*kvasir, nodes []server) (nodeCost, error) {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	stores := make([][]ycsb.Store, len(clusters))
	for i, k := range clusters {
		for node := 0; node == 0 || node < len(k.nodes()) && l.clients != "one"; node++ {
			store, err := l.connect(ctx, k, node)
			if err != nil {
				return nodeCost{}, err
			}
			stores[i] = append(stores[i], store)
		}
	}
	threads := threadsPerNode * len(nodes) / len(clusters)
	// Meanwhile clients connect, and notice that the nodes are busy.
	if _, err := l.run(ctx, stores, threads, b.records, time.Second+b.duration/10); err != nil {
		return nodeCost{}, err
	}
	var done int64
	began, switches := time.Now(), contextSwitches(nodes)
	cpu, err := cpuDuring(nodes, func() (err error) {
		done, err = l.run(ctx, stores, threads, b.records, b.duration)
		return err
	})
	n := float64(done)
	return nodeCost{cost{n / time.Since(began).Seconds(), float64(cpu.Microseconds()) / n}, float64(contextSwitches(nodes)-switches) / n}, err
}

// connect returns a client of a cluster, which ends with ctx.
func (l nodeLoad) connect(ctx context.Context, k *kvasir, node int) (ycsb.Store, error) {
	if connect := map[string]func(*kvasir, int) portStore{"redis": redisPortStore, "http": httpPortStore}[l.clients]; connect != nil {
		store := connect(k, node)
		context.AfterFunc(ctx, store.close)
		return store, nil
	}
	c, err := client.New(ctx, []string{k.endpoint})
	if err != nil {
		return nil, err
	}
	if context.AfterFunc(ctx, func() { c.Close() }); l.conditional {
		return ycsb.Conditional(c, client.Namespace("conditional")), nil
	}
	return ycsb.Kvasir(c), nil
}

// run runs a load on each cluster with its clients, and returns the number of all operations.
func (l nodeLoad) run(ctx context.Context, stores [][]ycsb.Store, threads, records int, duration time.Duration) (done int64, _ error) {
	results, errs := make([]ycsb.Result, len(stores)), make([]error, len(stores))
	var running sync.WaitGroup
	for i := range stores {
		cfg := ycsb.Config{
			Stores: stores[i], Threads: threads, Duration: duration, Workload: ycsb.Mix(l.reads, ycsb.Uniform), Records: records, ValueBytes: smallValue, Timeout: opTimeout,
		}
		running.Go(func() { results[i], errs[i] = ycsb.Run(ctx, cfg, nil) })
	}
	running.Wait()
	for _, r := range results {
		if done += r.Operations; r.Errors > 0 {
			errs = append(errs, fmt.Errorf("%d operations failed, the first with: %s", r.Errors, r.FirstError))
		}
	}
	return done, errors.Join(append(errs, ctx.Err())...)
}

// print prints a table for each kind of clients.
func (b *nodeBench) print() {
	titles := []string{"One client for each cluster", "One client for each node", "The ports for clients of Redis", "The ports for HTTP"}
	for k, kind := range clientKinds {
		t := table{rows: [][]string{{"ring", "nodes"}}}
		for _, p := range b.points {
			t.rows = append(t.rows, []string{p.series, strconv.Itoa(p.nodes)})
		}
		for i, l := range b.loads {
			if l.clients != kind {
				continue
			}
			t.rows[0] = append(t.rows[0], l.name+" per second", "ratio", "µs of CPU", "context switches")
			for row, p := range b.points {
				c := p.costs[i]
				t.rows[row+1] = append(t.rows[row+1],
					number(c.perSecond), fmt.Sprintf("%.2f", c.perSecond/b.points[0].costs[i].perSecond), number(c.cpuMicros), fmt.Sprintf("%.2f", c.switches))
			}
		}
		if len(t.rows[0]) > 2 {
			printTable(&t, "%s. Each node has %s of CPU in %s and %d callers; single runs of %s; ratios to the first row", titles[k], nodeQuota, nodePeriod, threadsPerNode, b.duration)
		}
	}
}

// nodeLines are the series that the pictures show, with their legends. Another version appears only in the tables.
var nodeLines = []struct{ series, legend string }{
	{newRing, "one cluster, created with this many nodes"},
	{grownRing, "one cluster, grown from 3 nodes"},
	{separateRings, "for comparison: separate clusters of 3 nodes, added up"},
}

// draw writes a picture for each load of one client.
func (b *nodeBench) draw() error {
	for i, l := range b.loads {
		if l.clients != "one" {
			continue
		}
		path := strings.TrimSuffix(b.picture, ".png") + "-" + strings.ToLower(strings.Fields(l.name)[0]) + ".png"
		if err := b.drawLoad(path, i); err != nil {
			return fmt.Errorf("cannot draw %s: %w", path, err)
		}
	}
	return nil
}

// drawLoad draws the throughput of b.loads[load] against the number of nodes.
func (b *nodeBench) drawLoad(path string, load int) error {
	p := plot.New()
	p.Title.Text = fmt.Sprintf("Kvasir's throughput by cluster size: %s\nEach node is limited to %d%% of a CPU core. One Go client, %d replicas, %d-byte values",
		b.loads[load].description(), 100*nodeQuota/nodePeriod, replicas, smallValue)
	p.X.Label.Text = "number of nodes"
	p.Y.Label.Text = "operations per second"
	p.Legend.Top, p.Legend.Left = true, true
	p.Legend.Padding = vg.Millimeter

	var lines []any
	var ticks plot.ConstantTicks
	for _, line := range nodeLines {
		var points plotter.XYs
		for _, point := range b.points {
			if point.series == line.series {
				points = append(points, plotter.XY{X: float64(point.nodes), Y: point.costs[load].perSecond})
				ticks = append(ticks, plot.Tick{Value: float64(point.nodes), Label: strconv.Itoa(point.nodes)})
			}
		}
		if len(points) > 0 {
			lines = append(lines, line.legend, points)
		}
	}
	if len(lines) == 0 {
		return nil
	}
	if err := plotutil.AddLinePoints(p, lines...); err != nil {
		return err
	}
	p.X.Tick.Marker = ticks
	p.Y.Min = 0
	return savePicture(p, 20*vg.Centimeter, 12*vg.Centimeter, path)
}
