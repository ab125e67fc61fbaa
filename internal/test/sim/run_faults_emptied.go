package sim

import (
	"fmt"
	"math/rand/v2"
	"slices"
	"time"

	"github.com/kvasirdb/kvasir/internal/core/topology"
	"github.com/kvasirdb/kvasir/internal/test/invariant"
	adminv1 "github.com/kvasirdb/kvasir/proto/kvasir/admin/v1"
)

// emptiedOrchestrator restarts an orchestrator with an empty directory. Mostly one that lacks changes returns at the same
// time, and the only one that has them all returns later. Acknowledged changes must not be undone (MajorityDecides).
func (f *faults) emptiedOrchestrator(rng *rand.Rand) {
	names := f.r.orchestrators()
	if len(names) < 3 || !f.claimAll(names...) {
		return
	}
	defer f.release(names...)
	rng.Shuffle(len(names), func(i, j int) { names[i], names[j] = names[j], names[i] })
	emptied, behind, away := names[0], names[1], names[2]
	worst := rng.IntN(4) > 0
	if worst {
		f.end(behind, Kill)
	}
	epoch := f.acknowledged(rng)
	f.note("emptied orchestrator", "%s; %s has epoch %d", emptied, away, epoch)
	f.end(emptied, Kill)
	f.r.w.Wipe(emptied)
	if worst {
		f.end(away, Crash(rng.IntN(2)))
		f.start(behind)
	}
	f.start(emptied)
	if worst {
		pause(rng, 15)
		f.start(away)
	}
	f.keeps(epoch)
}

// acknowledged changes a setting that affects no answer, and returns the epoch of the change, or 0 if it was not
// acknowledged.
func (f *faults) acknowledged(rng *rand.Rand) uint64 {
	chance := rng.Float64()
	for range 10 {
		resp, err := within(3*time.Second, f.r.controls[fmt.Sprint("node", 1+rng.IntN(f.r.report.Nodes))].UpdateNamespace, &adminv1.UpdateNamespaceRequest{
			Name: "default", Settings: &adminv1.NamespaceSettings{RepairChance: &chance},
		})
		if err == nil {
			return resp.GetEpoch()
		}
		time.Sleep(time.Second) // while a leader is elected
	}
	return 0
}

// keeps waits until all orchestrators run and follow a leader that has an epoch.
func (f *faults) keeps(epoch uint64) {
	for range 60 {
		time.Sleep(time.Second)
		var leaders []string
		for _, name := range f.r.orchestrators() {
			resp, err := within(time.Second, adminv1.NewStatusServiceClient(f.r.conns[name]).GetOrchestratorStatus, &adminv1.GetOrchestratorStatusRequest{})
			if s := resp.GetStatus(); err == nil && s.GetLeader() != "" && s.GetEpoch() >= epoch {
				leaders = append(leaders, s.GetLeader())
			}
		}
		if len(leaders) == f.r.report.Orchestrators && len(slices.Compact(leaders)) == 1 {
			return
		}
	}
	f.r.history.violate(invariant.MajorityDecides, "a minute after all orchestrators were started, they do not agree on epoch %s, which was acknowledged", topology.EpochString(epoch))
}
