package geohash

import "math"

// Polygon has the corners of an area. As in Valkey, its edges are straight on a map of longitudes and latitudes, so they do not cross the
// 180th meridian.
type Polygon []Point

// Center returns the point from which distances are measured: the mean of the corners in space, projected onto the earth.
func (g Polygon) Center() Point {
	var x, y, z float64
	for _, p := range g {
		longitude, latitude := p.Longitude*radian, p.Latitude*radian
		x += math.Cos(latitude) * math.Cos(longitude)
		y += math.Cos(latitude) * math.Sin(longitude)
		z += math.Sin(latitude)
	}
	return Point{math.Atan2(y, x) / radian, math.Atan2(z, math.Hypot(x, y)) / radian}
}

// Has reports whether a point is within the polygon: a ray from it to the east then crosses an odd number of edges.
func (g Polygon) Has(p Point) (inside bool) {
	for i, a := range g {
		b := g[(i+len(g)-1)%len(g)]
		if (a.Latitude > p.Latitude) == (b.Latitude > p.Latitude) {
			continue
		}
		crossing := (b.Longitude-a.Longitude)*(p.Latitude-a.Latitude)/(b.Latitude-a.Latitude) + a.Longitude
		if p.Longitude < crossing {
			inside = !inside
		}
	}
	return inside
}

// Cover is Area.Cover for the polygon.
func (g Polygon) Cover(yield func(from, to float64) bool) {
	least, greatest := g[0], g[0]
	for _, p := range g {
		least = Point{min(least.Longitude, p.Longitude), min(least.Latitude, p.Latitude)}
		greatest = Point{max(greatest.Longitude, p.Longitude), max(greatest.Latitude, p.Latitude)}
	}
	cover(Point{least.Longitude - margin, least.Latitude}, Point{greatest.Longitude + margin, greatest.Latitude}, yield)
}
