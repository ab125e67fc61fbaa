package orchestrator

import (
	"context"
	"fmt"
	"maps"
	"strings"

	"github.com/kvasirdb/kvasir/internal/core/topology"
	"github.com/kvasirdb/kvasir/internal/transport/secure"
	adminv1 "github.com/kvasirdb/kvasir/proto/kvasir/admin/v1"
)

// accessAuto is the default of bootstrap.access.
const accessAuto = "auto"

// firstAccess returns the setting access of a cluster that this orchestrator founds.
func (c *Config) firstAccess() string {
	switch {
	case c.Bootstrap.Access != accessAuto:
		return c.Bootstrap.Access
	case c.TLS != (secure.TLSFiles{}):
		return topology.AccessOn.String()
	}
	return topology.AccessOff.String()
}

// checkFounders returns an error if a new cluster would lock out one of its orchestrators. Validate cannot know that: the same
// configuration is right for a cluster that exists, and has access off.
func (o *Orchestrator) checkFounders(ctx context.Context) error {
	if o.machine.topology() != nil || o.cfg.Recovery != nil || o.cfg.firstAccess() != topology.AccessOn.String() {
		return nil
	}
	answers := o.askOrchestrators(ctx, reachTimeout)
	maps.DeleteFunc(answers, func(_ string, s *adminv1.OrchestratorStatus) bool { return s == nil }) // a majority is enough to found it
	out := census{orchestrators: answers}.lockedOut(o.transport.AccessStatus().GetCluster())
	if len(out) == 0 {
		return nil
	}
	return fmt.Errorf("the cluster cannot be founded, because a new cluster with TLS checks permissions, and %s. "+
		"To found it with these certificates, set tls.peer_ca, or bootstrap.access to off", strings.Join(out, "; "))
}
