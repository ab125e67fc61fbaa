package migration

import (
	"context"
	"math"
	"strconv"

	"github.com/kvasirdb/kvasir/internal/core/topology"
	"github.com/kvasirdb/kvasir/internal/tools/dump"
)

// The follower repeats GEOSEARCHSTORE with STOREDIST, and the last digit of a distance depends on the library that computes sines. So
// scores that may be distances can differ by that much. Timestamps and geohashes are greater, and have to be the same.
const (
	maxDistance   = 7e7 // half the equator, in feet
	distanceSlack = 1e-14
)

func areCloseScores(a, b string) bool {
	x, errX := strconv.ParseFloat(a, 64)
	y, errY := strconv.ParseFloat(b, 64)
	if errX != nil || errY != nil {
		return false
	}
	return x == y || (x < maxDistance && math.Abs(x-y) <= x*distanceSlack)
}

// differsInLastDigits reports whether a key has sorted sets with the same members, whose scores are close.
func (u unequal) differsInLastDigits(ctx context.Context) (bool, error) {
	if !u.contents || u.a.kind != "zset" || u.a.length != u.b.length || u.a.refused+u.b.refused != "" {
		return false, nil
	}
	for members, err := range u.a.pieces(ctx) {
		if _, refused := err.(dump.Refusal); refused {
			return false, nil
		} else if err != nil {
			return false, err
		}
		names := topology.Convert(members, func(m dump.Member) string { return m[0] })
		replies, err := u.b.in.run(ctx, []command{commandFor(u.b.in, u.b.key, "zmscore", names...)})
		if err != nil {
			return false, err
		}
		scores, _ := replies[0].([]any)
		if len(scores) != len(members) {
			return false, nil
		}
		for i, m := range members {
			if score, _ := scores[i].(string); !areCloseScores(m[1], score) {
				return false, nil
			}
		}
	}
	return true, nil
}
