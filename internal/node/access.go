package node

import (
	"context"
	"time"

	"github.com/kvasirdb/kvasir/internal/core/topology"
	"github.com/kvasirdb/kvasir/internal/sys/chans"
	"github.com/kvasirdb/kvasir/internal/transport/access"
	"github.com/kvasirdb/kvasir/internal/transport/kverror"
	adminv1 "github.com/kvasirdb/kvasir/proto/kvasir/admin/v1"
	kvv1 "github.com/kvasirdb/kvasir/proto/kvasir/kv/v1"
)

// checkedCall is a call of a session that its caller may make.
type checkedCall struct {
	*kvv1.SessionCall
	ctx   context.Context
	reply func(*kvv1.SessionReply)
	// ahead is set if the call is allowed only by the client's topology, if at all, which this node has to fetch first.
	ahead bool
}

// check answers the call and returns false if the caller may not make it.
func (p *checkedCall) check(t *topology.Topology, caller *access.Caller) bool {
	done, err := caller.Begin(t, p.SessionCall)
	switch {
	case err != nil && !p.ahead && kverror.AsError(err).Reason == kverror.ReasonEpochAhead:
		p.ahead = true
	case err != nil:
		p.reply(replyTo(p.SessionCall, nil, err))
		return false
	case done != nil:
		reply := p.reply
		p.reply = func(r *kvv1.SessionReply) {
			var err error
			if e := kverror.FromProto(r.GetError()); e != nil {
				err = e
			}
			done(err)
			reply(r)
		}
	}
	return true
}

// serveBlocking serves a call that may have to wait.
func (s kvService) serveBlocking(a arrival, caller *access.Caller, p checkedCall) {
	ctx := p.ctx
	if p.ahead {
		short, cancel := context.WithTimeout(ctx, time.Second)
		caller.CatchUp(short, p.SessionCall)
		cancel()
		if !p.check(s.node.fence.Topology(), caller) || s.serveKey(ctx, a, p.SessionCall, p.reply) {
			return
		}
	}
	p.reply(s.serve(ctx, a, p.SessionCall))
}

// renewalInterval is how often a node checks whether its certificate has become that of a process.
const renewalInterval = 2 * time.Second

// renewConnections renews the connections to other nodes once the certificate has become that of a process. Connections keep the
// certificate that they were made with, and other nodes would end them when access is turned on.
func (n *Node) renewConnections(run context.Context) {
	tick := time.Tick(renewalInterval)
	for n.hasUserCertLinks.Load() && chans.Await(run, tick) {
		if n.transport.NotAProcess() == "" && n.peers.Reconnect(run) {
			n.hasUserCertLinks.Store(false)
		}
	}
}

// accessStatus returns what this node knows about checking who may do what.
func (n *Node) accessStatus() *adminv1.AccessStatus {
	s := n.transport.AccessStatus()
	if s.GetNotAProcess() == "" && n.hasUserCertLinks.Load() {
		s.NotAProcess = "its connections to other nodes were made with an older certificate: it renews them within a few seconds"
	}
	return s
}
