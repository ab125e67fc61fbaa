package settings

import (
	"context"
	"errors"
	"fmt"
	"strconv"

	"github.com/spf13/cobra"
	"github.com/spf13/pflag"

	"github.com/kvasirdb/kvasir/internal/cli/connect"
	"github.com/kvasirdb/kvasir/internal/cli/terminal"
	"github.com/kvasirdb/kvasir/internal/core/partition"
	"github.com/kvasirdb/kvasir/internal/core/topology"
	"github.com/kvasirdb/kvasir/internal/present/display"
)

// autoShards is the value of --shards without a number.
const autoShards = "auto"

// shardsFlag is --shards, whose number is optional. pflag takes such a value only after "=", and leaves the 8 of "--shards 8" among the
// arguments. So the flag notes where it stood among them.
type shardsFlag struct {
	flags *pflag.FlagSet
	given bool
	// next is the index of the argument that follows the flag.
	next int
	// rule is the zero value while Kvasir is to choose the number.
	rule partition.Rule
}

// addTo adds the flag to a command whose only argument is NAME.
func (f *shardsFlag) addTo(cmd *cobra.Command, usage string) {
	f.flags = cmd.Flags()
	f.flags.VarPF(f, "shards", "", usage).NoOptDefVal = autoShards
	cmd.Args = func(cmd *cobra.Command, args []string) error {
		if f.isFollowedByNumber(args) {
			if err := f.parse(args[f.next]); err != nil {
				return fmt.Errorf("--shards: %w", err)
			}
		}
		if f.given && f.flags.Changed("partition") {
			return errors.New("--shards cannot be combined with --partition, because the shards are the partitions: leave one of them out")
		}
		return terminal.ArgsOf(cmd.Use)(cmd, f.without(args))
	}
	cmd.SetFlagErrorFunc(func(cmd *cobra.Command, err error) error {
		if unknown, ok := errors.AsType[*pflag.NotExistError](err); ok && f.given && isNumber(unknown.GetSpecifiedShortnames()) {
			return fmt.Errorf("--shards: %w", f.parse("-"+unknown.GetSpecifiedShortnames()))
		}
		return cmd.Parent().FlagErrorFunc()(cmd, err)
	})
}

func (f *shardsFlag) String() string { return "" }
func (f *shardsFlag) Type() string   { return "N" }

func (f *shardsFlag) Set(text string) error {
	f.given, f.next = true, len(f.flags.Args())
	if text != autoShards {
		f.next = -1
	}
	return f.parse(text)
}

func (f *shardsFlag) parse(text string) (err error) {
	if text != autoShards {
		f.rule, err = partition.ParseShards(text)
	}
	return err
}

func isNumber(text string) bool {
	_, err := strconv.Atoi(text)
	return err == nil
}

// isFollowedByNumber reports whether the argument after the flag is its value. A number always is, although it could name a namespace:
// otherwise "create --shards 8" would create the namespace 8.
func (f *shardsFlag) isFollowedByNumber(args []string) bool {
	return f.given && f.next >= 0 && f.next < len(args) && (len(args) > 1 || isNumber(args[f.next]))
}

// without returns the arguments of the command itself.
func (f *shardsFlag) without(args []string) []string {
	if !f.isFollowedByNumber(args) {
		return args
	}
	return append(args[:f.next:f.next], args[f.next+1:]...)
}

var errPlainShards = terminal.Usagef("--shards cannot be combined with --conditional=false: a plain namespace spreads over the nodes without shards")

// ruleFor returns the partition rule that the flag asks for. If it chooses the number, it says why. old is nil for a new namespace.
func (f *shardsFlag) ruleFor(ctx context.Context, term *terminal.Terminal, cluster *connect.Connection, t *topology.Topology, old *topology.Namespace) (partition.Rule, error) {
	if f.rule.IsKeyspace() {
		return f.rule, nil
	}
	need := shardNeed{
		nodes: len(t.Members()), maxNodes: t.Settings.AutoScalingGroup.MaxCapacity, vnodes: int(t.Vnodes), limitBytes: uint64(t.Settings.MaxPartitionBytes),
	}
	if old != nil {
		sizes, err := connect.NamespaceSizes(ctx, cluster, t)
		if err != nil {
			term.Warn("the number of shards is chosen without the size of the namespace: %s", err)
		}
		need.present, need.sizeBytes = old.Partition.Shards(), sizes[old.ID].Bytes
	}
	count, why := need.choose()
	term.Sayf("choosing %s: %s", display.Plural(count, "shard"), why)
	return partition.Sharded(count)
}

// shardNeed is what the number of shards follows from.
type shardNeed struct {
	// maxNodes is the max_capacity of the auto-scaling group, or 0.
	nodes, maxNodes, vnodes int
	// present is how many shards the namespace has, and sizeBytes is the size of one replica.
	present               int
	sizeBytes, limitBytes uint64
}

const (
	// The cluster is expected to grow to usualGrowth times its nodes, of which it has at least leastNodes. An auto-scaling group counts up to
	// mostGrowth times. More shards than nodes cost CPU, because fewer requests share each round.
	usualGrowth, mostGrowth, leastNodes = 2, 4, 3
	// A shard begins with at most 1/sizeParts of max_partition_bytes. It can then double before kvctl health warns.
	sizeParts = 4
)

// choose returns a number of shards, and the reason for it. The number is a multiple of the nodes, so that all run equally many shards.
func (n shardNeed) choose() (count int, why string) {
	nodes := max(n.nodes, leastNodes)
	count = usualGrowth * nodes
	why = fmt.Sprintf("the cluster has %s, and each node still gets a shard when it has grown to %d", display.Plural(n.nodes, "node"), count)
	if n.maxNodes > 0 {
		count = min(max(n.maxNodes, nodes), mostGrowth*nodes)
		why = fmt.Sprintf("the cluster has %s and scales up to %d, and each node still gets a shard when it has %d", display.Plural(n.nodes, "node"), n.maxNodes, count)
	}
	shardBytes := max(n.limitBytes/sizeParts, 1)
	if bySize := int((n.sizeBytes + shardBytes - 1) / shardBytes); bySize > count {
		count = bySize
		why = fmt.Sprintf("the namespace has %s, and a shard should begin with at most %s, a quarter of max_partition_bytes", display.SizeText(n.sizeBytes), display.SizeText(shardBytes))
	}
	count = (count + nodes - 1) / nodes * nodes
	if most := min(partition.MaxShards, n.vnodes); count > most {
		count, why = most, "that is the most that a namespace of this cluster can have"
	}
	if n.present >= count {
		return n.present, "the namespace has these already, and they are enough for its size and for the nodes; to change them, give a number"
	}
	return count, why
}

// flagsOf returns the flag that gives a namespace a partition rule.
func flagsOf(rule partition.Rule) string {
	if rule.Shards() > 0 {
		return fmt.Sprint("--shards ", rule.Shards())
	}
	return "--partition " + rule.String()
}
