package geohash

import (
	"math"
	"testing"
)

// GEOPOS takes any sorted set. The points are the replies of Redis 8.6 and Valkey 9.1.
func TestScoresThatAreNoGeohash(t *testing.T) {
	const west, south = -179.99999731779099, -85.05112751263943
	for score, want := range map[float64]Point{
		math.Inf(1): {west, south}, 1e30: {west, south},
		math.Inf(-1): {180, south}, -1e30: {180, south},
		-1: {180, MaxLatitude}, -5.5: {180, MaxLatitude}, 1e19: {180, MaxLatitude},
	} {
		if got := At(score); got != want {
			t.Errorf("the score %g is at %v, want %v", score, got, want)
		}
	}
}
