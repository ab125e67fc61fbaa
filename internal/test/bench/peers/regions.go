package main

import (
	"cmp"
	"context"
	"errors"
	"flag"
	"fmt"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/kvasirdb/kvasir/client"
)

// regionBench measures one cluster over three regions, and two linked clusters.
type regionBench struct{ partitionBench }

func measureRegions(ctx context.Context, args []string) error {
	b := &regionBench{}
	b.records = 100_000
	f := b.flags("regions")
	parts := f.String("parts", "quorums,link,before", "what to measure, separated by commas")
	f.StringVar(&b.before, "before", "", "directory with the programs of another version, to compare a cluster in one region with")
	f.StringVar(&b.picture, "picture", "regions.png", "path of the picture")
	f.IntVar(&b.settings.rounds, "rounds", 9, "how often each load is compared with the other version")
	f.DurationVar(&b.duration, "duration", 20*time.Second, "length of a load on a link")
	if f.Parse(args) != nil {
		return flag.ErrHelp // Parse has printed the error
	}
	for _, part := range split(*parts) {
		var err error
		switch part {
		case "quorums":
			err = b.with(ctx, "--regions eu,us,ap --nodes 9 --delay 40ms", b.quorums)
		case "link":
			err = b.links(ctx)
		case "before":
			err = b.besideBefore(ctx, 2*time.Second)
		default:
			err = fmt.Errorf("part %q: want quorums, link or before", part)
		}
		if err != nil {
			return err
		}
	}
	return b.leftover
}

// with runs a measurement on a new cluster with some flags of kvctl dev.
func (b *regionBench) with(ctx context.Context, flags string, measure func(context.Context) error) error {
	k := kvasirKind
	k.create = func(p place) system {
		b.kvasir = &kvasir{place: p, flags: strings.Fields(flags)}
		return b.kvasir
	}
	return b.on(ctx, k, func(system) error { return measure(ctx) })
}

// percentiles are in milliseconds. They are 0 for requests that fail.
type percentiles struct{ p50, p99 float64 }

func percentilesOf(times []time.Duration) percentiles {
	slices.Sort(times)
	return percentiles{times[len(times)/2].Seconds() * 1000, times[len(times)*99/100].Seconds() * 1000}
}

func latencyText(ms float64) string {
	if ms == 0 {
		return "refused"
	}
	return fmt.Sprintf("%.1f", ms)
}

const (
	latencyClients  = 4
	latencyRequests = 100 // of each
)

// request is a line of the table.
type request struct {
	name string
	do   func(ctx context.Context, key []byte) error
}

func (r request) measure(ctx context.Context) (percentiles, error) {
	times, errs := make([]time.Duration, latencyClients*latencyRequests), make([]error, latencyClients)
	var running sync.WaitGroup
	for c := range latencyClients {
		running.Go(func() {
			for i := c; i < len(times) && errs[c] == nil; i += latencyClients {
				began := time.Now()
				errs[c] = r.do(ctx, fmt.Appendf(nil, "key%07d", i))
				times[i] = time.Since(began)
			}
		})
	}
	running.Wait()
	if e, ok := errors.AsType[*client.Error](cmp.Or(errs...)); ok && e.Reason == "NOT_ENOUGH_REPLICAS" {
		return percentiles{}, nil
	}
	return percentilesOf(times), cmp.Or(errs...)
}

func (b *regionBench) requests() (all []request) {
	c, value := b.kvasir.client, make([]byte, 1000)
	for _, q := range []string{"quorum@local", "2@us", "quorum", "quorum@each", ""} {
		name, w, r := q, client.W(q), client.R(q)
		if q == "" {
			name, w, r = "conditional", client.Namespace("conditional"), client.Namespace("conditional")
		}
		all = append(all, request{"put, " + name, func(ctx context.Context, key []byte) error {
			_, err := c.Put(ctx, key, value, w)
			return err
		}}, request{"get, " + name, func(ctx context.Context, key []byte) error {
			_, err := c.Get(ctx, key, r)
			return err
		}})
	}
	return append(all, request{"transaction of two keys", func(ctx context.Context, key []byte) error {
		_, err := c.Commit(ctx, []client.Operation{{Key: key, Value: value}, {Key: append([]byte("other "), key...), Value: value}}, client.Namespace("conditional"))
		return err
	}})
}

func (b *regionBench) quorums(ctx context.Context) error {
	if _, err := b.kvasir.conditional(ctx); err != nil {
		return err
	}
	if err := errors.Join(rest(ctx, 3*time.Second), b.traffic(ctx)); err != nil {
		return err
	}
	requests := b.requests()
	var results [2][]percentiles
	for i := range results {
		for _, r := range requests {
			p, err := r.measure(ctx)
			if results[i] = append(results[i], p); err != nil {
				return fmt.Errorf("%s: %w", r.name, err)
			}
		}
		if err := errors.Join(b.kvasir.kvctl(ctx, "cut", "ap"), rest(ctx, 5*time.Second)); err != nil {
			return err
		}
	}
	t := table{rows: [][]string{{"ms, from eu", "p50", "p99", "ap cut off: p50", "p99"}}}
	var p50, p99 []comparison
	for i, r := range requests {
		whole, cut := results[0][i], results[1][i]
		t.add(r.name, latencyText(whole.p50), latencyText(whole.p99), latencyText(cut.p50), latencyText(cut.p99))
		p50, p99 = slices.Insert(p50, 0, comparison{r.name, whole.p50, cut.p50}), slices.Insert(p99, 0, comparison{r.name, whole.p99, cut.p99})
	}
	printTable(&t, "Three regions of three nodes, round trips of 40 ms, N=9, values of 1,000 bytes, %d clients", latencyClients)
	draw := func(name string, bars []comparison) error {
		path := strings.TrimSuffix(b.picture, ".png") + "-" + name + ".png"
		return drawBars(path, name+" from eu; three regions, 40 ms apart", "ms", [2]string{"all regions:", "ap cut off:"}, bars, latencyText)
	}
	return errors.Join(draw("p50", p50), draw("p99", p99))
}

// sum adds a metric of the first nodes up, over all its labels.
func (k *kvasir) sum(ctx context.Context, nodes int, metric string) (sum float64, _ error) {
	for i := range nodes {
		all, err := k.metrics(ctx, i)
		if err != nil {
			return 0, err
		}
		for name, value := range all {
			if strings.HasPrefix(name, metric) {
				sum += value
			}
		}
	}
	return sum, nil
}

func (b *regionBench) traffic(ctx context.Context) error {
	const puts, nodes, farRegions = 3000, 9, 2
	t := table{rows: [][]string{{"key and value, bytes", "bytes to and from each far region"}}}
	for _, size := range []int{100, 1000, 10_000} {
		before, err := b.kvasir.sum(ctx, nodes, "kvasir_region_bytes_total")
		for i := 0; i < puts && err == nil; i++ {
			_, err = b.kvasir.client.Put(ctx, fmt.Appendf(nil, "put%07d", i), make([]byte, size-10), client.W("quorum@local"))
		}
		time.Sleep(200 * time.Millisecond)
		after, last := b.kvasir.sum(ctx, nodes, "kvasir_region_bytes_total")
		if err := cmp.Or(err, last); err != nil {
			return err
		}
		t.add(number(float64(size)), number((after-before)/puts/farRegions))
	}
	printTable(&t, "A put for three replicas in each region, with the pings and repairs of that time")
	return nil
}
