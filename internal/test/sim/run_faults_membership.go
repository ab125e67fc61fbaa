package sim

import (
	"errors"
	"fmt"
	"math/rand/v2"
	"slices"
	"time"

	"google.golang.org/grpc/codes"

	"github.com/kvasirdb/kvasir/internal/test/invariant"
	"github.com/kvasirdb/kvasir/internal/transport/kverror"
	adminv1 "github.com/kvasirdb/kvasir/proto/kvasir/admin/v1"
)

// standIn is an orchestrator that runs only during replaceOrchestrator.
const standIn = "orch9"

// membershipPatience is how long a change of the orchestrators may take. Other faults may separate them for most of that time.
const membershipPatience = 5 * time.Minute

// membership changes the orchestrators of a run as an operator would.
type membership struct {
	*faults
	rng *rand.Rand
	// statuses and controls reach the orchestrators of the run and standIn.
	statuses map[string]adminv1.StatusServiceClient
	controls map[string]adminv1.ControlServiceClient
}

// replaceOrchestrator replaces an orchestrator by standIn, and standIn by that orchestrator with an empty directory, so that the other
// faults find the same names afterwards. Orchestrators crash and lose their directories in between. Acknowledged changes must not be
// undone, and no change may cost the majority (MajorityDecides).
func (f *faults) replaceOrchestrator(rng *rand.Rand) {
	names := f.r.orchestrators()
	if !f.claimAll(names...) {
		return
	}
	defer f.release(names...)
	m := membership{f, rng, map[string]adminv1.StatusServiceClient{}, map[string]adminv1.ControlServiceClient{}}
	for _, name := range append(slices.Clone(names), standIn) {
		cc := f.r.w.Conn(name)
		defer cc.Close()
		m.statuses[name], m.controls[name] = adminv1.NewStatusServiceClient(cc), adminv1.NewControlServiceClient(cc)
	}
	rng.Shuffle(len(names), func(i, j int) { names[i], names[j] = names[j], names[i] })
	old, others := names[0], names[1:]
	f.note("replaced orchestrator", "%s", old)
	if len(others) > 0 && rng.IntN(2) == 0 {
		m.removeWithoutMajority(old, others[0])
	}
	epoch := f.acknowledged(rng)
	if !m.replace(old, standIn, others) {
		return
	}
	epoch = max(epoch, f.acknowledged(rng))
	if m.replace(standIn, old, others) {
		f.keeps(epoch)
	}
}

// status returns that of an orchestrator, or nil.
func (m membership) status(name string) *adminv1.OrchestratorStatus {
	resp, _ := within(time.Second, m.statuses[name].GetOrchestratorStatus, &adminv1.GetOrchestratorStatusRequest{})
	return resp.GetStatus()
}

// leader returns a client of an orchestrator that leads, and its description of the cluster, or nils.
func (m membership) leader() (adminv1.ControlServiceClient, *adminv1.GetClusterStatusResponse) {
	for _, name := range append(m.r.orchestrators(), standIn) {
		if m.status(name).GetRaftState() != "leader" {
			continue
		}
		if s, err := within(3*time.Second, m.controls[name].GetClusterStatus, &adminv1.GetClusterStatusRequest{}); err == nil {
			return m.controls[name], s
		}
	}
	return nil, nil
}

// insist repeats a step at the leader until it succeeds, and reports whether it has.
func (m membership) insist(what string, step func(adminv1.ControlServiceClient, *adminv1.GetClusterStatusResponse) error) bool {
	err := errors.New("there is no leader")
	for began := time.Now(); time.Since(began) < membershipPatience && !isClosed(m.r.history.violated); time.Sleep(300 * time.Millisecond) {
		if leader, s := m.leader(); leader != nil {
			if err = step(leader, s); err == nil {
				return true
			}
		}
	}
	m.r.history.violate(invariant.MajorityDecides, "the orchestrators cannot %s within %s: %v", what, membershipPatience, err)
	return false
}

// isVoter reports whether the leader describes an orchestrator as one that votes.
func isVoter(s *adminv1.GetClusterStatusResponse, name string) bool {
	return slices.ContainsFunc(s.GetOrchestrators(), func(o *adminv1.ObservedOrchestrator) bool { return o.GetName() == name && !o.GetJoining() })
}

// replace adds an orchestrator with an empty directory, removes another one and stops it. It reports whether that has succeeded.
func (m membership) replace(old, newcomer string, others []string) bool {
	m.r.w.Wipe(newcomer)
	m.r.w.process(newcomer).joins = true
	m.start(newcomer)
	down := len(others) > 0 && m.rng.IntN(3) == 0
	if down {
		m.end(old, Kill)
	}
	if !m.add(newcomer, old) {
		return false
	}
	if len(others) > 0 && !down && m.rng.IntN(2) == 0 {
		emptied := oneOf(m.rng, others...)
		m.note("emptied orchestrator", "%s, one of four", emptied)
		m.end(emptied, Kill)
		m.r.w.Wipe(emptied)
		m.start(emptied)
	}
	removed := m.insist("remove "+old, func(leader adminv1.ControlServiceClient, s *adminv1.GetClusterStatusResponse) error {
		_, err := within(5*time.Second, leader.RemoveOrchestrator, &adminv1.RemoveOrchestratorRequest{ClusterId: s.GetTopology().GetClusterId(), Name: old})
		if err != nil && kverror.AsError(err).Code != codes.NotFound {
			return err
		}
		// The leader may know of a removal that is not committed yet. A later change is committed after it.
		_, err = within(3*time.Second, leader.UpdateNamespace, &adminv1.UpdateNamespaceRequest{Name: "default", Settings: &adminv1.NamespaceSettings{RepairChance: new(m.rng.Float64())}})
		return err
	})
	pause(m.rng, 3) // a removed orchestrator that still runs must not disturb the others
	m.end(old, Kill)
	// An emptied orchestrator counts as a failed one until it is back.
	return removed && m.insist("admit all of them", func(_ adminv1.ControlServiceClient, s *adminv1.GetClusterStatusResponse) error {
		for _, o := range s.GetOrchestrators() {
			if o.GetStatus().GetLeader() == "" {
				return fmt.Errorf("%s has no leader", o.GetName())
			}
		}
		return nil
	})
}

// add adds an orchestrator, and waits until it votes. Sometimes the newcomer crashes at once, and must not be promoted meanwhile.
func (m membership) add(newcomer, replaces string) bool {
	crashes := m.rng.IntN(2) == 0
	return m.insist("add "+newcomer, func(leader adminv1.ControlServiceClient, s *adminv1.GetClusterStatusResponse) error {
		if isVoter(s, newcomer) {
			return nil
		}
		request := &adminv1.AddOrchestratorRequest{ClusterId: s.GetTopology().GetClusterId(), Address: m.r.w.Host(newcomer) + ":7390", Replaces: replaces}
		if _, err := within(5*time.Second, leader.AddOrchestrator, request); err != nil {
			return err
		}
		if crashes {
			crashes = false
			m.end(newcomer, Crash(m.rng.IntN(2)))
			time.Sleep(2 * time.Second)
			_, s = m.leader()
			m.start(newcomer)
			if isVoter(s, newcomer) && m.status(newcomer).GetRaftState() == "absent" {
				m.r.history.violate(invariant.MajorityDecides, "%s became a voter while it was down, and has not caught up", newcomer)
			}
		}
		return fmt.Errorf("%s is not a voter yet", newcomer)
	})
}

// removeWithoutMajority asks for the removal of one of three orchestrators while another one is down. That must be refused.
func (m membership) removeWithoutMajority(name, down string) {
	m.end(down, Kill)
	time.Sleep(3 * time.Second) // for an election
	for range 2 {               // a leader that is to be removed would hand over first
		if leader, s := m.leader(); leader != nil {
			_, _ = within(5*time.Second, leader.RemoveOrchestrator, &adminv1.RemoveOrchestratorRequest{ClusterId: s.GetTopology().GetClusterId(), Name: name})
		}
		time.Sleep(time.Second)
	}
	m.start(down)
	m.insist("elect a leader", func(_ adminv1.ControlServiceClient, s *adminv1.GetClusterStatusResponse) error {
		if !isVoter(s, name) {
			m.r.history.violate(invariant.MajorityDecides, "%s was removed while %s was down, which left no majority", name, down)
		}
		return nil
	})
}
