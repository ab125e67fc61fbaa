package redis_test

import (
	"regexp"
	"strconv"
	"strings"
	"testing"
)

// INFO has the fields that programs for monitoring read as numbers, in the sections that they ask for.
func TestInfo(t *testing.T) {
	t.Parallel()
	r := dial(t, startCluster(t, 1).gateways[0])
	all := r.do("info")
	for section, fields := range map[string]string{
		"Server":      "process_id tcp_port server_time_usec uptime_in_seconds uptime_in_days arch_bits",
		"Clients":     "connected_clients blocked_clients maxclients",
		"Memory":      "used_memory used_memory_rss used_memory_peak maxmemory mem_fragmentation_ratio",
		"Persistence": "loading rdb_bgsave_in_progress aof_rewrite_in_progress",
		"Stats":       "total_connections_received total_commands_processed",
		"Replication": "connected_slaves",
		"CPU":         "used_cpu_sys used_cpu_user",
	} {
		one := r.do("info", strings.ToLower(section))
		if strings.Count(one, "# ") != 1 || !strings.Contains(one, "# "+section+"\r\n") {
			t.Errorf("section %s is answered with %q", section, one)
		}
		for _, field := range strings.Fields(fields) {
			for _, page := range []string{all, one} {
				if !regexp.MustCompile(`\r\n` + field + `:[0-9.]+\r\n`).MatchString(page) {
					t.Errorf("%s is missing in %q", field, page)
				}
			}
		}
	}
	if none := r.do("info", "nosuch"); none != "$0\r\n\r\n" {
		t.Errorf("a section that does not exist is answered with %q", none)
	}
}

// CLIENT INFO has the fields that libraries read as numbers. One that is missing makes them fail.
func TestClientInfo(t *testing.T) {
	t.Parallel()
	c := startCluster(t, 1)
	c.namespace(t.Context(), t, "shop", false)
	r := dial(t, c.gateways[0])
	for namespace, db := range map[string]string{"0": "0", "1": "1", "shop": "-1"} {
		r.want("+OK\r\n", "select", namespace)
		_, line, _ := strings.Cut(r.do("client", "info"), "\r\n")
		fields := map[string]string{}
		for field := range strings.FieldsSeq(line) {
			name, value, _ := strings.Cut(field, "=")
			fields[name] = value
		}
		for _, name := range strings.Fields("id age idle db sub psub multi qbuf qbuf-free argv-mem obl oll omem tot-mem resp") {
			if _, err := strconv.Atoi(fields[name]); err != nil {
				t.Errorf("%s is no number in %q", name, line)
			}
		}
		if fields["db"] != db {
			t.Errorf("in namespace %s, db is %s, want %s", namespace, fields["db"], db)
		}
	}
}
