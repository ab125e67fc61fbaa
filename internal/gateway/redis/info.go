package redis

import (
	"fmt"
	"net"
	"os"
	"runtime"
	runtimemetrics "runtime/metrics"
	"strconv"
	"strings"
	"syscall"
	"time"

	"github.com/kvasirdb/kvasir/internal/core/topology"
	"github.com/kvasirdb/kvasir/internal/gateway/redis/sentinel"
	"github.com/kvasirdb/kvasir/internal/redis/engine"
)

// infoSection is a part of the reply to INFO: names of fields, each followed by its value.
type infoSection struct {
	name   string
	fields []any
}

// info serves INFO, for all sections or for those that the client names.
func info(c *call) any {
	wanted := map[string]bool{}
	for _, name := range c.args[1:] {
		wanted[strings.ToLower(string(name))] = true
	}
	every := wanted["all"] || wanted["everything"]
	all, sections := len(wanted) == 0 || wanted["default"] || every, c.infoSections()
	if c.atSentinelPort() {
		s, _ := c.asSentinel()
		sections = append(sections, infoSection{"Sentinel", s.Info()})
	} else if all || wanted["replication"] {
		sections = append(sections, infoSection{"Replication", c.replicationInfo()})
	}
	if every || wanted["commandstats"] {
		sections = append(sections, infoSection{"Commandstats", c.metrics.commandStats()})
	}
	if (all || wanted["keyspace"]) && !c.atSentinelPort() {
		sections = append(sections, infoSection{"Keyspace", c.keyspace()})
	}
	var page strings.Builder
	for _, s := range sections {
		if !all && !wanted[strings.ToLower(s.name)] {
			continue
		}
		if page.Len() > 0 {
			page.WriteString("\r\n")
		}
		fmt.Fprintf(&page, "# %s\r\n", s.name)
		for i := 0; i < len(s.fields); i += 2 {
			fmt.Fprintf(&page, "%s:%v\r\n", s.fields[i], s.fields[i+1])
		}
	}
	return engine.Verbatim(page.String())
}

// infoSections has the fields of Redis that programs read, as far as the node knows them. Others are left out, because programs
// would take a 0 for the truth.
func (c *call) infoSections() []infoSection {
	heap, peak, resident := readMemory()
	var cpu syscall.Rusage
	_ = syscall.Getrusage(syscall.RUSAGE_SELF, &cpu) // it cannot fail for the process itself
	now, up := time.Now(), time.Since(c.started)
	_, port, _ := net.SplitHostPort(c.transport.LocalAddr().String())
	channels, patterns := 0, 0
	if ns := c.cfg.Topology().Namespace(c.namespace); ns != nil {
		channels, patterns = c.cfg.Hub.Topics(ns.Lineage())
	}
	id, limits := c.limits()
	used := heap
	if limits.MaxBytes > 0 { // programs compare it with maxmemory
		used = c.cfg.Quota.Size(id)
		peak = max(peak, used)
	}
	clusterEnabled := 0
	if c.atClusterPort() {
		clusterEnabled = 1
	}
	return []infoSection{
		{"Server", []any{
			"redis_version", c.cfg.Topology().RedisVersion(), "redis_mode", c.mode(), "kvasir_version", c.cfg.Software, "os", runtime.GOOS, "arch_bits", strconv.IntSize,
			"process_id", os.Getpid(), "run_id", sentinel.RunID(os.Getpid(), c.started.UnixNano(), port), "tcp_port", port, "server_time_usec", now.UnixMicro(),
			"uptime_in_seconds", int(up.Seconds()), "uptime_in_days", int(up.Hours() / 24),
		}},
		{"Clients", []any{"connected_clients", c.clients(), "maxclients", c.most, "blocked_clients", c.blocked.Load(), "tracking_clients", c.tracked.Clients()}},
		{"Memory", []any{
			"used_memory", used, "used_memory_human", humanBytes(used), "used_memory_rss", resident, "used_memory_rss_human", humanBytes(resident),
			"used_memory_peak", peak, "used_memory_peak_human", humanBytes(peak), "used_memory_peak_perc", fmt.Sprintf("%.2f%%", 100*float64(used)/float64(peak)),
			"maxmemory", limits.MaxBytes, "maxmemory_human", humanBytes(limits.MaxBytes), "maxmemory_policy", evictionPolicy(limits),
			"mem_fragmentation_ratio", fmt.Sprintf("%.2f", float64(resident)/float64(heap)),
		}},
		{"Persistence", []any{"loading", 0, "rdb_bgsave_in_progress", 0, "aof_enabled", 1, "aof_rewrite_in_progress", 0}},
		{"Stats", []any{
			"total_connections_received", c.lastID.Load(), "total_commands_processed", c.metrics.served(), "evicted_keys", c.cfg.Quota.Evicted(id), "pubsub_channels", channels, "pubsub_patterns", patterns,
			"keyspace_hits", c.cfg.Lookups.Hits.Load(), "keyspace_misses", c.cfg.Lookups.Misses.Load(),
		}},
		{"CPU", []any{"used_cpu_sys", seconds(cpu.Stime), "used_cpu_user", seconds(cpu.Utime)}},
		{"Cluster", []any{"cluster_enabled", clusterEnabled}},
	}
}

// readMemory returns the bytes of the objects on the heap, the most that the heap has had, and the bytes that the process occupies. Unlike
// runtime.ReadMemStats, it does not stop the other goroutines.
func readMemory() (heap, peak, resident uint64) {
	samples := []runtimemetrics.Sample{
		{Name: "/memory/classes/heap/objects:bytes"}, {Name: "/memory/classes/heap/unused:bytes"}, {Name: "/memory/classes/heap/free:bytes"},
		{Name: "/memory/classes/heap/released:bytes"}, {Name: "/memory/classes/total:bytes"},
	}
	runtimemetrics.Read(samples)
	heap, unused, free := samples[0].Value.Uint64(), samples[1].Value.Uint64(), samples[2].Value.Uint64()
	released, total := samples[3].Value.Uint64(), samples[4].Value.Uint64()
	return heap, heap + unused + free + released, total - released
}

// limits returns the identifier and the limits of the connection's namespace, if the client may use that.
func (c *call) limits() (uint32, topology.Limits) {
	t := c.cfg.Topology()
	if ns := t.Namespace(c.namespace); ns != nil && c.caller.Uses(t, ns.Name) {
		return ns.ID, ns.Limits
	}
	return 0, topology.Limits{}
}

// evictionPolicy returns maxmemory-policy. LRM is least recently modified.
func evictionPolicy(l topology.Limits) string {
	if l.Evict {
		return "allkeys-lrm"
	}
	return "noeviction"
}

func seconds(t syscall.Timeval) string {
	return fmt.Sprintf("%.6f", time.Duration(t.Nano()).Seconds())
}

// humanBytes writes a size as Redis does.
func humanBytes(n uint64) string {
	if n < 1024 {
		return fmt.Sprint(n, "B")
	}
	size, units := float64(n), "BKMGT"
	for ; size >= 1024 && len(units) > 1; units = units[1:] {
		size /= 1024
	}
	return fmt.Sprintf("%.2f%c", size, units[0])
}

// served returns how many commands have been served.
func (m *metrics) served() (sum int64) {
	for _, s := range m.stats {
		sum += s.calls.Load()
	}
	return sum
}

// commandStats returns the section of INFO. The times include those of waiting for replicas, and for keys.
func (m *metrics) commandStats() (fields []any) {
	for _, def := range engine.Commands() {
		if calls, micros := m.stats[def].calls.Load(), m.stats[def].nanos.Load()/1000; calls > 0 {
			fields = append(fields, "cmdstat_"+def.Name, fmt.Sprintf("calls=%d,usec=%d,usec_per_call=%.2f", calls, micros, float64(micros)/float64(calls)))
		}
	}
	return fields
}
