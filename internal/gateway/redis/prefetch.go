package redis

import (
	"errors"
	"sync"

	"github.com/kvasirdb/kvasir/client"
	"github.com/kvasirdb/kvasir/internal/core/topology"
	"github.com/kvasirdb/kvasir/internal/transport/budget"
)

const (
	// maxPrefetchBytes is after how many bytes of values a prefetch drops further ones. Nobody knows their sizes before they are read.
	maxPrefetchBytes = 4 << 20
	// crowdedBytes is from how many bytes of values on the other gets of a batch are taken to have found no room. Side by side they would
	// refuse each other again and again, on a busy machine until their deadlines.
	crowdedBytes = 1 << 20
)

// readResult is the result of a get.
type readResult struct {
	client.Value
	err error
}

// prefetched counts the values that a prefetch keeps.
type prefetched struct {
	mu sync.Mutex
	// bytes is their size. covered is how much of that the batch has reserved already, and memory has the rest.
	bytes, covered int
	memory         budget.Reservation
	// dropped is set once a value has found no room, and ended when the batch has run.
	dropped, ended bool
}

// keep reports whether there is room for another value.
func (p *prefetched) keep(bytes int) bool {
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.ended || p.bytes >= maxPrefetchBytes || !p.memory.TrySpare(max(p.bytes+bytes-p.covered, 0)) {
		p.dropped = true
		return false
	}
	p.bytes += bytes
	return true
}

func (p *prefetched) crowded() bool {
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.dropped || p.bytes >= crowdedBytes
}

func (p *prefetched) release() {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.ended = true
	p.memory.Shrink(0)
}

// prefetch reads the keys of GET commands all at once, so that these need no goroutines. It shows nothing: each call still checks
// whether it may run, and the rights of the user. crowded says that the gets which it has not answered must run one by one. release must be
// called when the others have their replies.
func (c *conn) prefetch(gets []*call) (crowded bool, release func()) {
	if len(gets) < 2 || c.db() == nil || c.cfg.Reader.GetEach == nil || c.caller == nil || !c.caller.Uses(c.located, c.namespace) {
		return false, func() {}
	}
	results := make([]readResult, len(gets))
	kept := &prefetched{covered: c.working.Bytes() / 2, memory: c.transport.Memory().Reserve()}
	keys := topology.Convert(gets, func(get *call) []byte { return c.database.Stored(get.args[1]) })
	c.cfg.Reader.GetEach(c.ctx, c.namespace, keys, kept.keep, func(i int, v client.Value, err error) {
		if err == nil || errors.Is(err, client.ErrNotFound) {
			results[i], gets[i].ahead = readResult{v, err}, &results[i]
		}
	})
	return kept.crowded(), kept.release
}
