package regions

import (
	"strings"
	"testing"
	"time"

	"github.com/kvasirdb/kvasir/internal/cli/recovery"
	"github.com/kvasirdb/kvasir/internal/test/sim"
	"github.com/kvasirdb/kvasir/internal/transport/rpc"
)

// recoverOrchestrator replaces the only orchestrator by one that knows only what the nodes know.
func (c *cluster) recoverOrchestrator() {
	c.t.Helper()
	c.Crash("orch1", sim.Kill)
	c.Wipe("orch1")
	time.Sleep(5 * time.Second)
	view, err := recovery.Inspect(c.t.Context(), recovery.Options{
		Transport: rpc.Transport{Dial: c.Net.Dialer("10.9.9.9")}, Endpoints: c.Endpoints(), Timeout: 2 * time.Second, Now: time.Now().UnixMilli(),
	})
	if err != nil {
		c.t.Fatal(err)
	}
	state, err := view.Recover(c.t.Context())
	if err != nil {
		c.t.Fatal(err)
	}
	c.Recover("orch1", state)
	c.Start("orch1")
	time.Sleep(15 * time.Second)
}

// The primary is lost long after the first copy, and no copier runs that could tell the standby's orchestrators the point in time.
func TestAPromotionStatesItsPointInTime(t *testing.T) {
	for name, forget := range map[string]func(*cluster){
		"after a recovery": (*cluster).recoverOrchestrator,
		"after a restart": func(c *cluster) {
			c.Crash("orch1", sim.Kill)
			c.Start("orch1")
			time.Sleep(15 * time.Second)
		},
	} {
		t.Run(name, func(t *testing.T) {
			pair(t, func(t *testing.T, eu, us *cluster) {
				eu.do("namespace create shop --redis")
				eu.do("standby add us -n shop")
				time.Sleep(3 * time.Minute)
				eu.do("put early 1 -n shop")
				written := time.Now()
				time.Sleep(10 * time.Second)
				acrossSites(eu, us, eu.Net.Cut)
				cutAt := time.Now()
				forget(us)
				stated := func(text, before string) {
					t.Helper()
					const layout = "2006-01-02 15:04:05.000"
					_, rest, _ := strings.Cut(text, before)
					at, err := time.ParseInLocation(layout, rest[:min(len(rest), len(layout))], time.Local)
					if err != nil || at.Before(written) || at.After(cutAt) {
						t.Errorf("want a time between %s and %s: %s", written, cutAt, text)
					}
				}
				stated(us.kvctl("standby promote -n shop").Stderr, "has written after ")
				us.refuses("put k 1 -n shop", "standby")
				stated(us.do("standby promote -n shop --yes"), "up to ")
				us.do("get early -n shop", "1")
			})
		})
	}
}

func TestAnEmptyStandbyIsNotPromotedAfterARecovery(t *testing.T) {
	pair(t, func(t *testing.T, eu, us *cluster) {
		eu.do("namespace create shop --redis")
		eu.do("put order 1 -n shop")
		acrossSites(eu, us, eu.Net.Cut)
		eu.do("standby add us -n shop --wait=false")
		us.recoverOrchestrator()
		us.refuses("standby promote -n shop --yes", "cannot be promoted")
		eu.do("standby add us -n shop --wait=false")
		us.refuses("standby promote -n shop --yes", "cannot be promoted")

		acrossSites(eu, us, eu.Net.Heal)
		us.eventually("get order -n shop", "1")
		us.do("standby promote -n shop --yes", "it has the writes of eu up to")
	})
}

// The redo log of the first pair says nothing of what the namespace has in the second one.
func TestTheRedoLogOfAnEarlierPairIsNoPointInTime(t *testing.T) {
	pair(t, func(t *testing.T, eu, us *cluster) {
		eu.do("namespace create shop --redis")
		eu.do("standby add us -n shop")
		time.Sleep(10 * time.Second)
		eu.do("standby rm -n shop")
		acrossSites(eu, us, eu.Net.Cut)
		eu.do("standby add us -n shop --wait=false")
		us.refuses("standby promote -n shop --yes", "cannot be promoted")
	})
}
