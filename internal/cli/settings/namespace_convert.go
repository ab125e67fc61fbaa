package settings

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/spf13/cobra"
	"google.golang.org/grpc/codes"
	"google.golang.org/protobuf/proto"

	"github.com/kvasirdb/kvasir/internal/cli/connect"
	"github.com/kvasirdb/kvasir/internal/cli/operation"
	"github.com/kvasirdb/kvasir/internal/cli/terminal"
	"github.com/kvasirdb/kvasir/internal/core/topology"
	"github.com/kvasirdb/kvasir/internal/transport/kverror"
	adminv1 "github.com/kvasirdb/kvasir/proto/kvasir/admin/v1"
)

// conversion is the part of kvctl namespace set that gives a namespace another kind.
type conversion struct {
	term    *terminal.Terminal
	cluster *connect.Connection
	request adminv1.ConvertNamespaceRequest
	redis   bool
	shards  shardsFlag
	force   bool
	observe time.Duration
	// old is the namespace in t, and wanted is what it becomes.
	t           *topology.Topology
	old, wanted *topology.Namespace
}

func (c *conversion) addFlags(cmd *cobra.Command) {
	l := cmd.Flags()
	l.BoolVar(&c.redis, "redis", false, "convert the namespace to the kind redis; an existing partition rule stays")
	l.BoolVar(&c.request.Conditional, "conditional", false, "convert the namespace so that writes can have conditions")
	l.StringVar(&c.request.Partition, "partition", "", "convert the namespace to another partition `RULE`: key, prefix:SEPARATOR:COUNT, tag or none")
	c.shards.addTo(cmd, "convert the namespace to this many shards, 1 to 256; 1 is one partition")
	l.BoolVar(&c.request.DryRun, "dry-run", false, "show what a conversion would change, and change nothing")
	l.Var(terminal.DurationFlag(&c.observe, 10*time.Second, time.Second), "observe", "how long to observe the requests before a conversion that could break some")
	l.BoolVar(&c.force, "force", false, "convert the namespace even if requests that are in use would fail")
}

// parse reports whether the flags ask for a conversion. others has the other settings.
func (c *conversion) parse(cmd *cobra.Command, name string, others *adminv1.UpdateNamespaceRequest) (bool, error) {
	r, set := &c.request, others.GetSettings()
	r.Name = name
	switch converts := c.redis || r.Conditional || r.Partition != "" || c.shards.given; {
	case cmd.Flags().Changed("conditional") && !r.Conditional && c.shards.given:
		return false, errPlainShards
	case cmd.Flags().Changed("conditional") && !r.Conditional:
		set.Conditional = new(false) // the cluster says why that cannot be
		return false, nil
	case r.DryRun && (!converts || proto.Size(set) > 0):
		return false, terminal.Usagef("--dry-run is only for --redis, --conditional, --shards and --partition: leave the other settings out")
	case c.force && !converts:
		return false, terminal.Usagef("--force is only for --redis, --conditional, --shards and --partition")
	case c.redis && r.Partition == "key":
		return false, errRedisByKey
	case converts:
		return true, checkCombinable(topology.NamespaceSettingsFromProto(set))
	default:
		return false, nil
	}
}

// checkCombinable returns an error if some settings cannot be changed by the command that converts a namespace.
func checkCombinable(set topology.NamespaceSettings) error {
	apart := slices.DeleteFunc(topology.NamespaceSettingRows(), func(k topology.NamespaceSetting) bool {
		return k.Change != topology.ChangedApart && k.Change != topology.ChangedAfterCreation
	})
	if set.ReadOnly != nil && !*set.ReadOnly {
		set.ReadOnly = nil // allowing writes needs no waiting
	}
	if !slices.ContainsFunc(apart, func(k topology.NamespaceSetting) bool { return k.IsIn(&set) }) {
		return nil
	}
	names := flagNames(apart)
	last := len(names) - 1
	return terminal.Usagef("a conversion cannot be combined with %s or %s: run one command after the other", strings.Join(names[:last], ", "), names[last])
}

var errRedisByKey = terminal.Usagef("--redis cannot be combined with --partition key: with tag, each key without a tag is a partition by itself")

func (c *conversion) run(ctx context.Context, others *adminv1.UpdateNamespaceRequest, wait bool) error {
	dryRun := c.request.DryRun
	if err := c.ask(ctx); err != nil {
		return err
	}
	if c.old.Conditional == c.wanted.Conditional && c.old.Partition == c.wanted.Partition {
		return c.keepKind(ctx, dryRun, others)
	}
	f := c.newForecast(ctx)
	if dryRun {
		if err := c.setOthers(ctx, others); err != nil { // it has no settings then, and only checks --if-changed-epoch
			return err
		}
		return f.print(ctx)
	}
	if c.t.Replacement(c.old.ID) == nil { // otherwise the command only waits for the conversion that is running
		if err := f.check(ctx); err != nil {
			return err
		}
	}
	if err := c.setOthers(ctx, others); err != nil {
		return err
	}
	for _, warning := range f.changes() {
		c.term.Warn("%s", warning)
	}
	c.request.DryRun, c.request.TotalBytes, c.request.Feed = false, f.bytes, c.redis && others.GetSettings().FeedMs == nil
	resp, err := c.cluster.Leader().ConvertNamespace(ctx, &c.request)
	if err != nil || resp.GetOperation() == nil { // another command has been faster
		return err
	}
	if err = operation.Print(ctx, c.term, c.cluster, resp.GetOperation(), wait); err != nil && kverror.AsError(err).Code == codes.PermissionDenied {
		return c.awaitAsManager(ctx)
	} else if err != nil || !wait {
		return err
	}
	return c.awaitNodes(ctx)
}

// setOthers changes the settings that need no conversion. It comes after all checks, so that a refused command changes nothing.
func (c *conversion) setOthers(ctx context.Context, others *adminv1.UpdateNamespaceRequest) error {
	if others.GetIfChangedEpoch() == 0 && proto.Size(others.GetSettings()) == 0 {
		return nil
	}
	_, err := c.cluster.Leader().UpdateNamespace(ctx, others)
	return err
}

// awaitAsManager waits for the end without the right to see operations.
func (c *conversion) awaitAsManager(ctx context.Context) error {
	var last *adminv1.ConvertNamespaceResponse
	c.request.DryRun = true
	if err := c.term.Follow(ctx, operation.FollowEvery, time.Time{}, func() (_ string, err error) {
		if last, err = c.cluster.Leader().ConvertNamespace(ctx, &c.request); err != nil {
			return operation.WaitingForOrchestrators(ctx, err)
		} else if last.GetOperation() == nil {
			return "", nil
		}
		return fmt.Sprintf("operation %d converts namespace %s", last.GetOperation().GetId(), c.old.Name), nil
	}); err != nil {
		return err
	}
	if last.GetNamespace().GetId() == c.old.ID {
		return fmt.Errorf("the conversion of namespace %s was aborted: an operator sees why with kvctl operation ls", c.old.Name)
	}
	return printChanged(c.term, "converted", last.GetNamespace(), last.GetNamespace().GetChangedEpoch(), nil, nil)
}

// ask learns what the namespace is, and what it would become.
func (c *conversion) ask(ctx context.Context) (err error) {
	r := &c.request
	if c.t, err = c.cluster.FormedTopology(ctx); err != nil {
		return err
	}
	if c.old, err = connect.NamespaceOf(c.t, r.Name); err != nil {
		return err
	}
	if c.shards.given {
		rule, err := c.shards.ruleFor(ctx, c.term, c.cluster, c.t, c.old)
		if err != nil {
			return err
		}
		r.Partition = rule.String()
		c.redis = c.redis || !c.old.HasHeads() // a namespace of that kind keeps its feed as it is
	}
	if r.Conditional, r.Feed, r.DryRun = r.Conditional || c.redis, c.redis, true; c.redis && r.Partition == "" && !c.old.Partition.Groups() {
		r.Partition = "none"
	}
	resp, err := c.cluster.Leader().ConvertNamespace(ctx, r)
	if err != nil {
		return err
	}
	wanted, err := topology.NamespaceFromProto(resp.GetNamespace())
	c.wanted = &wanted
	return err
}

// keepKind is for a namespace that needs no conversion. It gets the other settings, and the feed of --redis if it lacks that, in one change.
func (c *conversion) keepKind(ctx context.Context, dryRun bool, others *adminv1.UpdateNamespaceRequest) error {
	set := others.GetSettings()
	if c.redis && !c.old.Feed.On() && !dryRun && set.FeedMs == nil {
		set.FeedMs = new(uint64(topology.RedisFeed.Milliseconds()))
		set.FeedValues = cmp.Or(set.FeedValues, new(!c.old.Limits.Evict))
	}
	if proto.Size(set) == 0 && others.GetIfChangedEpoch() == 0 {
		return printChanged(c.term, "no conversion is needed for", c.wanted.Proto(), c.t.Epoch, nil, nil)
	}
	resp, err := c.cluster.Leader().UpdateNamespace(ctx, others)
	if err != nil {
		return err
	}
	return printChanged(c.term, "changed", resp.GetNamespace(), resp.GetEpoch(), resp.GetWarnings(), nil)
}

// awaitNodes returns when the nodes know of the switch, and says what is left to do.
func (c *conversion) awaitNodes(ctx context.Context) error {
	v, err := connect.FetchSettled(ctx, c.cluster)
	if err != nil {
		return fmt.Errorf("the namespace is converted, but the cluster does not answer: %w", err)
	}
	if before := v.Topology.NamespaceByID(c.old.ID); before != nil && before.Name != c.old.Name {
		c.term.Sayf("the former records take disk space until you run: kvctl namespace drop %s", before.Name)
	}
	return nil
}
