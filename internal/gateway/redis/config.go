package redis

import (
	"bytes"
	"maps"
	"slices"
	"strconv"
	"strings"

	"github.com/kvasirdb/kvasir/internal/core/topology"
	"github.com/kvasirdb/kvasir/internal/redis/database"
	"github.com/kvasirdb/kvasir/internal/redis/engine"
	"github.com/kvasirdb/kvasir/internal/redis/glob"
)

// config serves CONFIG, which programs for monitoring and measuring ask. It changes no setting.
func config(c *call) any {
	switch strings.ToLower(string(c.args[1])) {
	case "get":
		return c.getConfig()
	case "set":
		return c.setConfig()
	case "resetstat":
		return c.resetStatistics()
	}
	return engine.OK // REWRITE: every setting is durable already
}

// configValues returns the settings of Redis that have a true value here.
func (c *call) configValues() map[string]string {
	_, limits := c.limits()
	slow := c.cfg.Topology().Settings.SlowRequest
	slowMicros := strconv.FormatInt(slow.Microseconds(), 10)
	return map[string]string{
		"appendonly": "yes", "appendfsync": "always", "save": "", "timeout": "0",
		"maxmemory": strconv.FormatUint(limits.MaxBytes, 10), "maxmemory-policy": evictionPolicy(limits),
		"slowlog-log-slower-than": slowMicros, "commandlog-execution-slower-than": slowMicros, "latency-monitor-threshold": strconv.FormatInt(slow.Milliseconds(), 10),
		"databases": strconv.Itoa(database.Count), "maxclients": strconv.Itoa(c.most), "proto-max-bulk-len": strconv.Itoa(maxArgumentBytes), eventsSetting: c.eventsValue(),
	}
}

func (c *call) getConfig() any {
	values := c.configValues()
	var reply engine.Map
	for _, name := range slices.Sorted(maps.Keys(values)) {
		if slices.ContainsFunc(c.args[2:], func(like []byte) bool { return glob.Matches(bytes.ToLower(like), []byte(name)) }) {
			reply = append(reply, name, values[name])
		}
	}
	return reply
}

// setConfig succeeds if the client asks for what is so already.
func (c *call) setConfig() any {
	if len(c.args)%2 != 0 {
		return errSyntax
	}
	values := c.configValues()
	for pair := range slices.Chunk(c.args[2:], 2) {
		name, wanted := strings.ToLower(string(pair[0])), string(pair[1])
		switch value, known := values[name]; {
		case name == eventsSetting:
			if refused, failed := c.setEvents(wanted).(engine.Error); failed {
				return refused
			}
		case known && strings.EqualFold(value, wanted):
		case strings.HasPrefix(name, "maxmemory"):
			return engine.Errorf("ERR the size of a namespace is not set with CONFIG: use kvctl namespace set %s --max-bytes SIZE --when-full evict", c.namespace)
		default:
			return engine.Error("ERR settings are changed with kvctl config set, not with CONFIG")
		}
	}
	return engine.OK
}

// resetStatistics resets what INFO and LATENCY HISTOGRAM count for all namespaces of this node. The metrics keep counting.
func (c *call) resetStatistics() any {
	if err := c.caller.Keeps(c.cfg.Topology(), "ResetStatistics", "", topology.Operate); err != nil {
		return errorReply(err)
	}
	for _, s := range c.metrics.stats {
		s.calls.Store(0)
		s.nanos.Store(0)
		s.latencies.reset()
	}
	c.cfg.Lookups.Hits.Store(0)
	c.cfg.Lookups.Misses.Store(0)
	return engine.OK
}
