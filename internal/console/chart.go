package console

import (
	"fmt"
	"math"
	"strings"
	"time"

	"github.com/kvasirdb/kvasir/internal/present/display"
)

// point is a value at a time, in milliseconds.
type point struct {
	atMillis int64
	value    float64
}

// chart is a curve in a box of 1000 by 100, which the browser stretches. Its labels are text beside the box, so they keep their size.
type chart struct {
	// Path is the line, and Last its end.
	Title, Path, Last string
	// Top is the value at the upper edge; the lower one is 0. From and To name the ends of the time.
	Top, From, To string
}

// newChart draws the points from one time to another, in milliseconds. The line is broken where they are further apart than gap.
func newChart(title string, points []point, from, to int64, gap time.Duration) chart {
	most := 0.0
	for _, p := range points {
		most = max(most, p.value)
	}
	top := roundTop(most)
	last := linePath(points[max(len(points)-1, 0):], from, to, gap, top)
	return chart{Title: title, Path: linePath(points, from, to, gap, top), Last: last, Top: display.CountText(int64(top))}
}

func linePath(points []point, from, to int64, gap time.Duration, top float64) string {
	var path strings.Builder
	for i, p := range points {
		x, y := 1000*(p.atMillis-from)/max(to-from, 1), 100-100*p.value/top
		if i == 0 || p.atMillis-points[i-1].atMillis > gap.Milliseconds() {
			fmt.Fprintf(&path, "M%d %.1fh0", x, y) // a single point is a dot
		} else {
			fmt.Fprintf(&path, "L%d %.1f", x, y)
		}
	}
	return path.String()
}

// roundTop returns a round number above a value, at least 4.
func roundTop(value float64) float64 {
	unit := math.Pow(10, math.Floor(math.Log10(max(value, 1))))
	return max(4, (math.Floor(value/unit)+1)*unit)
}
