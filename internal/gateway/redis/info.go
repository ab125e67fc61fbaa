package redis

import (
	"crypto/sha256"
	"fmt"
	"net"
	"os"
	"runtime"
	"strconv"
	"strings"
	"syscall"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	dto "github.com/prometheus/client_model/go"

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
	all := len(wanted) == 0 || wanted["default"] || wanted["all"] || wanted["everything"]
	var page strings.Builder
	for _, s := range c.infoSections() {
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
// would take a 0 for the truth. So there is no number of keys: to count them, all have to be read.
func (c *call) infoSections() []infoSection {
	var memory runtime.MemStats
	runtime.ReadMemStats(&memory)
	resident, peak := memory.Sys-memory.HeapReleased, max(memory.HeapAlloc, memory.HeapSys)
	var cpu syscall.Rusage
	_ = syscall.Getrusage(syscall.RUSAGE_SELF, &cpu) // it cannot fail for the process itself
	now, up := time.Now(), time.Since(c.started)
	_, port, _ := net.SplitHostPort(c.transport.LocalAddr().String())
	run := sha256.Sum256(fmt.Append(nil, os.Getpid(), c.started.UnixNano(), port))
	channels, patterns := 0, 0
	if ns := c.cfg.Topology().Namespace(c.namespace); ns != nil {
		channels, patterns = c.cfg.Hub.Topics(ns.ID)
	}
	return []infoSection{
		{"Server", []any{
			"redis_version", version, "redis_mode", "standalone", "kvasir_version", c.cfg.Software, "os", runtime.GOOS, "arch_bits", strconv.IntSize,
			"process_id", os.Getpid(), "run_id", fmt.Sprintf("%x", run[:20]), "tcp_port", port, "server_time_usec", now.UnixMicro(),
			"uptime_in_seconds", int(up.Seconds()), "uptime_in_days", int(up.Hours() / 24),
		}},
		{"Clients", []any{"connected_clients", c.clients(), "maxclients", c.most, "blocked_clients", c.blocked.Load(), "tracking_clients", 0}},
		{"Memory", []any{
			"used_memory", memory.HeapAlloc, "used_memory_human", humanBytes(memory.HeapAlloc), "used_memory_rss", resident, "used_memory_rss_human", humanBytes(resident),
			"used_memory_peak", peak, "used_memory_peak_human", humanBytes(peak), "maxmemory", 0, "maxmemory_human", "0B", "maxmemory_policy", "noeviction",
			"mem_fragmentation_ratio", fmt.Sprintf("%.2f", float64(resident)/float64(memory.HeapAlloc)),
		}},
		{"Persistence", []any{"loading", 0, "rdb_bgsave_in_progress", 0, "aof_enabled", 1, "aof_rewrite_in_progress", 0}},
		{"Stats", []any{
			"total_connections_received", c.lastID.Load(), "total_commands_processed", c.metrics.served(), "evicted_keys", 0, "pubsub_channels", channels, "pubsub_patterns", patterns,
		}},
		{"Replication", []any{"role", "master", "connected_slaves", c.replicas() - 1}},
		{"CPU", []any{"used_cpu_sys", seconds(cpu.Stime), "used_cpu_user", seconds(cpu.Utime)}},
		{"Cluster", []any{"cluster_enabled", 0}},
	}
}

func seconds(t syscall.Timeval) string {
	return fmt.Sprintf("%.6f", time.Duration(t.Nano()).Seconds())
}

// humanBytes writes a size as Redis does.
func humanBytes(n uint64) string {
	size, units := float64(n), "BKMGT"
	for ; size >= 1024 && len(units) > 1; units = units[1:] {
		size /= 1024
	}
	return fmt.Sprintf("%.2f%c", size, units[0])
}

// served returns how many commands have been served.
func (m *metrics) served() int64 {
	all := make(chan prometheus.Metric)
	go func() {
		defer close(all)
		m.commands.Collect(all)
	}()
	sum := 0.0
	for one := range all {
		var value dto.Metric
		if one.Write(&value) == nil {
			sum += value.GetCounter().GetValue()
		}
	}
	return int64(sum)
}

// describeClient describes the connection as a line of CLIENT LIST. Some libraries fail if a field is missing, or if db is
// not a number.
func (c *call) describeClient() string {
	db := int64(-1) // a namespace whose name is no number
	if n, ok := engine.Integer([]byte(databaseOf(c.cfg.Topology(), c.chosen))); ok || c.chosen == "" {
		db = n
	}
	arguments := 0
	for _, a := range c.args {
		arguments += len(a)
	}
	unread := c.in.end - c.in.start
	user := strings.Map(func(r rune) rune {
		if r <= ' ' || r == '=' {
			return '_' // it would end the field
		}
		return r
	}, c.caller.Who().User)
	var line strings.Builder
	for i, field := range []any{
		"id", c.id, "addr", c.transport.RemoteAddr(), "laddr", c.transport.LocalAddr(), "name", c.name, "age", int(time.Since(c.begun).Seconds()), "idle", 0, "flags", "N",
		"db", db, "sub", len(c.listener.of(false)), "psub", len(c.listener.of(true)), "ssub", 0, "multi", -1, "qbuf", unread, "qbuf-free", len(c.in.buf) - unread, "argv-mem", arguments, "multi-mem", 0,
		"obl", len(c.out), "oll", 0, "omem", 0, "tot-mem", len(c.in.buf) + cap(c.out), "cmd", "client|" + strings.ToLower(string(c.args[1])),
		"user", user, "redir", -1, "resp", c.protocol(), "lib-name", c.library,
	} {
		if i%2 == 0 {
			fmt.Fprintf(&line, " %s=", field)
		} else {
			fmt.Fprint(&line, field)
		}
	}
	return line.String()[1:] + "\n"
}
