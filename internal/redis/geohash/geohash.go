// Package geohash turns positions into the scores of sorted sets, as Redis does: a score is a cell on a Z-order curve, with 26 bits each for
// longitude and latitude. It also finds the ranges of scores that cover an area. The earth is taken for a sphere.
package geohash

import "math"

// The bounds of positions, in degrees: those of Web Mercator.
const (
	MaxLongitude = 180
	MaxLatitude  = 85.05112878
)

const (
	cellBits    = 26
	earthMeters = 6372797.560856
	radian      = math.Pi / 180
)

// Point is a position, in degrees.
type Point struct{ Longitude, Latitude float64 }

// Valid reports whether a point has a score.
func (p Point) Valid() bool {
	return math.Abs(p.Longitude) <= MaxLongitude && math.Abs(p.Latitude) <= MaxLatitude
}

// cell returns the number of the cell for a degree in [-bound, bound].
func cell(degrees, bound float64) uint64 {
	return uint64((degrees + bound) / (2 * bound) * (1 << cellBits))
}

// middle is the inverse of cell.
func middle(cell uint64, bound float64) float64 {
	edge := func(cell uint64) float64 { return -bound + float64(float64(cell)/(1<<cellBits)*(2*bound)) }
	return min((edge(cell)+edge(cell+1))/2, bound)
}

func interleave(column, row uint64) (z uint64) {
	for bit := range cellBits + 1 {
		z |= column>>bit&1<<(2*bit+1) | row>>bit&1<<(2*bit)
	}
	return z
}

// Score returns that of a valid point.
func (p Point) Score() float64 {
	return float64(interleave(cell(p.Longitude, MaxLongitude), cell(p.Latitude, MaxLatitude)))
}

// bitsOf converts any score of a sorted set as Redis does on amd64. Go leaves the result to the processor unless the score fits, so two
// nodes could give different replies.
func bitsOf(score float64) uint64 {
	switch {
	case score >= 1<<64:
		return 0
	case score <= math.MinInt64:
		return 1 << 63
	case score < 0:
		return uint64(int64(score))
	}
	return uint64(score)
}

// At returns the middle of the cell that a score stands for.
func At(score float64) Point {
	var column, row uint64
	for z, bit := bitsOf(score), 0; z > 0; z, bit = z>>2, bit+1 {
		column, row = column|z>>1&1<<bit, row|z&1<<bit
	}
	return Point{middle(column, MaxLongitude), middle(row, MaxLatitude)}
}

// Text returns the geohash that other software knows, whose latitudes reach the poles.
func (p Point) Text() string {
	z, text := interleave(cell(p.Longitude, MaxLongitude), cell(p.Latitude, 90)), []byte("00000000000")
	for i := range 2 * cellBits / 5 {
		text[i] = "0123456789bcdefghjkmnpqrstuvwxyz"[z>>(2*cellBits-5*(i+1))&31]
	}
	return string(text)
}

// Meters returns the distance to another point, by the haversine formula.
func (p Point) Meters(to Point) float64 {
	from, until := p.Latitude*radian, to.Latitude*radian
	across, along := math.Sin((to.Longitude*radian-p.Longitude*radian)/2), math.Sin((until-from)/2)
	if across == 0 {
		return earthMeters * math.Abs(until-from)
	}
	return 2 * earthMeters * math.Asin(math.Sqrt(min(along*along+math.Cos(from)*math.Cos(until)*across*across, 1)))
}

// Area is a box around a center, or the circle in a square box.
type Area struct {
	Center Point
	// Width and Height are in meters. A box has its width at each latitude.
	Width, Height float64
	Round         bool
}

// Has reports whether a point is within the area.
func (a Area) Has(p Point) bool {
	if a.Round {
		return a.Center.Meters(p) <= a.Width/2
	}
	corner := Point{a.Center.Longitude, p.Latitude}
	return a.Center.Meters(corner) <= a.Height/2 && corner.Meters(p) <= a.Width/2
}

// margin is more than a cell, in degrees.
const margin = 1e-5

// Cover yields up to 16 ranges [from, to) of scores that have all points of the area, and one for the points at the upper bounds.
func (a Area) Cover(yield func(from, to float64) bool) {
	high := min(a.Height/2/earthMeters/radian, 180) + margin
	south, north := max(a.Center.Latitude-high, -MaxLatitude), min(a.Center.Latitude+high, MaxLatitude)
	// By the haversine formula, points differ most in longitude where the parallels are shortest.
	sine := math.Sin(min(a.Width/4/earthMeters, math.Pi/2)) / math.Cos(max(-south, north)*radian)
	wide := 2*math.Asin(min(sine, 1))/radian + margin
	cover(Point{a.Center.Longitude - wide, south}, Point{a.Center.Longitude + wide, north}, yield)
}

// cover is Cover for the box between two corners, whose longitudes may be beyond the 180th meridian.
func cover(southwest, northeast Point, yield func(from, to float64) bool) {
	// Columns begin one turn further east, so that none is negative.
	west, east := cell(southwest.Longitude+720, MaxLongitude), cell(northeast.Longitude+720, MaxLongitude)
	bottom, top := cell(southwest.Latitude, MaxLatitude), min(cell(northeast.Latitude, MaxLatitude), 1<<cellBits-1)
	bottom = min(bottom, top)
	shift := 0
	for shift < cellBits && (east>>shift-west>>shift > 3 || top>>shift-bottom>>shift > 3) {
		shift++
	}
	columns := uint64(1) << (cellBits - shift)
	for column := west >> shift; column <= min(east>>shift, west>>shift+columns-1); column++ {
		for row := bottom >> shift; row <= top>>shift; row++ {
			if z := interleave(column%columns, row); !yield(float64(z<<(2*shift)), float64((z+1)<<(2*shift))) {
				return
			}
		}
	}
	yield(1<<(2*cellBits), 1<<(2*cellBits+2))
}
