package console

import (
	"context"
	"fmt"
	"slices"
	"time"

	adminv1 "github.com/kvasirdb/kvasir/proto/kvasir/admin/v1"
)

const (
	// sampleEvery is how far apart the orchestrators take samples. The span of the charts grows in steps of spanStep, up to an hour.
	sampleEvery = 10 * time.Second
	spanStep    = 5 * time.Minute
	// sparkPoints bounds the points of the curve in the row of a node, and allSparkPoints those of all rows.
	sparkPoints, allSparkPoints = 60, 3000
)

// loadHistory is the load of the last hour, as the orchestrators' leader has it. Its points lie before the time 0.
type loadHistory struct {
	samples []*adminv1.LoadSample
	span    time.Duration
}

func askLoad(ctx context.Context, control adminv1.ControlServiceClient) (loadHistory, error) {
	h := loadHistory{span: spanStep}
	resp, err := control.GetCapacity(ctx, &adminv1.GetCapacityRequest{LoadHistory: true})
	if h.samples = resp.GetLoadHistory().GetSamples(); len(h.samples) > 0 {
		h.span = min(time.Hour, (time.Duration(h.samples[0].GetAgeMs())*time.Millisecond).Truncate(spanStep)+spanStep)
	}
	return h, err
}

func (h loadHistory) spanText() string {
	if h.span == time.Hour {
		return "hour"
	}
	return fmt.Sprintf("%.0f min", h.span.Minutes())
}

// curve has a point for each sample of the span that has a value.
func (h loadHistory) curve(valueOf func(*adminv1.LoadSample) (float64, bool)) (points []point) {
	for _, s := range h.samples {
		if value, ok := valueOf(s); ok && int64(s.GetAgeMs()) <= h.span.Milliseconds() {
			points = append(points, point{-int64(s.GetAgeMs()), value})
		}
	}
	return points
}

func (h loadHistory) charts() []chart {
	draw := func(title string, valueOf func(*adminv1.LoadSample) (float64, bool)) chart {
		c := newChart(title, h.curve(valueOf), -h.span.Milliseconds(), 0, 3*sampleEvery)
		c.From, c.To = fmt.Sprintf("%.0f min ago", h.span.Minutes()), "now"
		return c
	}
	return []chart{
		draw("Requests a second", func(s *adminv1.LoadSample) (sum float64, _ bool) {
			for _, operations := range s.GetOperations() {
				sum += float64(operations)
			}
			return sum, true
		}),
		draw("Data nodes that are up", func(s *adminv1.LoadSample) (float64, bool) { return float64(len(s.GetNodes())), true }),
	}
}

// sparklines returns a small curve for each of some nodes, all at one scale. It is broken where the node was down.
func (h loadHistory) sparklines(nodes []uint64) (paths []string) {
	step := max(sampleEvery, h.span/sparkPoints, h.span*time.Duration(len(nodes))/allSparkPoints)
	curves, top := make([][]point, len(nodes)), 1.0
	for i, node := range nodes {
		curves[i] = peaks(h.curve(func(s *adminv1.LoadSample) (float64, bool) {
			at := slices.Index(s.GetNodes(), node)
			if at < 0 || at >= len(s.GetOperations()) {
				return 0, false
			}
			top = max(top, float64(s.GetOperations()[at]))
			return float64(s.GetOperations()[at]), true
		}), step)
	}
	for _, curve := range curves {
		paths = append(paths, linePath(curve, -h.span.Milliseconds(), 0, 2*step, top))
	}
	return paths
}

// peaks returns the highest point of each step of time.
func peaks(points []point, step time.Duration) (out []point) {
	for _, p := range points {
		if last := len(out) - 1; last < 0 || out[last].atMillis/step.Milliseconds() != p.atMillis/step.Milliseconds() {
			out = append(out, p)
		} else if p.value > out[last].value {
			out[last] = p
		}
	}
	return out
}
