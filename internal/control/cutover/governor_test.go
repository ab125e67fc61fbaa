package cutover

import (
	"testing"
	"time"
)

// copierModel is a copier that applies so many writes in a second, behind a feed that is 5 s late.
type copierModel struct {
	capacity, offered float64
	// written has the writes of each second. done is how many of these seconds are applied, with a fraction.
	written []float64
	done    float64
}

// second lets the clients write at most at a rate, and returns the sample afterwards.
func (m *copierModel) second(rate float64, stalled bool) copierSample {
	written := m.offered
	if rate > 0 {
		written = min(written, rate)
	}
	m.written = append(m.written, written)
	now := len(m.written)
	for budget := m.capacity; budget > 0 && m.done < float64(now-5) && !stalled; {
		second := int(m.done)
		share := min(float64(second+1)-m.done, budget/m.written[second])
		budget -= max(share*m.written[second], 1e-6)
		m.done += share
	}
	return copierSample{at: time.Unix(int64(now), 0), lag: time.Duration((float64(now) - m.done) * float64(time.Second)), written: written}
}

func TestTheGovernorLetsACopierCatchUp(t *testing.T) {
	for _, overload := range []float64{1.05, 1.5, 3, 10, 20} {
		var g governor
		m := &copierModel{capacity: 1000, offered: 1000 * overload}
		longest, caughtUp, leastRate := time.Duration(0), 0, m.offered
		for range 3600 {
			s := m.second(g.rate, false)
			g.observe(s)
			longest = max(longest, s.lag)
			if g.rate > 0 {
				leastRate = min(leastRate, g.rate)
			}
			if g.rate > 0 && s.lag <= toleratedLag {
				caughtUp++
			}
		}
		// A feed keeps its changes for ten minutes.
		if longest > 5*time.Minute || caughtUp < 1200 || leastRate < m.capacity/3 {
			t.Errorf("at %g times the capacity: the lag was up to %s, and low for %d s of an hour; the rate fell to %.0f", overload, longest, caughtUp, leastRate)
		}
	}
}

func TestTheGovernorSparesALoadThatTheCopierFollows(t *testing.T) {
	var g governor
	m := &copierModel{capacity: 1000, offered: 600}
	for second := range 600 {
		g.observe(m.second(g.rate, second%200 < 40 && second > 100)) // the feed pauses, and the copier knows no reason
		if g.rate != 0 {
			t.Fatalf("after %d s, writes are limited to %.0f", second, g.rate)
		}
	}
}

func TestTheGovernorEndsALimitThatIsNotUsed(t *testing.T) {
	var g governor
	m := &copierModel{capacity: 1000, offered: 3000}
	for g.rate == 0 {
		g.observe(m.second(g.rate, false))
	}
	m.offered = 50
	for range 120 {
		g.observe(m.second(g.rate, false))
	}
	if g.rate != 0 {
		t.Errorf("writes are still limited to %.0f", g.rate)
	}
}

func TestAHoldGrowsUntilTheLongestCommandFits(t *testing.T) {
	for overruns, want := range map[int]time.Duration{0: usualHold, 2: usualHold, 3: 2 * usualHold, 6: 4 * usualHold, 1000: usualHold + 2*time.Minute} {
		if got := holdAfter(overruns, time.Minute); got != want {
			t.Errorf("after %d overruns, a hold has %s, want %s", overruns, got, want)
		}
	}
}

func TestFailedSwitchesDoNotStarveWriters(t *testing.T) {
	var g governor
	m := &copierModel{capacity: 1000, offered: 600}
	for range 100 {
		s := m.second(g.rate, false)
		g.observe(s)
		g.halve(s.at)
	}
	if g.rate < leastRate || g.rate > 2*leastRate*relaxFactor { // the rate may just have been relaxed
		t.Errorf("writes are limited to %.0f", g.rate)
	}
}
