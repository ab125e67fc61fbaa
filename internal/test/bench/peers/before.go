package main

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/kvasirdb/kvasir/internal/cli/bench/ycsb"
)

// versionTurn is shorter than the swings of a noisy machine, so that these hit both versions alike.
const versionTurn = 100 * time.Millisecond

// sharedFor is after how long a node no longer keeps a share for a namespace that has stopped: its replicas say for 10 s that they
// are shared, and it believes them for as long again.
const sharedFor = 22 * time.Second

// versionBench compares the servers of this version with those of another one, in one region and without partitions.
type versionBench struct {
	partitionBench // whose jobs last one turn
	turns          int
	loads          []string
	// costs are by load and round: of this version, and of the other one.
	costs map[string][][2]cost
}

// besideBefore runs each load for some time on each version. Each round has new clusters, since two of the same version differ, too.
func (b *partitionBench) besideBefore(ctx context.Context, each time.Duration) error {
	if b.before == "" {
		return nil
	}
	v := &versionBench{partitionBench: *b, turns: int(each / versionTurn), costs: map[string][][2]cost{}}
	v.duration = versionTurn
	other := kvasirKind
	other.create = func(p place) system {
		p.bin = b.before
		return &kvasir{place: p}
	}
	kinds := [2]kind{kvasirKind, other}
	for round := range b.settings.rounds {
		first := round % 2
		err := v.on(ctx, kinds[first], func(one system) error {
			return v.on(ctx, kinds[1-first], func(two system) error { return v.round(ctx, [2]*kvasir{one.(*kvasir), two.(*kvasir)}, first) })
		})
		if err != nil {
			return errors.Join(err, v.leftover)
		}
	}
	printTable(v.table(), "Beside the other version: medians and ranges of %d pairs of new clusters; %s of each load, in turns of %s", b.settings.rounds, each, versionTurn)
	return v.leftover
}

// round measures all loads on two clusters, of which number own has this version. Reads come before all puts: the cost of a scan depends
// on when the last flush happened to be.
func (v *versionBench) round(ctx context.Context, clusters [2]*kvasir, own int) (err error) {
	for n, namespace := range []string{"ordinary", "conditional"} {
		var stores [2]ycsb.Store
		for i, k := range clusters {
			if stores[i], err = v.filled(ctx, k, namespace, v.records, smallValue, fmt.Sprint("--conditional=", n > 0)); err != nil {
				return err
			}
		}
		time.Sleep(time.Duration(n) * sharedFor)
		for _, load := range []struct {
			name string
			on   func(ycsb.Store) job
		}{
			{"gets", func(s ycsb.Store) job { return v.gets(s, manyThreads) }},
			{"scans of 100 records", v.scansOf100},
			{"puts", func(s ycsb.Store) job { return v.puts(s, manyThreads, v.records) }},
		} {
			c, err := v.alternate(ctx, clusters, [2]job{load.on(stores[0]), load.on(stores[1])})
			if err != nil {
				return err
			}
			name := load.name + ", " + namespace
			if v.costs[name] == nil {
				v.loads = append(v.loads, name)
			}
			v.costs[name] = append(v.costs[name], [2]cost{c[own], c[1-own]})
		}
	}
	return nil
}

// alternate runs two jobs in the order ABBA, which cancels a drift. A cluster's CPU time includes its compactions during the other one's turns.
func (v *versionBench) alternate(ctx context.Context, clusters [2]*kvasir, jobs [2]job) (costs [2]cost, err error) {
	var done [2]int64
	var took, cpu [2]time.Duration
	run := func() error {
		for turn := range 2 * v.turns {
			i, began := (turn+1)/2%2, time.Now()
			n, err := jobs[i](ctx)
			if err != nil {
				return err
			}
			done[i], took[i] = done[i]+n, took[i]+time.Since(began)
		}
		return nil
	}
	cpu[0], err = cpuDuring(clusters[0].nodes(), func() (err error) {
		cpu[1], err = cpuDuring(clusters[1].nodes(), run)
		return err
	})
	for i, n := range done {
		costs[i] = cost{float64(n) / took[i].Seconds(), float64(cpu[i].Microseconds()) / float64(n)}
	}
	return costs, err
}

func (v *versionBench) table() *table {
	t := &table{rows: [][]string{{"one region, no partitions", "per second", "ratio to before", "µs of CPU", "ratio to before"}}}
	for _, load := range v.loads {
		row := []string{load}
		for _, of := range []func(cost) float64{func(c cost) float64 { return c.perSecond }, func(c cost) float64 { return c.cpuMicros }} {
			var values, ratios []float64
			for _, c := range v.costs[load] {
				values, ratios = append(values, of(c[0])), append(ratios, of(c[0])/of(c[1]))
			}
			row = append(row, number(median(values)), fmt.Sprintf("%.2f (%.2f to %.2f)", median(ratios), slices.Min(ratios), slices.Max(ratios)))
		}
		t.add(row...)
	}
	return t
}
