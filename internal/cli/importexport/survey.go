package importexport

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"maps"
	"slices"
	"strings"

	"github.com/kvasirdb/kvasir/internal/cli/connect"
	"github.com/kvasirdb/kvasir/internal/cli/terminal"
	"github.com/kvasirdb/kvasir/internal/core/parse"
	"github.com/kvasirdb/kvasir/internal/core/topology"
	"github.com/kvasirdb/kvasir/internal/migration"
	"github.com/kvasirdb/kvasir/internal/present/display"
)

// survey is kvctl import --dry-run. It needs no cluster.
func survey(ctx context.Context, term *terminal.Terminal, cluster *connect.Connection, r *migration.Redis, name string, f redisFlags) error {
	s, err := migration.Inspect(ctx, r, func(keys int64) { term.ShowProgress("reading " + r.String() + ": " + display.Plural(keys, "key")) })
	if term.ShowProgress(""); err != nil {
		return err
	}
	t, err := cluster.Topology(ctx)
	if err != nil {
		t, s.Notes = nil, append(s.Notes, "no cluster answers, so the commands below are for a new one")
	}
	if !s.Replicates {
		s.Notes = append(s.Notes, "Redis does not permit replication, so --follow needs notify-keyspace-events EA, and ends with a comparison of all keys")
	} else if s.BacklogBytes < 64<<20 {
		s.Notes = append(s.Notes, "after an interruption, --follow copies all keys again unless Redis still has its commands: run CONFIG SET repl-backlog-size 256mb there")
	}
	if s.Gaps.Stale != nil {
		s.Notes = append(s.Notes, s.Gaps.Stale.Error())
	}
	database0 := topology.RedisNamespace
	if t != nil {
		database0 = t.Database0()
	}
	commands := commandsFor(s, t, r, cmp.Or(name, database0), f)
	stock := display.NewTable(">DATABASE", "TYPE", ">KEYS", ">EXPIRING", ">SIZE", "LARGEST")
	refused, lacking := display.NewTable("WOULD BE REFUSED", "WHY"), display.NewTable("KVASIR LACKS", ">CALLS")
	doc := display.Object{
		"version", s.Version, "mode", r.Mode, "replicates", s.Replicates,
		"keys", topology.Convert(s.Stock, func(k migration.Stock) display.Object {
			stock.Add(k.Database, k.Type, display.CountText(k.Keys), display.CountText(k.Expiring), display.SizeText(uint64(k.Bytes)),
				shownKey(k.Largest)+", "+display.SizeText(uint64(k.LargestBytes)))
			return display.Object{"database", k.Database, "type", k.Type, "keys", k.Keys, "expiring", k.Expiring, "bytes", k.Bytes, "largest", k.Largest, "largest_bytes", k.LargestBytes}
		}),
		"refused_keys", s.RefusedKeys, "refused", topology.Convert(s.Refused, func(u migration.Unfit) display.Object {
			refused.Add(shownKey(u.Key), u.Why)
			return display.Object{"key", u.Key, "why", u.Why}
		}),
		"lacking_commands", topology.Convert(slices.Sorted(maps.Keys(s.Lacking)), func(command string) display.Object {
			lacking.Add(command, display.CountText(s.Lacking[command]))
			return display.Object{"command", command, "calls", s.Lacking[command]}
		}),
		"notes", append([]string{}, s.Notes...), "commands", commands,
	}
	complete := s.RefusedKeys+len(s.Lacking) == 0 && s.Gaps == migration.Gaps{}
	if err := term.Print(doc, func(w io.Writer) {
		fmt.Fprintf(w, "%s: version %s, %s\n", r, cmp.Or(s.Version, "unknown"), r.Mode)
		stock.WriteBelow(w)
		refused.WriteBelow(w)
		lacking.WriteBelow(w)
		fmt.Fprintf(w, "\n%s would be refused, and Kvasir lacks %s that Redis has run since its start\n", display.Plural(s.RefusedKeys, "key"), display.Plural(len(s.Lacking), "command"))
		for _, note := range s.Notes {
			fmt.Fprintln(w, note)
		}
		fmt.Fprintf(w, "\nTo move:\n  %s\n", strings.Join(commands, "\n  "))
	}); err != nil || complete {
		return err
	}
	return errors.New("not everything can be moved: see above")
}

// commandsFor returns those that prepare a cluster, which may be nil, and begin the move.
func commandsFor(s *migration.Survey, t *topology.Topology, r *migration.Redis, name string, f redisFlags) (commands []string) {
	settings, word, size := topology.DefaultSettings(), parse.ShellWord(name), int64(0)
	if t == nil { // a new cluster
		settings.Database0, settings.RedisValueBytes = topology.RedisNamespace, topology.HardMaxValue
		t = &topology.Topology{Settings: settings}
		for _, ns := range t.FoundingNamespaces(topology.DefaultN) {
			t.AddNamespace(ns)
		}
	}
	settings, ns := t.Settings, t.Namespace(name)
	limit := ""
	if s.EvictsAtBytes > 0 && (ns == nil || !ns.Limits.Evict) {
		limit = fmt.Sprintf(" --max-bytes %dMiB --when-full evict", (s.EvictsAtBytes*5/4)>>20+1) // it keeps seven eighths
	}
	if ns == nil {
		commands = append(commands, "kvctl namespace create "+word+" --redis --database-0"+limit)
	} else if flags := toFollow(ns) + limit; flags != "" {
		commands = append(commands, "kvctl namespace set "+word+flags)
	}
	if s.LongestBytes > max(settings.MaxValueBytes, settings.RedisValueBytes) {
		commands = append(commands, "kvctl config set max_value_bytes 16MiB")
	}
	for _, k := range s.Stock {
		size += k.Bytes
	}
	if ns != nil && ns.IsSharded() {
		size /= int64(ns.Partition.Shards())
	}
	if needs := 3 * size; needs > int64(settings.MaxPartitionBytes) { // a sorted set has its members twice, and health warns at half
		commands = append(commands, fmt.Sprintf("kvctl config set max_partition_bytes %dGiB", needs>>30+1))
	}
	move := "kvctl import " + parse.ShellWord(r.String()) + " --follow -n " + word
	for _, flag := range [][2]string{{"ca", f.ca}, {"cert", f.cert}, {"key", f.key}, {"master", f.master}} {
		if flag[1] != "" {
			move += " --redis-" + flag[0] + " " + parse.ShellWord(flag[1])
		}
	}
	if r.HasLogin() {
		move += "    # with the same login as now"
	}
	return append(commands, move)
}
