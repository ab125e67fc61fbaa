package peers

import (
	"time"

	replicav1 "github.com/kvasirdb/kvasir/proto/kvasir/replica/v1"
)

// tellInterval is how often a node that has clients tells each of its replicas so. A replica remembers that for a second.
const tellInterval = 100 * time.Millisecond

// tellsOfClients reports whether a call to a node is to carry has_clients. A request that is passed on always does, because its
// receiver counts such requests as its own clients' (see node/pace).
func (p *Links) tellsOfClients(node uint64, call *replicav1.Call) bool {
	if !p.cfg.Pacer.HasOwnClients() {
		return false
	}
	if call.GetPropose() != nil || call.GetRelay() != nil {
		return true
	}
	to := p.peer(node)
	if to == nil {
		return false
	}
	now := time.Now().UnixNano()
	if time.Duration(now-to.toldOfClients.Load()).Abs() < tellInterval { // the clock may have been set back
		return false
	}
	to.toldOfClients.Store(now)
	return true
}
