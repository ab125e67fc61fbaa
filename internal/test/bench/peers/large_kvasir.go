package main

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"time"

	"github.com/kvasirdb/kvasir/internal/cli/bench/ycsb"
)

const (
	// cachedRecords is how many records are read to measure gets that hit the caches.
	cachedRecords = 5000
	// steadyRate is the operations per second of clients that leave room for other work.
	steadyRate = 2000
)

// largeKvasir measures what is only asked of Kvasir.
type largeKvasir struct {
	*largeRun
	cluster *kvasir
	// steady is the load beside maintenance tasks, and undisturbed its result without one.
	steady      steadyLoad
	undisturbed *ycsb.Result
}

type steadyLoad struct {
	// name is empty for workload B.
	name      string
	workload  ycsb.Workload
	perSecond float64
}

func (r *largeKvasir) measure(ctx context.Context) error {
	r.steady = steadyLoad{workload: ycsb.Mix(0.95, ycsb.Zipfian), perSecond: steadyRate}
	parts := map[string]func(context.Context) error{
		"gets": r.gets, "workloads": r.workloads, "reload": r.reload,
		"restart": r.chore("restart", r.restart), "repair": r.chore("repair", r.cluster.repair), "backup": r.chore("backup", r.backup),
		"replace": r.chore("replace", r.replace), "move": r.chore("move", r.move), "convert": r.convert,
	}
	if err := r.load(ctx); err != nil {
		return err
	}
	for _, name := range largeParts {
		if !slices.Contains(r.parts, name) {
			continue
		}
		if err := errors.Join(parts[name](ctx), r.cluster.check(), ctx.Err()); err != nil {
			return fmt.Errorf("%s: %w", name, err)
		}
	}
	return errors.Join(
		r.timeline.draw(r.pictures+"-rate.png", r.String(), "records per second", second.rate),
		r.timeline.draw(r.pictures+"-p99.png", r.String(), "p99, ms", second.p99Millis))
}

func (r *largeKvasir) figure(name, format string, args ...any) {
	r.figures.add(name, fmt.Sprintf(format, args...))
}

// beside runs background, with a context that ends once task has.
func beside(ctx context.Context, task, background func(context.Context) error) error {
	running, stop := context.WithCancel(ctx)
	ended := make(chan error, 1)
	go func() { ended <- background(running) }()
	err := task(ctx)
	stop()
	if other := <-ended; !errors.Is(other, context.Canceled) {
		return errors.Join(err, other)
	}
	return err
}

func (r *largeKvasir) load(ctx context.Context) error {
	var levels, stalled, used float64
	io, err := r.disk.during(func() error {
		return beside(ctx, r.fill, func(ctx context.Context) error {
			for i := 0; rest(ctx, 200*time.Millisecond) == nil; i++ {
				m, err := r.cluster.metrics(ctx, i%replicas)
				if err != nil {
					return err
				}
				levels, stalled = max(levels, m["kvasir_storage_read_amplification"]), max(stalled, m["kvasir_storage_stalled_seconds_total"])
				used = m["kvasir_storage_disk_used_bytes"]
			}
			return nil
		})
	})
	if err != nil {
		return err
	}
	fifth := func(n int) float64 { return r.timeline.loaded(n*r.records/5) - r.timeline.loaded((n-1)*r.records/5) }
	stored := float64(r.records * (r.valueBytes + len(ycsb.Key(0))))
	r.figure("load: rate of the last fifth over that of the second", "%.2f", fifth(2)/fifth(5))
	r.figure("load: most levels and sublevels", "%.0f", levels)
	r.figure("load: seconds of write stalls", "%.1f", stalled)
	r.figure("load: bytes written to a replica's disk per byte of keys and values", "%.2f", io.writtenBytes/replicas/stored)
	r.figure("load: bytes of disk space per byte of keys and values", "%.2f", used/stored)
	return nil
}

// getCost is what gets cost all nodes together.
type getCost struct{ perSecond, cpuMicros, reads, readKiB float64 }

func (r *largeKvasir) cost(ctx context.Context, records int) (getCost, error) {
	cfg := r.config(uniformGets)
	cfg.Records = records
	var res ycsb.Result
	var cpu time.Duration
	io, err := r.disk.during(func() (err error) {
		cpu, err = cpuDuring(r.cluster.nodes(), func() (err error) {
			res, err = r.run(ctx, cfg)
			return err
		})
		return err
	})
	n := float64(res.Operations)
	return getCost{res.PerSecond, float64(cpu.Microseconds()) / n, io.reads / n, io.readBytes / 1024 / n}, err
}

func (r *largeKvasir) gets(ctx context.Context) error {
	r.begin("uniform gets")
	first, err := r.cost(ctx, r.records)
	if err = errors.Join(err, r.settle(ctx)); err != nil {
		return err
	}
	later, err := r.cost(ctx, r.records)
	if err != nil {
		return err
	}
	r.begin("cached")
	cached, err := r.cost(ctx, cachedRecords)
	r.figure(fmt.Sprintf("uniform gets per second: in the first %s after the load, and later", r.duration), "%s / %s = %.2f",
		number(first.perSecond), number(later.perSecond), first.perSecond/later.perSecond)
	r.figure("disk reads of all nodes per uniform get", "%.2f, with %.1f KiB", later.reads, later.readKiB)
	r.figure("µs of CPU of all nodes: a uniform get, and a cached one", "%.0f / %.0f = %.1f", later.cpuMicros, cached.cpuMicros, later.cpuMicros/cached.cpuMicros)
	return err
}

// reload measures gets without and with a load that writes the records again at full speed.
func (r *largeKvasir) reload(ctx context.Context) error {
	var p99 []float64
	measure := func(ctx context.Context) error {
		for _, target := range []float64{0, steadyRate} {
			cfg := r.config(uniformGets)
			cfg.Target = target
			res, err := r.run(ctx, cfg)
			if err != nil {
				return err
			}
			p99 = append(p99, float64(res.Kinds[ycsb.Read].P99))
		}
		return nil
	}
	if err := r.awaitCompactions(ctx); err != nil {
		return err
	}
	r.begin("gets")
	if err := measure(ctx); err != nil {
		return err
	}
	r.begin("gets and load")
	load := r.config(uniformGets)
	err := beside(ctx, measure, func(ctx context.Context) error {
		for ctx.Err() == nil {
			if err := ycsb.Fill(ctx, load); err != nil && ctx.Err() == nil {
				return err
			}
		}
		return nil
	})
	if err != nil {
		return err
	}
	for i, pace := range []string{"full speed", number(steadyRate) + " per second"} {
		r.figure("p99 of uniform gets at "+pace+", ms: during a load, and without", "%s / %s = %.1f", milliseconds(p99[2+i]), milliseconds(p99[i]), p99[2+i]/p99[i])
	}
	return nil
}

// awaitCompactions returns once the disk is hardly written to, or after two minutes. The work that an earlier part has left would make a
// baseline slow, and all else look good beside it.
func (h *harness) awaitCompactions(ctx context.Context) error {
	for range 120 {
		if io, err := h.disk.during(func() error { return rest(ctx, time.Second) }); err != nil || io.writtenBytes < 1<<20 {
			return err
		}
	}
	return nil
}

// chore returns a part that measures how long a maintenance task takes, and how it slows clients.
func (r *largeKvasir) chore(name string, task func(context.Context) error) func(context.Context) error {
	return func(ctx context.Context) error {
		if r.undisturbed == nil {
			if err := r.awaitCompactions(ctx); err != nil {
				return err
			}
			if err := r.underSteadyLoad(ctx, "no task"+r.steady.name, func(ctx context.Context) error { return rest(ctx, 3*r.duration) }); err != nil {
				return err
			}
		}
		return r.underSteadyLoad(ctx, name, task)
	}
}

func (r *largeKvasir) steadyConfig(d time.Duration) ycsb.Config {
	cfg := r.config(r.steady.workload)
	cfg.Target, cfg.Duration = r.steady.perSecond, d
	return cfg
}

func (r *largeKvasir) underSteadyLoad(ctx context.Context, name string, task func(context.Context) error) error {
	r.begin(name)
	cfg := r.steadyConfig(time.Hour + time.Duration(r.records)*time.Millisecond)
	ctx, cancel := context.WithTimeout(ctx, cfg.Duration)
	defer cancel()
	var res ycsb.Result
	err := beside(ctx, task, func(ctx context.Context) (err error) {
		res, err = r.run(ctx, cfg)
		return err
	})
	if err != nil {
		return err
	}
	if r.undisturbed == nil {
		r.undisturbed = &res
	}
	row := []string{name, fmt.Sprintf("%.1f", res.Elapsed.Seconds())}
	for _, k := range []ycsb.Kind{ycsb.Read, ycsb.Update} {
		p99 := float64(res.Kinds[k].P99)
		row = append(row, milliseconds(p99), fmt.Sprintf("%.1f", p99/float64(r.undisturbed.Kinds[k].P99)))
	}
	r.chores.add(row...)
	return nil
}

func (r *largeKvasir) restart(ctx context.Context) error { return r.cluster.restart(ctx, "node3") }

func (r *largeKvasir) backup(ctx context.Context) error {
	target := filepath.Join(r.cluster.dir, "backup") // deleted with the cluster
	return errors.Join(os.Mkdir(target, 0o700), r.cluster.command(ctx, "backup", "create", target))
}

// replace kills a node, and has a new one take its place.
func (r *largeKvasir) replace(ctx context.Context) error {
	if err := r.cluster.kvctl(ctx, "kill", "node3"); err != nil {
		return err
	}
	spare, err := r.cluster.add(ctx, "z3")
	if err != nil {
		return err
	}
	return r.cluster.command(ctx, "node", "replace", "node3", spare, "--yes", "--wait")
}

// move adds a node to a zone, so that it gets some of the records of another one.
func (r *largeKvasir) move(ctx context.Context) error {
	spare, err := r.cluster.add(ctx, "z2")
	if err != nil {
		return err
	}
	return r.cluster.command(ctx, "ring", "apply", "--add", spare, "--yes", "--wait")
}

// convert makes the namespace a conditional one, while all of its records are read and written.
func (r *largeKvasir) convert(ctx context.Context) error {
	r.steady, r.undisturbed = steadyLoad{": 250 gets and 250 puts a second, uniform", ycsb.Mix(0.5, ycsb.Uniform), 500}, nil
	if _, err := r.run(ctx, r.steadyConfig(3*r.duration)); err != nil { // cold caches would double the p99 that the conversion is compared with
		return err
	}
	return r.chore("convert", func(ctx context.Context) error {
		return r.cluster.command(ctx, "namespace", "set", "default", "--conditional")
	})(ctx)
}
