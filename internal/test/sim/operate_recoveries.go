package sim

import (
	"fmt"
	"math/rand/v2"
	"os"
	"path/filepath"
	"slices"
	"time"

	"github.com/kvasirdb/kvasir/internal/control/clusterstate"
	"github.com/kvasirdb/kvasir/internal/core/topology"
)

// recoverOrchestrators loses and recovers the orchestrators of any site.
func (r *run) recoverOrchestrators(rng *rand.Rand) {
	oneOf(rng, r.sites...).recoverOrchestrators(rng)
}

// recoverOrchestrators loses all orchestrators of a site, and follows docs/operate/recovery.md. That needs all nodes, so it first waits
// for the end of their faults. If kvctl refuses all the same, the old disks turn up again.
func (s *site) recoverOrchestrators(rng *rand.Rand) {
	if s.cfg.fleet != nil && s.recoveredAt.Load() != 0 { // the fleet has the names of two generations
		return
	}
	release := s.claimProcesses()
	if release == nil {
		return
	}
	defer release()
	if !s.r.inEmergency.CompareAndSwap(false, true) {
		return
	}
	defer s.r.inEmergency.Store(false)
	defer s.r.timeline.begin(Recoveries)()
	for _, name := range s.orchestratorNames() {
		s.crash(name, Kill)
	}
	pause(rng, 10)
	recovered := s.sealNodes()
	if recovered != nil && s == s.r.home() {
		s.r.loops.forget()
	}
	for _, name := range s.orchestratorNames() {
		if recovered != nil {
			s.Wipe(name)
		}
		s.Recover(name, recovered)
		s.start(name)
	}
	if recovered == nil {
		return
	}
	s.r.await(func() string {
		if _, ok := s.kvctl("config set replace_after %s", s.topology().Settings.ReplaceAfter); ok && s.topology().Epoch >= recovered.Topology.Epoch {
			return ""
		}
		return fmt.Sprintf("the orchestrators of %s do not lead generation %d", s.name, topology.Generation(recovered.Topology.Epoch))
	})
	for _, name := range s.orchestratorNames() {
		s.Recover(name, nil)
	}
	s.recoveredAt.Store(time.Now().UnixNano())
	s.r.did("recovery of the orchestrators")
}

// sealNodes runs kvctl recover, and returns the state for the new orchestrators. It returns nil if the dry run is refused.
func (s *site) sealNodes() *clusterstate.State {
	if _, ok := s.kvctl("recover --dry-run"); !ok {
		return nil
	}
	file := filepath.Join(s.t.TempDir(), "recovery.json")
	sealed := s.r.await(func() string {
		if output, code := s.run([]string{"recover", "--yes", "--file", file}); code != 0 { // the history must not have the file's name
			return fmt.Sprintf("%s cannot be recovered: %s", s.name, output)
		}
		return ""
	})
	if !sealed {
		return nil
	}
	encoded, err := os.ReadFile(file)
	if err != nil {
		s.t.Error(err)
		return nil
	}
	state, err := clusterstate.DecodeRecovery(encoded)
	if err != nil {
		s.t.Error(err)
	}
	return state
}

// claimProcesses keeps faults away from all processes of a site. It returns nil if some fault does not end soon.
func (s *site) claimProcesses() (release func()) {
	f := s.r.faults
	if s != s.r.home() {
		if !s.broken.CompareAndSwap(false, true) {
			return nil
		}
		return func() { s.broken.Store(false) }
	}
	for range 60 {
		names := slices.Concat(s.r.nodeNames(), s.orchestratorNames(), numbered("report", s.cfg.Reporting), []string{accessRules})
		if f.claimAll(names...) {
			return func() { f.release(names...) }
		}
		time.Sleep(time.Second)
	}
	return nil
}

// crash and start tell the faults of home, which keep track of its processes.
func (s *site) crash(name string, how Crash) {
	if s == s.r.home() {
		s.r.faults.end(name, how)
	} else {
		s.Crash(name, how)
	}
}

func (s *site) start(name string) {
	if s == s.r.home() {
		s.r.faults.start(name)
	} else if err := s.TryStart(name); err != nil {
		s.r.history.violate("", "%s of %s does not start: %v", name, s.name, err)
	}
}
