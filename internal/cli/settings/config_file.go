package settings

import (
	"fmt"
	"io"
	"os"
	"slices"
	"strings"
	"unicode"

	"go.yaml.in/yaml/v3"

	"github.com/kvasirdb/kvasir/internal/cli/terminal"
	"github.com/kvasirdb/kvasir/internal/core/topology"
	"github.com/kvasirdb/kvasir/internal/core/yamlfile"
)

// maxSettingsFile bounds the size of a settings file.
const maxSettingsFile = 1 << 20

// readSettings reads a YAML file of settings; - is stdin.
func readSettings(term *terminal.Terminal, path string) (map[string]string, error) {
	in, name := term.Stdin, "stdin"
	if path != "-" {
		f, err := os.Open(path)
		if err != nil {
			return nil, terminal.UsageError{Err: err}
		}
		defer f.Close()
		in, name = f, path
	}
	b, err := io.ReadAll(io.LimitReader(in, maxSettingsFile+1))
	if err != nil {
		return nil, fmt.Errorf("read %s: %w", name, err)
	}
	if len(b) > maxSettingsFile {
		return nil, terminal.Usagef("%s: the file is larger than 1 MiB, the limit for settings", name)
	}
	values, err := parseSettings(b)
	if err != nil {
		return nil, terminal.Usagef("%s: %w", name, err)
	}
	return values, nil
}

// parseSettings reads settings in YAML: nested as in the configuration of an orchestrator, or with dots. The
// values stay texts, which the cluster checks.
func parseSettings(b []byte) (map[string]string, error) {
	var doc yaml.Node
	values := map[string]string{}
	err := yaml.Unmarshal(b, &doc)
	if err == nil && len(doc.Content) > 0 {
		err = flatten(doc.Content[0], "", values)
	}
	if err != nil {
		return nil, yamlfile.Explain(b, err)
	}
	if err := yamlfile.CheckOneDocument(b); err != nil {
		return nil, err
	}
	if len(values) == 0 {
		return nil, fmt.Errorf("the file contains no settings")
	}
	return values, nil
}

// flatten adds the values below a YAML node, with their names joined by dots.
func flatten(n *yaml.Node, name string, values map[string]string) error {
	switch {
	case n.Kind == yaml.MappingNode:
		for i := 0; i+1 < len(n.Content); i += 2 {
			key := n.Content[i].Value
			if strings.ContainsFunc(key, func(r rune) bool { return r > unicode.MaxASCII }) {
				return fmt.Errorf("line %d: there is no setting %+q", n.Content[i].Line, key)
			}
			if name != "" {
				key = name + "." + key
			}
			if err := flatten(n.Content[i+1], key, values); err != nil {
				return err
			}
		}
		return nil
	case n.Kind != yaml.ScalarNode || name == "":
		return fmt.Errorf("line %d: want names with values", n.Line)
	case n.Tag == "!!null" && name != topology.SettingGroup:
		return fmt.Errorf("line %d: %s has no value", n.Line, name)
	}
	if _, twice := values[name]; twice {
		return fmt.Errorf("line %d: %s is given twice", n.Line, name)
	}
	values[name] = n.Value
	if n.Tag == "!!null" {
		values[name] = topology.NoGroup
	}
	return nil
}

// The settings of single processes, which the cluster does not know. They are repeated here, and a test
// compares them to the real ones, because kvctl must not be linked with storage and consensus. A name that
// ends in a dot stands for all settings below it.
var (
	nodeSettings = []string{
		"name", "zone", "region", "role", "data_dir", "orchestrators", "listen", "admin_listen", "gossip_listen", "redis_listen", "redis_sentinel_port", "redis_replica_port", "redis_cluster_listen", "http_listen", "http_hosts", "advertise", "admin_advertise", "gossip_advertise",
		"cache_bytes", "record_cache_bytes", "memtable_bytes", "min_blob_bytes", "cpu_limit", "min_free_disk_bytes", "scrub_cycle", "scrub_bytes_per_second",
		"move_bytes_per_second", "move_commit_delay", "drain_timeout", "disk_stall_after", "ready_when", "on_removed", "tls.", "admin_tls", "gossip_key", "backup_key_file", "encryption.", "log.", "audit.",
		"console", "console_data", "console_grafana", "stop_wait", "insecure",
	}
	orchestratorSettings = []string{
		"name", "data_dir", "listen", "admin_listen", "gossip_listen", "raft_listen", "peers", "join_existing", "bootstrap.", "recover", "election_timeout", "hold_version", "provisioner.", "tls.", "admin_tls", "gossip_key", "encryption.", "log.", "audit.",
		"console", "console_data", "console_grafana", "stop_wait", "insecure",
	}
)

// processSettingOf returns the programs that have a setting in their own configuration, or "".
func processSettingOf(key string) string {
	has := func(names []string) bool {
		return slices.ContainsFunc(names, func(n string) bool {
			return n == key || strings.HasSuffix(n, ".") && strings.HasPrefix(key+".", n)
		})
	}
	switch n, o := has(nodeSettings), has(orchestratorSettings); {
	case n && o:
		return "kvnode or kvorch"
	case n:
		return "kvnode"
	case o:
		return "kvorch"
	}
	return ""
}
