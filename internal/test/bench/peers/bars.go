package main

import (
	"bytes"
	"errors"
	"fmt"
	"image/png"
	"os"

	"gonum.org/v1/plot"
	"gonum.org/v1/plot/plotter"
	"gonum.org/v1/plot/plotutil"
	"gonum.org/v1/plot/vg"
	"gonum.org/v1/plot/vg/draw"
	"gonum.org/v1/plot/vg/vgimg"
)

// comparison has the operations per second of both systems in one load.
type comparison struct {
	name          string
	kvasir, other float64
}

// drawComparisons writes a picture with a pair of bars for each comparison, if there is any.
func drawComparisons(path, title, other string, all []comparison) error {
	return drawBars(path, title, "operations per second", [2]string{"Kvasir", other}, all, number)
}

func drawBars(path, title, unit string, series [2]string, all []comparison, text func(float64) string) error {
	if len(all) == 0 {
		return nil
	}
	const width = 16
	p, names := plot.New(), make([]string, len(all))
	p.Title.Text, p.X.Label.Text = title, unit
	for i, system := range series {
		var values plotter.Values
		var texts plotter.XYLabels
		for y, c := range all {
			rate := [...]float64{c.kvasir, c.other}[i]
			names[y], values = c.name, append(values, rate)
			texts.XYs, texts.Labels = append(texts.XYs, plotter.XY{X: rate, Y: float64(y)}), append(texts.Labels, system+" "+text(rate))
		}
		bars, err1 := plotter.NewBarChart(values, width)
		labels, err2 := plotter.NewLabels(texts)
		if err := errors.Join(err1, err2); err != nil {
			return fmt.Errorf("cannot draw %s: %w", path, err)
		}
		bars.Horizontal, bars.Offset, bars.Color, bars.LineStyle.Width = true, vg.Length(width/2-i*width), plotutil.DarkColors[2+i], 0
		labels.Offset = vg.Point{X: 4, Y: bars.Offset - 4}
		p.Add(bars, labels)
	}
	p.NominalY(names...)
	p.X.Max *= 1.25 // for the label of the longest bar
	return savePicture(p, 24*vg.Centimeter, max(9, 1.5*vg.Length(len(all))+3)*vg.Centimeter, path)
}

// savePicture writes a plot as a PNG file. Plot.Save would leave no margin, so that texts touch the edges.
func savePicture(p *plot.Plot, width, height vg.Length, path string) error {
	const margin = 3 * vg.Millimeter
	p.Title.Padding = margin
	canvas := vgimg.New(width, height)
	p.Draw(draw.Crop(draw.New(canvas), margin, -margin, margin, -margin))
	var file bytes.Buffer
	if err := png.Encode(&file, canvas.Image()); err != nil {
		return err
	}
	return os.WriteFile(path, file.Bytes(), 0o644)
}
