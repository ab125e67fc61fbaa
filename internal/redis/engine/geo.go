package engine

import (
	"cmp"
	"fmt"
	"math"
	"slices"
	"strconv"
	"strings"

	"github.com/kvasirdb/kvasir/internal/core/topology"
	"github.com/kvasirdb/kvasir/internal/redis/collection"
	"github.com/kvasirdb/kvasir/internal/redis/geohash"
)

// This file has the commands for sorted sets whose scores are positions.

func point(w *words) geohash.Point {
	p := geohash.Point{Longitude: double(w.next(), ErrNotAFloat), Latitude: double(w.next(), ErrNotAFloat)}
	if !p.Valid() {
		refuse("ERR invalid longitude,latitude pair %s", strings.ToLower(strings.ReplaceAll(fmt.Sprintf("%f,%f", p.Longitude, p.Latitude), "+", "")))
	}
	return p
}

// unit returns the meters of a unit of length.
func unit(name []byte) float64 {
	meters := map[string]float64{"m": 1, "km": 1000, "ft": 0.3048, "mi": 1609.34}[strings.ToLower(string(name))]
	require(meters > 0, "ERR unsupported unit provided. please use M, KM, FT, MI")
	return meters
}

func geoadd(c *call) any {
	var a addition
	w := words(c.args[2:])
	for w.flag("nx", &a.nx) || w.flag("xx", &a.xx) || w.flag("ch", &a.ch) {
	}
	require(len(w) > 0 && len(w)%3 == 0 && !(a.nx && a.xx), ErrSyntax)
	for len(w) > 0 {
		a.members = append(a.members, collection.Member{Score: point(&w).Score(), Name: w.next()})
	}
	return c.addScores(a)
}

func coordinates(score float64) any {
	p := geohash.At(score)
	return []any{p.Longitude, p.Latitude}
}

// geopos also serves GEOHASH.
func geopos(c *call) any {
	z := c.sortedSet(c.args[1])
	return each(c.args[2:], func(name []byte) any {
		switch m, found := z.Get(name); {
		case c.Name == "geohash":
			return orNull(geohash.At(m.Score).Text(), found)
		case found:
			return coordinates(m.Score)
		}
		return NullArray{}
	})
}

func distance(length float64) string { return strconv.FormatFloat(length, 'f', 4, 64) }

func geodist(c *call) any {
	meters := 1.0
	if require(len(c.args) <= 5, ErrSyntax); len(c.args) == 5 {
		meters = unit(c.args[4])
	}
	z := c.sortedSet(c.args[1])
	a, hasA := z.Get(c.args[2])
	b, hasB := z.Get(c.args[3])
	return orNull(distance(geohash.At(a.Score).Meters(geohash.At(b.Score))/meters), hasA && hasB)
}

// geoSearch is what GEOSEARCH, GEORADIUS and their kin are asked for.
type geoSearch struct {
	in   collection.SortedSet
	area geohash.Area
	// polygon, unless it is nil, replaces the shape of the area.
	polygon geohash.Polygon
	// meters is the unit of the area.
	meters float64
	// from and by are the options that have given the center and the size.
	from, by string
	// order is 1 for the nearest first, -1 for the farthest, and 0 for any.
	order, count                            int
	any, withDistance, withHash, withPoints bool
	// target, unless it is nil, is the key for the result.
	target          []byte
	storesDistances bool
}

func (s *geoSearch) center(w *words, from string) {
	require(cmp.Or(s.from, from) == from, ErrSyntax)
	if s.from = from; from == "fromlonlat" {
		s.area.Center = point(w)
		return
	}
	m, found := s.in.Get(w.next())
	require(found || s.in.Len() == 0, "ERR could not decode requested zset member")
	s.area.Center = geohash.At(m.Score)
}

func (s *geoSearch) size(w *words, by string) {
	require(cmp.Or(s.by, by) == by, ErrSyntax)
	a := &s.area
	if s.by, a.Round = by, by == "byradius"; a.Round {
		a.Width = 2 * double(w.next(), "ERR need numeric radius")
		a.Height = a.Width
		require(a.Width >= 0, "ERR radius cannot be negative")
	} else {
		a.Width, a.Height = double(w.next(), "ERR need numeric width"), double(w.next(), "ERR need numeric height")
		require(a.Width >= 0 && a.Height >= 0, "ERR height or width cannot be negative")
	}
	s.meters = unit(w.next())
	a.Width, a.Height = a.Width*s.meters, a.Height*s.meters
}

// corners reads the option BYPOLYGON, which gives both the center and the size.
func (s *geoSearch) corners(w *words) {
	const option = "bypolygon"
	require(cmp.Or(s.from, option) == option && cmp.Or(s.by, option) == option, ErrSyntax)
	s.from, s.by, s.meters = option, option, 1
	n := integerIn(w.next(), math.MinInt32, math.MaxInt32, "ERR invalid number of vertices")
	require(n >= 3 && n <= len(*w)/2, "ERR GEOSEARCH BYPOLYGON must have at least 3 vertices")
	s.polygon = make(geohash.Polygon, n)
	for i := range s.polygon {
		s.polygon[i] = point(w)
	}
	s.area.Center = s.polygon.Center()
}

func (c *call) geoSearch() *geoSearch {
	w, stores := c.sources()
	s, general := &geoSearch{in: c.sortedSet(w.next())}, strings.HasPrefix(c.Name, "geosearch")
	switch {
	case stores:
		s.target = present(c.args[1])
	case general:
	case !strings.Contains(c.Name, "member"):
		s.center(&w, "fromlonlat")
		s.size(&w, "byradius")
	case s.in.Len() == 0: // Redis checks nothing then
		w = w[3:]
	default:
		s.center(&w, "frommember")
		s.size(&w, "byradius")
	}
	for len(w) > 0 {
		switch option := strings.ToLower(string(w[0])); {
		case w.flag("withdist", &s.withDistance), w.flag("withhash", &s.withHash), w.flag("withcoord", &s.withPoints), w.flag("any", &s.any):
		case w.has("asc", 0):
			s.order = 1
		case w.has("desc", 0):
			s.order = -1
		case w.has("count", 1):
			s.count = integer(w.next())
			require(s.count > 0, "ERR COUNT must be > 0")
		case !general && c.Has(Writes) && (w.has("store", 1) || w.has("storedist", 1)):
			s.target, s.storesDistances = present(w.next()), option == "storedist"
		case stores && w.flag("storedist", &s.storesDistances):
		case general && (w.has("frommember", 1) || w.has("fromlonlat", 2)):
			s.center(&w, option)
		case general && w.has("bypolygon", 2):
			s.corners(&w)
		default:
			require(general && (w.has("byradius", 2) || w.has("bybox", 3)), ErrSyntax)
			s.size(&w, option)
		}
	}
	if s.target != nil && (s.withDistance || s.withHash || s.withPoints) {
		refuse("ERR %s is not compatible with WITHDIST, WITHHASH and WITHCOORD options", map[bool]string{true: "GEOSEARCHSTORE", false: "STORE option in GEORADIUS"}[stores])
	}
	require(!general || s.from != "", "ERR exactly one of FROMMEMBER or FROMLONLAT can be specified for "+string(c.args[0]))
	require(!general || s.by != "", "ERR exactly one of BYRADIUS and BYBOX can be specified for "+string(c.args[0]))
	require(!s.any || s.count > 0, "ERR the ANY argument requires COUNT argument")
	return s
}

// place is a member that a search has found, with its distance in the unit of the search.
type place struct {
	collection.Member
	distance float64
}

// cornersPerStep is how many edges of a polygon are about as much work as a member.
const cornersPerStep = 64

func (s *geoSearch) run(budget *collection.Budget) (found []place) {
	cover, has := s.area.Cover, s.area.Has
	if s.polygon != nil {
		cover, has = s.polygon.Cover, s.polygon.Has
	}
	for from, to := range cover {
		for m := range s.in.Between(from, to) {
			budget.Step(len(s.polygon) / cornersPerStep)
			if p := geohash.At(m.Score); has(p) {
				found = append(found, place{m, s.area.Center.Meters(p) / s.meters})
			}
			if s.any && len(found) >= s.count {
				break
			}
		}
		if s.any && len(found) >= s.count {
			break
		}
	}
	if s.order != 0 || s.count > 0 && !s.any {
		slices.SortStableFunc(found, func(a, b place) int { return cmp.Or(s.order, 1) * cmp.Compare(a.distance, b.distance) })
	}
	return found[:min(cmp.Or(s.count, len(found)), len(found))]
}

func geosearch(c *call) any {
	s := c.geoSearch()
	found := s.run(&c.budget)
	if s.target != nil {
		event := map[bool]string{true: c.Name, false: "georadiusstore"}[c.Name == "geosearchstore"]
		return c.storeUnder(s.target, collection.TypeSortedSet, event, topology.Convert(found, func(p place) collection.Member {
			if s.storesDistances {
				p.Score = p.distance
			}
			return p.Member
		}))
	}
	return each(found, func(p place) any {
		reply := []any{p.Name}
		if s.withDistance {
			reply = append(reply, distance(p.distance))
		}
		if s.withHash {
			reply = append(reply, int64(p.Score))
		}
		if s.withPoints {
			reply = append(reply, coordinates(p.Score))
		}
		if len(reply) == 1 {
			return p.Name
		}
		return reply
	})
}
