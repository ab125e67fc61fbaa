package coordinator

import (
	"context"

	"github.com/kvasirdb/kvasir/internal/core/topology"
	"github.com/kvasirdb/kvasir/internal/node/fairshare"
)

// Crowd has the node count some more requests as being served, until leave is called.
func (c *Coordinator) Crowd(requests int) (leave func()) {
	crowd := make([]admitted, requests)
	for i := range crowd {
		if err := crowd[i].enter(c.ownGoroutine(context.Background())); err != nil {
			panic(err)
		}
	}
	return func() {
		for i := range crowd {
			crowd[i].leave()
		}
	}
}

// FillWindow has the namespace of a name use up the window beside another one, until leave is called.
func (c *Coordinator) FillWindow(name string) (leave func()) {
	w, ns, ticket := c.cfg.Window, c.cfg.Fence.Topology().Namespace(name), new(fairshare.Ticket)
	w.Note(&topology.Namespace{ID: ns.ID + 1})
	w.Note(ns)
	w.Enter(ticket, ns.ID, 1<<20, nil)
	return func() { w.Leave(ticket) }
}

// HeldInWindow returns how much of the window the namespace of a name holds.
func (c *Coordinator) HeldInWindow(name string) int64 {
	held, _ := c.cfg.Window.Held(c.cfg.Fence.Topology().Namespace(name).ID)
	return held
}
