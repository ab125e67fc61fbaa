package hlc_test

import (
	"testing"

	"pgregory.net/rapid"

	"github.com/kvasirdb/kvasir/internal/core/hlc"
)

// Time begins where it is wanted, never decreases, passes at 95% of the clocks' speed, and ends at the clocks.
func TestSlew(t *testing.T) {
	const hour = 3_600_000
	s := hlc.SlewFrom(1_000*hour, hour)
	for _, tc := range []struct{ wall, ahead int64 }{
		{999 * hour, hour + hour/20}, {1_000 * hour, hour}, {1_010 * hour, hour / 2}, {1_020 * hour, 0}, {2_000 * hour, 0},
	} {
		if got := s.Ahead(tc.wall); got != tc.ahead {
			t.Errorf("at %d h the time is %d ms ahead, want %d", tc.wall/hour, got, tc.ahead)
		}
	}
	if got := (hlc.Slew{}).Time(7); got != 7 {
		t.Errorf("without a slew the time is %d, want 7", got)
	}
	for _, tc := range []struct{ wall, want int64 }{
		{1_000 * hour, 1_000 * hour}, {1_010 * hour, 1_010*hour + hour/2 - 5000}, {1_020*hour - 1000, 1_020*hour - 1000}, {2_000 * hour, 2_000 * hour},
	} {
		if got := s.Before(tc.wall); got != tc.want {
			t.Errorf("before what a client does at %d there is %d, want %d", tc.wall, got, tc.want)
		}
	}
	rapid.Check(t, func(t *rapid.T) {
		wall := rapid.Int64Range(0, 1<<41).Draw(t, "wall")
		s := hlc.SlewFrom(wall, rapid.Int64Range(0, 1<<36).Draw(t, "ahead"))
		at := wall + rapid.Int64Range(0, 1<<41).Draw(t, "later")
		if now, next := s.Time(at), s.Time(at+1); next < now || next > now+1 || now < at {
			t.Fatalf("time goes from %d to %d when the clocks show %d", now, next, at)
		}
		if now := s.Time(at); s.Time(s.Wall(now)) != now {
			t.Fatalf("the clocks show %d at %d, when the time is %d", s.Wall(now), now, s.Time(s.Wall(now)))
		}
	})
}
