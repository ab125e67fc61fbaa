package clitest

import (
	"slices"
	"sync"

	"google.golang.org/protobuf/proto"

	"github.com/kvasirdb/kvasir/internal/test/sim"
	adminv1 "github.com/kvasirdb/kvasir/proto/kvasir/admin/v1"
)

// Alter changes the answers of one type that kvctl gets from now on, or replaces them by an error. It is for states that a
// simulated cluster hardly reaches, such as an older version of the software.
func Alter[T proto.Message](c *Cluster, change func(answer T) error) {
	alter(c, func(_ string, answer T) error { return change(answer) })
}

// AlterOf is Alter for the answers of one node. It replaces earlier functions for the type.
func AlterOf[T proto.Message](c *Cluster, node string, change func(answer T) error) {
	own := c.Host(node) + ":7400"
	alter(c, func(address string, answer T) error {
		if address != own {
			return nil
		}
		return change(answer)
	})
}

// Intercept calls a function with each request of one type that kvctl sends from now on, before the cluster gets it. If the function
// returns an error, that is the answer. Several calls may run at once, and may sleep. It replaces earlier functions for the type.
func Intercept[T proto.Message](c *Cluster, inspect func(request T) error) {
	alter(c, func(_ string, request T) error { return inspect(request) })
}

// Requests records the requests of one type that kvctl sends from now on. The result returns those so far.
func Requests[T proto.Message](c *Cluster) func() []T {
	var mu sync.Mutex
	var all []T
	Intercept(c, func(request T) error {
		mu.Lock()
		defer mu.Unlock()
		all = append(all, request)
		return nil
	})
	return func() []T {
		mu.Lock()
		defer mu.Unlock()
		return slices.Clone(all)
	}
}

func alter[T proto.Message](c *Cluster, change func(address string, m T) error) {
	if !c.proxied {
		c.proxied, c.dial = true, c.throughProxies()
	}
	var zero T
	c.hooks.Store(proto.MessageName(zero), func(address string, m proto.Message) error { return change(address, m.(T)) })
}

// hooks has the functions of Alter and Intercept, by the name of the message.
type hooks struct{ sync.Map }

func (h *hooks) call(address string, m proto.Message) error {
	if hook, ok := h.Load(proto.MessageName(m)); ok {
		return hook.(func(string, proto.Message) error)(address, m)
	}
	return nil
}

// AlterStatus changes what nodes say about themselves, also through the orchestrators.
func (c *Cluster) AlterStatus(change func(s *adminv1.NodeStatus)) {
	Alter(c, func(r *adminv1.GetNodeStatusResponse) error {
		change(r.GetStatus())
		return nil
	})
	Alter(c, func(r *adminv1.GetClusterStatusResponse) error {
		for _, n := range r.GetNodes() {
			if n.GetStatus() != nil {
				change(n.GetStatus())
			}
		}
		return nil
	})
}

// Unaltered undoes all calls of Alter and Intercept.
func (c *Cluster) Unaltered() {
	c.hooks.Clear()
	c.proxied, c.dial = false, As(c.World, sim.Operator)
}
