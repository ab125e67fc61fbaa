package redis

import (
	"math/bits"
	"slices"
	"strings"
	"sync/atomic"
	"time"

	"github.com/kvasirdb/kvasir/internal/core/topology"
	"github.com/kvasirdb/kvasir/internal/redis/engine"
	"github.com/kvasirdb/kvasir/internal/transport/slowlog"
)

// This file serves LATENCY. Of the events of Redis only one happens here, a slow command, and the slow log has those.

const (
	commandEvent = "command"
	// maxLatencySamples is the length of a history in Redis.
	maxLatencySamples = 160
)

func latency(c *call) any {
	what := strings.ToLower(string(c.args[1]))
	if what == "histogram" {
		return c.latencyHistograms()
	}
	right := topology.Read
	if what == "reset" {
		right = topology.Manage
	}
	id, entries, refused := c.slowEntries(right)
	if refused != "" {
		return refused
	}
	isCommandEvent := func(name []byte) bool { return string(name) == commandEvent }
	if len(c.args) > 2 && !slices.ContainsFunc(c.args[2:], isCommandEvent) {
		entries = nil
	}
	samples, reply := latencySamples(entries), []any{}
	switch {
	case what == "reset":
		if len(entries) > 0 {
			c.cfg.SlowLog.Reset(id)
		}
		return len(entries) > 0 // the number of events
	case what == "history":
		for _, s := range samples[max(len(samples)-maxLatencySamples, 0):] {
			reply = append(reply, []any{s.second, s.millis})
		}
	case len(samples) > 0:
		latest, longest := samples[len(samples)-1], int64(0)
		for _, s := range samples {
			longest = max(longest, s.millis)
		}
		reply = append(reply, []any{commandEvent, latest.second, latest.millis, longest})
	}
	return reply
}

// latencySample is the slowest request of a second.
type latencySample struct{ second, millis int64 }

// latencySamples returns those of some entries, the oldest first.
func latencySamples(newestFirst []slowlog.Entry) (samples []latencySample) {
	for _, e := range slices.Backward(newestFirst) {
		last := len(samples) - 1
		if last >= 0 && samples[last].second >= e.Ended.Unix() {
			samples[last].millis = max(samples[last].millis, e.Took.Milliseconds())
		} else {
			samples = append(samples, latencySample{e.Ended.Unix(), e.Took.Milliseconds()})
		}
	}
	return samples
}

// latencyHistogram counts calls. Bucket i has those that took up to 2^i microseconds, and the last one also all longer ones.
type latencyHistogram [40]atomic.Int64

func (h *latencyHistogram) add(took time.Duration) {
	bucket := bits.Len64(uint64(max(took-1, 0) / time.Microsecond))
	h[min(bucket, len(h)-1)].Add(1)
}

func (h *latencyHistogram) reset() {
	for i := range h {
		h[i].Store(0)
	}
}

// cumulative returns the bound of each bucket that is not empty, with the number of calls up to that bound.
func (h *latencyHistogram) cumulative() (buckets engine.Map, calls int64) {
	for i := range h {
		if n := h[i].Load(); n > 0 {
			calls += n
			buckets = append(buckets, int64(1)<<i, calls)
		}
	}
	return buckets, calls
}

// latencyHistograms counts for all namespaces of this node, as INFO commandstats does.
func (c *call) latencyHistograms() any {
	wanted := map[*engine.Command]bool{}
	for _, name := range c.args[2:] {
		wanted[engine.Find([][]byte{name})] = true
	}
	var reply engine.Map
	for _, def := range engine.Commands() {
		if len(wanted) > 0 && !wanted[def] {
			continue
		}
		if buckets, calls := c.metrics.stats[def].latencies.cumulative(); calls > 0 {
			reply = append(reply, def.Name, engine.Map{"calls", calls, "histogram_usec", buckets})
		}
	}
	return reply
}
