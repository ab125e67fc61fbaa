package settings

import (
	"cmp"
	"context"
	"fmt"
	"io"
	"maps"
	"slices"
	"strings"
	"time"

	"golang.org/x/sync/errgroup"
	"google.golang.org/grpc/codes"

	"github.com/kvasirdb/kvasir/client"
	"github.com/kvasirdb/kvasir/internal/cli/connect"
	"github.com/kvasirdb/kvasir/internal/cli/terminal"
	"github.com/kvasirdb/kvasir/internal/client/clientopt"
	"github.com/kvasirdb/kvasir/internal/core/parse"
	"github.com/kvasirdb/kvasir/internal/core/partition"
	"github.com/kvasirdb/kvasir/internal/core/quorum"
	"github.com/kvasirdb/kvasir/internal/core/space"
	"github.com/kvasirdb/kvasir/internal/core/topology"
	"github.com/kvasirdb/kvasir/internal/present/display"
	"github.com/kvasirdb/kvasir/internal/present/view"
	"github.com/kvasirdb/kvasir/internal/transport/kverror"
	adminv1 "github.com/kvasirdb/kvasir/proto/kvasir/admin/v1"
)

// forecast is what a conversion would need and change.
type forecast struct {
	*conversion
	// bytes is the size of one replica, or 0 if that is not known. records is set by scan.
	bytes, records uint64
	scanTook       time.Duration
	// partitions has the sizes of the largest ones, which may be too small by up to slack.
	partitions map[string]uint64
	slack      uint64
	// free is the least free space of a node, or 0 if that is not known.
	free     uint64
	freeNode string
	disks    *space.Cluster
	// obstacles are sentences that say why the conversion would fail.
	obstacles []string
	// down has the incarnations of the nodes that the orchestrators cannot reach.
	down map[uint64]bool
	load observation
}

func (c *conversion) newForecast(ctx context.Context) *forecast {
	f := &forecast{conversion: c, down: map[uint64]bool{}}
	f.disks = space.Of(c.t, func(uint64) *adminv1.NodeStatus { return nil })
	if v, err := connect.Fetch(ctx, c.cluster); err == nil { // a user who only manages the namespace learns neither
		f.disks = v.Disks()
		for _, n := range v.All() {
			_, f.down[n.Incarnation] = n.UnhealthySince()
			if free := n.Status.GetDiskAvailableBytes(); n.Role == topology.Data && free > 0 && (f.free == 0 || free < f.free) {
				f.free, f.freeNode = free, n.Name
			}
		}
	}
	return f
}

// room returns how much a node may need for the copy.
func (f *forecast) room() uint64 {
	return slices.Max(append(slices.Collect(maps.Values(f.demand())), 0))
}

// demand returns the disk space for the copy. Its largest partition may be on any node.
func (f *forecast) demand() space.Demand {
	largest := f.disks.OnDisk(slices.Max(append(slices.Collect(maps.Values(f.partitions)), 0)))
	demand := f.disks.Namespace(f.old.N, f.wanted.Partition, f.disks.OnDisk(f.bytes))
	for node, bytes := range demand {
		demand[node] = max(bytes, largest)
	}
	return demand
}

// check returns an error if the conversion cannot succeed, or would break the requests that are running. It reads the records only if a partition may be too large.
func (f *forecast) check(ctx context.Context) error {
	sizes, err := connect.NamespaceSizes(ctx, f.cluster, f.t)
	if err != nil {
		f.term.Warn("the disk space for the copy was not checked: %s", err)
	}
	if f.bytes = sizes[f.old.ID].Bytes; f.wanted.Partition.Groups() && f.bytes > uint64(f.t.Settings.MaxPartitionBytes) {
		if err := f.scan(ctx); err != nil {
			return err
		}
	}
	if err := f.refusal(); err != nil || f.force || !f.mayBreak() {
		return err
	}
	if err := f.observeLoad(ctx); err != nil {
		return terminal.Reworded(err, "%s; nothing was changed: try again, or add --force to convert without knowing which requests would fail", err)
	}
	return f.breakage()
}

func (f *forecast) refusal() error {
	obstacles := f.obstacles
	if err := f.disks.Check(f.demand()); err != nil {
		obstacles = append(obstacles, err.Error())
	}
	if len(obstacles) == 0 {
		return nil
	}
	return kverror.Errorf(codes.FailedPrecondition, topology.ReasonCannotConvert, "namespace %s cannot be converted: %s", f.old.Name, strings.Join(obstacles, "; "))
}

// changes returns sentences about what applications will notice.
func (f *forecast) changes() (out []string) {
	if f.wanted.Conditional && !f.old.Conditional && (f.old.W != quorum.Majority || f.old.R != quorum.Majority) {
		out = append(out, fmt.Sprintf("W and R go from %s and %s to quorum, as in every conditional namespace", f.old.W, f.old.R))
	}
	if f.old.IsOnePartition() && f.wanted.IsSharded() {
		out = append(out, "commands and scripts that use keys of several shards continue to work, but take more CPU and time")
	}
	if f.old.HasHeads() && !f.wanted.Partition.IsKeyspace() {
		out = append(out, "commands and scripts that use keys of several partitions become slower, and some fail")
	}
	if f.old.Partition.Groups() && !f.wanted.Partition.IsKeyspace() {
		out = append(out, "the scans of a transaction must then stay within one partition of the new rule")
	}
	return out
}

// maxCounted bounds the partitions whose sizes a scan keeps, as in the algorithm of Misra and Gries.
const maxCounted = 100_000

// scan reads all records, and finds the largest partitions and what does not fit.
func (f *forecast) scan(ctx context.Context) error {
	c, err := f.cluster.OpenClient(ctx, f.cluster.Timeout)
	if err != nil {
		return err
	}
	defer c.Close()
	f.term.Sayf("reading the records of namespace %s", f.old.Name)
	began, unfit, owner := time.Now(), 0, []byte(nil)
	f.bytes, f.partitions = 0, map[string]uint64{}
	for r, err := range c.Scan(ctx, client.Range{}, client.Namespace(f.old.Name), clientopt.Raw(), client.NoSnapshot()) {
		if err != nil {
			return err
		}
		key, size := r.Key, uint64(len(r.Key)+len(r.Value))
		if !f.old.HasHeads() || !partition.IsPage(key) {
			f.records++
		} else if _, number := partition.SplitPageKey(key); number == partition.OwnerPage || partition.IsTimer(key) {
			key, owner = r.Value, r.Value
		} else {
			key = owner
		}
		if why := f.old.Unfit(f.wanted, r.Key, r.Value); why != "" {
			if unfit++; unfit == 1 {
				f.obstacles = append(f.obstacles, fmt.Sprintf("key %s %s", parse.Quote(string(key)), why))
			}
		}
		if f.bytes += size; f.wanted.Partition.Groups() {
			p, _ := f.wanted.Partition.Of(key)
			f.count(string(p), size)
		}
	}
	if f.scanTook = time.Since(began); unfit > 1 {
		f.obstacles = append(f.obstacles, display.Plural(unfit-1, "further key")+" would be refused")
	}
	if largest := f.largest(); len(largest) > 0 && f.partitions[largest[0]] > uint64(f.t.Settings.MaxPartitionBytes) {
		f.obstacles = append(f.obstacles, f.tooLarge(f.partitions[largest[0]]))
	}
	return nil
}

// tooLarge returns the obstacle of a partition that would exceed its limit.
func (f *forecast) tooLarge(sizeBytes uint64) string {
	size, limit := display.SizeText(sizeBytes), display.SizeText(uint64(f.t.Settings.MaxPartitionBytes))
	switch {
	case f.wanted.IsSharded():
		return fmt.Sprintf("a shard would have %s, and max_partition_bytes is %s: choose more shards, or give --shards no number", size, limit)
	case f.wanted.Conditional:
		return fmt.Sprintf("a partition would have %s, and max_partition_bytes is %s: spread the keys with --shards", size, limit)
	}
	return fmt.Sprintf("a partition would have %s, and max_partition_bytes is %s: choose a finer rule, as with --partition tag", size, limit)
}

// partitionText names a partition of the wanted rule.
func (f *forecast) partitionText(key string) string {
	if f.wanted.IsSharded() {
		return fmt.Sprint("shard ", view.ShardOfPartition(f.wanted.Partition, []byte(key)))
	}
	return cmp.Or(strings.TrimPrefix(parse.Quote(key), `""`), "(all keys)")
}

func (f *forecast) count(p string, size uint64) {
	if f.partitions[p] += size; len(f.partitions) <= maxCounted {
		return
	}
	median := slices.Sorted(maps.Values(f.partitions))[maxCounted/2]
	maps.DeleteFunc(f.partitions, func(_ string, size uint64) bool { return size <= median })
	f.slack += median
}

// largest returns the keys of the five largest partitions.
func (f *forecast) largest() []string {
	keys := slices.SortedFunc(maps.Keys(f.partitions), func(a, b string) int { return cmp.Or(cmp.Compare(f.partitions[b], f.partitions[a]), cmp.Compare(a, b)) })
	return keys[:min(len(keys), 5)]
}

// times returns how long the conversion takes on an idle cluster, and on a busy one. The factors were measured against a scan.
func (f *forecast) times() (idle, busy time.Duration) {
	const switchTime, writeFactor, roundTime, restFactor = 8 * time.Second, 4, 200 * time.Microsecond, 12
	work := writeFactor * f.scanTook
	if f.old.Conditional && !f.wanted.HasHeads() { // the records of a plain one need no rounds
		work += time.Duration(f.records) * roundTime
	}
	return (switchTime + work).Round(time.Second), (switchTime + restFactor*work).Round(time.Second)
}

// print prints the forecast. The error says if the conversion would be refused.
func (f *forecast) print(ctx context.Context) error {
	var both errgroup.Group
	both.Go(func() error { return f.observeLoad(ctx) })
	if err := cmp.Or(f.scan(ctx), both.Wait()); err != nil {
		return err
	}
	idle, busy := f.times()
	partitions, crossings := display.NewTable("LARGEST PARTITIONS", ">SIZE"), display.NewTable("CROSSES PARTITIONS", ">TIMES", "AS WITH", "WOULD")
	doc := display.Object{
		"namespace", f.old.Name, "from", f.old.KindText(), "to", f.wanted.KindText(), "keys", f.records, "bytes", f.bytes, "room_per_node_bytes", f.room(),
		"least_free_bytes,omitempty", f.free, "idle_ms", idle.Milliseconds(), "busy_ms", busy.Milliseconds(), "changes", f.changes(), "obstacles", f.obstacles,
		"largest_partitions", topology.Convert(f.largest(), func(p string) display.Object {
			partitions.Add(f.partitionText(p), display.SizeText(f.partitions[p]))
			return display.Object{"partition", p, "bytes", f.partitions[p], "uncertain_bytes,omitempty", f.slack}
		}),
		"working_partition,omitempty", f.workingRule(), "observed_commands", f.load.commands, "crossings", topology.Convert(f.load.crossings, func(c *adminv1.SampleCrossingsResponse_Crossing) display.Object {
			keys, would := topology.Convert(c.Keys, func(key []byte) string { return parse.Quote(string(key)) }), "work, but as a transaction, which is slower"
			if c.Failure != "" {
				would = "FAIL: " + c.Failure
			}
			crossings.Add(c.Command, display.CountText(c.Count), strings.Join(keys, " "), would)
			return display.Object{"command", c.Command, "count", c.Count, "keys", keys, "failure,omitempty", c.Failure}
		}),
	}
	return cmp.Or(f.term.Print(doc, func(w io.Writer) {
		room := "about " + display.SizeText(f.room()) + " more on a node, until the former records are dropped"
		if f.free > 0 {
			room += fmt.Sprintf("; %s has least, with %s free", f.freeNode, display.SizeText(f.free))
		}
		fields := []string{
			"namespace", fmt.Sprintf("%s, from %s to %s", f.old.Name, f.old.KindText(), f.wanted.KindText()),
			"records", fmt.Sprintf("%s, %s", display.Plural(f.records, "key"), display.SizeText(f.bytes)), "room", room,
			"time", fmt.Sprintf("about %s, or %s under load; requests then wait for about a second", display.DurationText(idle), display.DurationText(busy)),
		}
		for _, change := range f.changes() {
			fields = append(fields, "changes", change)
		}
		if f.mayCross() {
			fields = append(fields, "observed", fmt.Sprintf("%s in %s; what runs less often is not shown", display.Plural(f.load.commands, "command"), display.DurationText(f.observe)))
		}
		display.Fields(w, fields...)
		partitions.WriteBelow(w)
		crossings.WriteBelow(w)
	}), f.refusal(), f.breakage())
}
