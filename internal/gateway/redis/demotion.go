package redis

import (
	"bytes"
	"context"
	"errors"
	"time"

	"github.com/kvasirdb/kvasir/internal/core/topology"
	"github.com/kvasirdb/kvasir/internal/redis/engine"
)

// When a primary becomes the standby, its clients are disconnected, as Sentinel does it with those of a master. Libraries then look for
// the master again. If they stayed, subscribers would wait in vain, and some workers would exit at their first READONLY.

// demotionGrace is for how long a load balancer may still send new clients to the former primary.
const demotionGrace = 30 * time.Second

// primaries has the names of the namespaces that are primaries, with a zero time, and of those that have just ceased to be, with the time
// of that. It is never changed.
type primaries map[string]time.Time

// watchRoles renews the primaries, and disconnects the clients of those that have become standbys.
func (s *Server) watchRoles(context.Context) {
	all, before, now := s.cfg.Topology().Namespaces, *s.primaries.Load(), primaries{}
	for i := range all {
		ns := &all[i]
		switch demoted, known := before[ns.Name]; {
		case ns.Standby.Role == topology.Primary:
			now[ns.Name] = time.Time{}
		case !known || !ns.IsCopy():
		case demoted.IsZero():
			now[ns.Name] = time.Now()
			s.disconnect(ns.Name)
		case time.Since(demoted) < demotionGrace:
			now[ns.Name] = demoted
		}
	}
	s.primaries.Store(&now)
}

func (s *Server) disconnect(namespace string) {
	for _, c := range s.everyClient() {
		if c.state.Load().Namespace == namespace {
			c.in.accepted.Close()
		}
	}
}

var errDemoted = errors.New("the namespace has become a standby")

// dropRefusals drops the replies from the first READONLY on if the namespace has just become a standby. It then returns errDemoted.
func (c *conn) dropRefusals() error {
	if _, wasPrimary := (*c.primaries.Load())[c.namespace]; !wasPrimary || !c.isStandby() {
		return nil
	}
	for at := 0; at < len(c.out); at += engine.ReplyBytes(c.out[at:], 1) {
		if bytes.HasPrefix(c.out[at:], []byte("-READONLY ")) {
			c.out = c.out[:at]
			return errDemoted
		}
	}
	return nil
}

// maxDrainWait bounds awaitHold, since the orchestrators may fail meanwhile. drainPoll is how often it looks.
const maxDrainWait, drainPoll = time.Second, 10 * time.Millisecond

// awaitHold keeps a blocking command from taking a job just before a switch.
func (c *conn) awaitHold() {
	draining := func() bool {
		ns := c.cfg.Topology().Namespace(c.namespace)
		return ns != nil && ns.Cutover == topology.Draining
	}
	for waited := time.Duration(0); waited < maxDrainWait && draining(); waited += drainPoll {
		time.Sleep(drainPoll)
	}
}
