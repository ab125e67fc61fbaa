package main

import (
	"context"
	"fmt"
	"slices"
	"sync"
	"time"

	"gonum.org/v1/plot"
	"gonum.org/v1/plot/plotter"
	"gonum.org/v1/plot/plotutil"
	"gonum.org/v1/plot/vg"

	"github.com/kvasirdb/kvasir/internal/cli/bench/ycsb"
)

// timeline is a store that records, second by second, the operations that succeed.
type timeline struct {
	ycsb.Store
	began time.Time
	mu    struct {
		sync.Mutex
		seconds [len(seriesNames)][]second
		phases  plotter.XYLabels
	}
}

// The series of a timeline.
const (
	gets = iota
	puts
	batches
)

var seriesNames = [...]string{"gets", "puts", "batches of the load"}

type second struct {
	records int
	took    []time.Duration
}

func (t *timeline) Read(ctx context.Context, key []byte) error {
	return t.record(gets, 1, time.Now(), t.Store.Read(ctx, key))
}

func (t *timeline) Write(ctx context.Context, key, value []byte) error {
	return t.record(puts, 1, time.Now(), t.Store.Write(ctx, key, value))
}

func (t *timeline) Load(ctx context.Context, keys, values [][]byte) error {
	return t.record(batches, len(keys), time.Now(), t.Store.Load(ctx, keys, values))
}

func (t *timeline) record(series, records int, began time.Time, err error) error {
	if err != nil {
		return err
	}
	now := time.Now()
	t.mu.Lock()
	defer t.mu.Unlock()
	all, i := &t.mu.seconds[series], int(now.Sub(t.began).Seconds())
	for len(*all) <= i {
		*all = append(*all, second{})
	}
	s := &(*all)[i]
	s.records, s.took = s.records+records, append(s.took, now.Sub(began))
	return nil
}

// begin notes that a phase begins.
func (t *timeline) begin(phase string) {
	t.mu.Lock()
	defer t.mu.Unlock()
	p := &t.mu.phases
	p.XYs, p.Labels = append(p.XYs, plotter.XY{X: time.Since(t.began).Seconds()}), append(p.Labels, phase)
}

// loaded returns after how many seconds so many records had been loaded.
func (t *timeline) loaded(records int) float64 {
	t.mu.Lock()
	defer t.mu.Unlock()
	for i, s := range t.mu.seconds[batches] {
		if s.records >= records && s.records > 0 {
			return float64(i) + float64(records)/float64(s.records)
		}
		records -= s.records
	}
	return float64(len(t.mu.seconds[batches]))
}

func (s second) rate() float64 { return float64(s.records) }

func (s second) p99Millis() float64 {
	slices.Sort(s.took)
	return s.took[len(s.took)*99/100].Seconds() * 1000
}

// draw writes a picture of one figure over time, on a logarithmic scale.
func (t *timeline) draw(path, title, unit string, figure func(second) float64) error {
	t.mu.Lock()
	defer t.mu.Unlock()
	p := plot.New()
	p.Title.Text, p.X.Label.Text, p.Y.Label.Text = title, "seconds", unit
	p.Y.Scale, p.Y.Tick.Marker = plot.LogScale{}, plot.LogTicks{Prec: -1}
	for i, seconds := range t.mu.seconds {
		dots := &plotter.Scatter{}
		dots.Color, dots.Shape, dots.Radius = plotutil.DarkColors[i], plotutil.Shape(5), 1.5
		for x, s := range seconds {
			if s.records > 0 {
				dots.XYs = append(dots.XYs, plotter.XY{X: float64(x), Y: figure(s)})
			}
		}
		p.Add(dots)
		p.Legend.Add(seriesNames[i], dots)
	}
	bottom, top := p.Y.Min/3, p.Y.Max
	for i := range t.mu.phases.XYs {
		at := &t.mu.phases.XYs[i]
		at.Y = top * float64(int(2)<<(i%4)) // staggered, since some phases are short
		p.Add(&plotter.Line{XYs: plotter.XYs{{X: at.X, Y: bottom}, *at}, LineStyle: plotter.DefaultGridLineStyle})
	}
	labels, err := plotter.NewLabels(t.mu.phases)
	if err != nil {
		return fmt.Errorf("cannot draw %s: %w", path, err)
	}
	p.Add(labels)
	return p.Save(28*vg.Centimeter, 11*vg.Centimeter, path)
}
