package sim

import (
	"context"
	"math/rand/v2"
	"sync"
	"time"

	"github.com/kvasirdb/kvasir/internal/core/topology"
)

// startOperators starts the operator of each feature of a run. None begins an operation after a time. The function that it returns waits
// until their operations have ended.
func (r *run) startOperators(until time.Time) (wait func()) {
	var operators sync.WaitGroup
	for _, e := range entries() {
		if e.operate == nil || !r.cfg.Has(e.feature) {
			continue
		}
		rng := r.w.stream("operator of " + string(e.feature))
		operators.Go(func() {
			for {
				time.Sleep(min(time.Duration(rng.Float64()*2*float64(e.every)), time.Until(until)))
				if !time.Now().Before(until) || isClosed(r.history.violated) {
					return
				}
				e.operate(r, rng)
			}
		})
	}
	return operators.Wait
}

// did counts an operation that has had its effect.
func (r *run) did(what string) { r.count(r.report.Tenants, what) }

// limitTenant gives a shop a limit that it soon meets, and lifts that again.
func (r *run) limitTenant(rng *rand.Rand) {
	t := r.tenants.pick(rng, shop, mail)
	at := t.primary.Load()
	if _, ok := at.kvctl("namespace set %s %s", t.name, oneOf(rng, "--max-bytes 200000", "--max-bytes 260000", "--max-rate-per-node 3")); ok {
		end := r.timeline.begin(Limits)
		r.did("limit")
		pause(rng, 30)
		end()
	}
	t.liftLimits(at)
}

// liftLimits lifts the limits of a tenant at a site. A standby refuses that for the size, in which it follows its primary.
func (t *tenant) liftLimits(at *site) {
	t.r.await(func() string {
		flags := "--max-rate-per-node 0"
		if at.topology().Namespace(t.name).Standby.Role != topology.Following {
			flags += " --max-bytes 0"
		}
		return at.problemOf("namespace set %s %s", t.name, flags)
	})
}

// freeze is a time in which a site must refuse the writes of a tenant.
type freeze struct{ site *site }

// freezeTenant makes a tenant read-only for a while.
func (r *run) freezeTenant(rng *rand.Rand) {
	t := r.tenants.pick(rng, shop, cache, scratch, mail)
	at := t.primary.Load()
	if _, ok := at.kvctl("namespace set %s --read-only", t.name); ok {
		t.frozen.Store(&freeze{at})
		r.did("read-only")
		pause(rng, 20)
		t.frozen.Store(nil)
	}
	at.insist("namespace set %s --read-only=false", t.name)
}

// changeTenantN begins to change the number of replicas of a tenant at home.
func (r *run) changeTenantN(rng *rand.Rand) {
	ctx, cancel := context.WithTimeout(context.Background(), ringQuestion)
	defer cancel()
	t := r.home().topology()
	most := 5
	if r.fleet != nil {
		most = loopsMin
	}
	r.faults.changeN(ctx, r.control(), t, t.Namespace(r.tenants.pick(rng, shop, cache, scratch, mail).name), 3+rng.IntN(most-2))
}
