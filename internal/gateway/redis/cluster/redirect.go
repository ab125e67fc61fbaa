package cluster

import (
	"time"

	"github.com/kvasirdb/kvasir/internal/redis/engine"
)

// settleTime is how long a map must be unchanged before it causes redirects. The other nodes have the same map by then, so the node that
// a redirect names does not send the client back.
const settleTime = 3 * time.Second

// Redirects decides when a connection gets MOVED. That is only a hint, since the node could serve the command: each slot is redirected
// once for each map, so a client that comes back with the command is served. The zero value is ready to use.
type Redirects struct {
	// since identifies the map for which the slots in sent have been redirected.
	since time.Time
	sent  *Slots
}

// Moved returns the redirect for a command on a slot, or "" if this node should serve the command.
func (r *Redirects) Moved(m *Map, slot int, now time.Time) engine.Error {
	if m.CutOff || m.Own.Has(slot) || now.Sub(m.Since) < settleTime {
		return ""
	}
	if !r.since.Equal(m.Since) {
		r.since, r.sent = m.Since, &Slots{}
	}
	if r.sent.Has(slot) {
		return ""
	}
	r.sent.add(slot)
	return engine.Errorf("MOVED %d %s", slot, m.MasterOf(slot).endpoint())
}
