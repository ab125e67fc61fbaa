package orchestrator

import (
	"fmt"
	"sync"
	"sync/atomic"

	"google.golang.org/protobuf/proto"

	"github.com/kvasirdb/kvasir/internal/control/clusterstate"
	"github.com/kvasirdb/kvasir/internal/core/topology"
	topologyv1 "github.com/kvasirdb/kvasir/proto/kvasir/topology/v1"
)

// machine is the state machine to which Raft applies commands. The states are immutable, so readers
// need no lock.
type machine struct {
	state  atomic.Pointer[clusterstate.State] // nil until the cluster is founded
	recent topology.Recent
	// seams say which cluster versions may be applied. fatal ends the process.
	seams Seams
	fatal func(error)
	changes
}

// changes tells any number of goroutines that something has changed. The zero value is ready for use.
type changes struct {
	mu struct {
		sync.Mutex
		next chan struct{} // nil while no goroutine waits
	}
}

// changed returns a channel that is closed at the next change.
func (c *changes) changed() <-chan struct{} {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.mu.next == nil {
		c.mu.next = make(chan struct{})
	}
	return c.mu.next
}

// announce wakes the goroutines that wait for a change.
func (c *changes) announce() {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.mu.next != nil {
		close(c.mu.next)
		c.mu.next = nil
	}
}

// applied is the result of Apply, which the proposer gets.
type applied struct {
	state  *clusterstate.State
	result clusterstate.Result
	err    error
}

// Apply implements raftgroup.StateMachine.
func (m *machine) Apply(_ uint64, command []byte) any {
	var cmd topologyv1.Command
	if err := proto.Unmarshal(command, &cmd); err != nil {
		return applied{err: fmt.Errorf("a command in the log cannot be decoded: %w", err)}
	}
	next, result, err := m.state.Load().Apply(&cmd)
	if err != nil {
		return applied{next, result, err}
	}
	if err := next.Topology.Version.CheckSupported(m.seams.version()); err != nil {
		m.fatal(err)
		return applied{err: err}
	}
	m.set(next)
	return applied{next, result, nil}
}

// checkCommand is raftgroup.Config.CheckCommand. Apply reports commands that cannot be decoded.
func (m *machine) checkCommand(command []byte) error {
	var cmd topologyv1.Command
	if proto.Unmarshal(command, &cmd) != nil {
		return nil
	}
	return topology.Version(cmd.GetLevel()).CheckSupported(m.seams.version())
}

// Snapshot implements raftgroup.StateMachine.
func (m *machine) Snapshot() ([]byte, error) {
	s := m.state.Load()
	if s == nil {
		return nil, nil
	}
	return proto.Marshal(s.Proto())
}

// Restore implements raftgroup.StateMachine.
func (m *machine) Restore(snapshot []byte) error {
	if len(snapshot) == 0 {
		m.set(nil)
		return nil
	}
	var pb topologyv1.ControlState
	if err := proto.Unmarshal(snapshot, &pb); err != nil {
		return fmt.Errorf("the snapshot cannot be decoded: %w", err)
	}
	s, err := clusterstate.StateFromProto(&pb)
	if err != nil {
		return err
	}
	if err := s.Topology.Version.CheckSupported(m.seams.version()); err != nil {
		return err
	}
	m.set(s)
	return nil
}

func (m *machine) set(s *clusterstate.State) {
	m.state.Store(s)
	if s != nil {
		m.recent.Add(s.Topology)
	}
	m.announce()
}

// topology returns the agreed topology, or nil before the cluster is founded.
func (m *machine) topology() *topology.Topology {
	if s := m.state.Load(); s != nil {
		return s.Topology
	}
	return nil
}
