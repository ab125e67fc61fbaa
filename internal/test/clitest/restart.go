package clitest

import (
	"context"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/kvasirdb/kvasir/internal/control/orchestrator"
	"github.com/kvasirdb/kvasir/internal/core/topology"
	"github.com/kvasirdb/kvasir/internal/node"
	"github.com/kvasirdb/kvasir/internal/test/sim"
)

// NewSoftware is the version of a process that has restarted itself.
const NewSoftware = "v2"

// restarts records the processes that have restarted themselves.
type restarts struct {
	running sync.WaitGroup
	mu      sync.Mutex
	names   []string
	check   func(name string) error
}

// OnRestart sets a function that is called when a process is asked to restart. If it returns an error, the process refuses.
func (c *Cluster) OnRestart(check func(name string) error) {
	c.restarts.mu.Lock()
	defer c.restarts.mu.Unlock()
	c.restarts.check = check
}

// WantRestarts fails the test unless exactly these processes have restarted, in this order. Spaces separate the names.
func (c *Cluster) WantRestarts(want string) {
	c.t.Helper()
	c.restarts.mu.Lock()
	defer c.restarts.mu.Unlock()
	if got := strings.Join(c.restarts.names, " "); got != want {
		c.t.Errorf("restarted: %q, want %q", got, want)
	}
}

// allowRestarts gives the processes what the programs kvnode and kvorch give them: a way to run again.
func (c *Cluster) allowRestarts(cfg *sim.Config) {
	changeNode := cfg.Node
	cfg.Node = func(n *node.Config) {
		n.Restart, n.Software = c.restarter(n.Name), c.software(n.Name, n.Software)
		if changeNode != nil {
			changeNode(n)
		}
	}
	changeOrchestrator := cfg.Orchestrator
	cfg.Orchestrator = func(o *orchestrator.Config) {
		o.Restart, o.Software = c.restarter(o.Name), c.software(o.Name, o.Software)
		if changeOrchestrator != nil {
			changeOrchestrator(o)
		}
	}
}

func (c *Cluster) software(name, first string) string {
	c.restarts.mu.Lock()
	defer c.restarts.mu.Unlock()
	if slices.Contains(c.restarts.names, name) {
		return NewSoftware
	}
	return first
}

func (c *Cluster) restarter(name string) func(context.Context, topology.Version) error {
	r := &c.restarts
	return func(context.Context, topology.Version) error {
		r.mu.Lock()
		defer r.mu.Unlock()
		if r.check != nil {
			if err := r.check(name); err != nil {
				return err
			}
		}
		r.names = append(r.names, name)
		r.running.Go(func() {
			time.Sleep(100 * time.Millisecond) // the process answers first
			c.Stop(name)
			if err := c.TryStart(name); err != nil {
				c.t.Errorf("%s does not start again: %v", name, err)
			}
		})
		return nil
	}
}
