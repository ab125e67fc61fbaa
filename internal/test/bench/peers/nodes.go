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

// nodeLoad is a load whose rate is to follow the number of nodes.
type nodeLoad struct {
	name        string
	reads       float64
	conditional bool
}

var nodeLoads = []nodeLoad{{"A", 0.5, false}, {"C", 1, false}, {"conditional puts", 0, true}}

// nodeBench measures throughput against the number of nodes, each of which has the same share of CPU.
type nodeBench struct {
	partitionBench
	cpu *resourceLimit
	// perNode is set if there is a client for each node. Otherwise each cluster has one.
	perNode bool
	points  []nodePoint
}

// nodePoint has the costs of nodeLoads.
type nodePoint struct {
	series string
	nodes  int
	costs  []cost
}

func measureNodes(ctx context.Context, args []string) (err error) {
	b := &nodeBench{}
	b.records = 10_000
	f := b.flags("nodes")
	list := f.String("nodes", "3,4,5,7,10,12", "numbers of nodes, separated by commas; the others are compared with the first")
	parts := f.String("parts", "new,grown,separate,before", "rings to measure, separated by commas")
	f.BoolVar(&b.perNode, "many", false, "use a client for each node, not one for each cluster")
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
	if len(b.points) == 0 {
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
		return b.with(ctx, b.bin, 1, nodes, zones, point("a new ring"))
	case "before":
		if b.before == "" {
			return nil
		}
		return b.with(ctx, b.before, 1, nodes, zones, point("the other version"))
	case "separate":
		if nodes == replicas || nodes%replicas != 0 {
			return nil
		}
		return b.with(ctx, b.bin, nodes/replicas, replicas, zones, point("separate clusters of three"))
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
			return point("grown node by node")(clusters)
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
	clients := make([][]*client.Client, len(clusters))
	for i, k := range clusters {
		for _, name := range []string{"ordinary", "conditional"} {
			if _, err := b.filled(ctx, k, name, b.records, smallValue, fmt.Sprint("--conditional=", name == "conditional")); err != nil {
				return err
			}
		}
		nodes, clients[i] = append(nodes, k.nodes()...), []*client.Client{k.client}
		for b.perNode && len(clients[i]) < len(k.nodes()) {
			c, err := client.New(ctx, []string{k.endpoint})
			if err != nil {
				return err
			}
			defer c.Close()
			clients[i] = append(clients[i], c)
		}
	}
	for _, n := range nodes {
		if err := b.cpu.confine(n.pid); err != nil {
			return err
		}
	}
	p, threads := nodePoint{series: series, nodes: len(nodes)}, threadsPerNode*len(nodes)/len(clusters)
	// Meanwhile the nodes notice their limits, and the clients that the nodes are busy.
	if _, err := nodeLoads[0].run(ctx, clients, threads, b.records, 3*time.Second); err != nil {
		return err
	}
	for _, l := range nodeLoads {
		var done int64
		began := time.Now()
		cpu, err := cpuDuring(nodes, func() (err error) {
			done, err = l.run(ctx, clients, threads, b.records, b.duration)
			return err
		})
		if err != nil {
			return fmt.Errorf("%s, %d nodes, %s: %w", series, len(nodes), l.name, err)
		}
		p.costs = append(p.costs, cost{float64(done) / time.Since(began).Seconds(), float64(cpu.Microseconds()) / float64(done)})
	}
	b.points = append(b.points, p)
	fmt.Printf("%s, %d nodes: %.0f\n", series, p.nodes, p.costs)
	return nil
}

// run runs a load on each cluster with its clients, and returns the number of all operations.
func (l nodeLoad) run(ctx context.Context, clients [][]*client.Client, threads, records int, duration time.Duration) (done int64, _ error) {
	results, errs := make([]ycsb.Result, len(clients)), make([]error, len(clients))
	var running sync.WaitGroup
	for i := range clients {
		cfg := ycsb.Config{Threads: threads, Duration: duration, Workload: ycsb.Mix(l.reads, ycsb.Uniform), Records: records, ValueBytes: smallValue, Timeout: opTimeout}
		for _, c := range clients[i] {
			store := ycsb.Kvasir(c, client.Namespace("ordinary"))
			if l.conditional {
				store = ycsb.Conditional(c, client.Namespace("conditional"))
			}
			cfg.Stores = append(cfg.Stores, store)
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

func (b *nodeBench) print() {
	first := b.points[0]
	t := table{rows: [][]string{{"ring", "nodes"}}}
	for _, l := range nodeLoads {
		t.rows[0] = append(t.rows[0], l.name+" per second", "ratio", "µs of CPU")
	}
	for _, p := range b.points {
		row := []string{p.series, strconv.Itoa(p.nodes)}
		for i, c := range p.costs {
			row = append(row, number(c.perSecond), fmt.Sprintf("%.2f", c.perSecond/first.costs[i].perSecond), number(c.cpuMicros))
		}
		t.add(row...)
	}
	clients := "one client for each cluster"
	if b.perNode {
		clients = "one client for each node"
	}
	printTable(&t, "Each node has %s of CPU in %s and %d callers; %s; single runs of %s; ratios to the first row", nodeQuota, nodePeriod, threadsPerNode, clients, b.duration)
}

// draw writes a picture for each load.
func (b *nodeBench) draw() error {
	for i, l := range nodeLoads {
		var lines []any
		var drawn []string
		for _, p := range b.points {
			if slices.Contains(drawn, p.series) {
				continue
			}
			var line plotter.XYs
			for _, q := range b.points {
				if q.series == p.series {
					line = append(line, plotter.XY{X: float64(q.nodes), Y: q.costs[i].perSecond})
				}
			}
			drawn, lines = append(drawn, p.series), append(lines, p.series, line)
		}
		p := plot.New()
		p.Title.Text, p.X.Label.Text, p.Y.Label.Text = l.name+", with a tenth of a core for each node", "nodes", "operations per second"
		p.Legend.Top, p.Legend.Left, p.Y.Min = true, true, 0
		path := strings.TrimSuffix(b.picture, ".png") + "-" + strings.ToLower(strings.Fields(l.name)[0]) + ".png"
		if err := errors.Join(plotutil.AddLinePoints(p, lines...), p.Save(18*vg.Centimeter, 11*vg.Centimeter, path)); err != nil {
			return fmt.Errorf("cannot draw %s: %w", path, err)
		}
	}
	return nil
}
