package backup

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"time"

	"google.golang.org/grpc/status"

	"github.com/kvasirdb/kvasir/client"
	"github.com/kvasirdb/kvasir/internal/client/clientopt"
	"github.com/kvasirdb/kvasir/internal/core/topology"
	adminv1 "github.com/kvasirdb/kvasir/proto/kvasir/admin/v1"
)

// origin is the namespace of a cluster that a Namespace is read from. prepare may change it between two attempts.
type origin struct {
	cluster   *Cluster
	namespace *topology.Namespace
	// regions is nil unless only these are read.
	regions []string
}

// ErrUnreachable is the error for a namespace of which the replicas that answer may lack acknowledged writes.
var ErrUnreachable = errors.New("too few replicas answer to read every acknowledged write")

const probeTimeout = 5 * time.Second

func (o *origin) sayf(format string, args ...any) {
	if o != nil {
		o.cluster.Say(fmt.Sprintf(format, args...))
	}
}

// Probe returns ErrUnreachable within seconds if a namespace cannot be read now. Its feed would wait for minutes before it fails.
func (ns *Namespace) Probe(ctx context.Context) error {
	o := ns.origin
	if o == nil || ns.Feed == nil && readsCopies(o.namespace) && o.copiesAnswer(ctx) {
		return nil
	}
	return o.probe(ctx, readQuorum(o.namespace))
}

// probed is a range that costs nothing to read, although each vnode has to answer.
var probed = client.Range{End: []byte{0, 0}, KeysOnly: true}

func (o *origin) probe(ctx context.Context, quorum string) error {
	ctx, cancel := context.WithTimeout(ctx, probeTimeout)
	defer cancel()
	_, _, err := o.cluster.Client.ScanPage(ctx, probed, nil, client.Namespace(o.namespace.Name), client.R(quorum), clientopt.ScanFallback(clientopt.FallbackComplete), clientopt.Raw())
	if errors.Is(err, client.ErrUnavailable) || errors.Is(err, client.ErrTimeout) {
		return fmt.Errorf("%w: %w", ErrUnreachable, err)
	}
	return nil // the scan reports other errors
}

func (o *origin) copiesAnswer(ctx context.Context) bool {
	ctx, cancel := context.WithTimeout(ctx, probeTimeout)
	defer cancel()
	for _, err := range o.cluster.Client.ReportRows(ctx, client.Report{}, client.RowOptions{}, client.Namespace(o.namespace.Name)) {
		return err == nil
	}
	return true
}

// prepare returns nil if a namespace should be read now. earlier is why the first attempt has failed, or nil before that attempt.
func (ns *Namespace) prepare(ctx context.Context, earlier error) error {
	o := ns.origin
	if o == nil {
		return earlier
	}
	err := ns.Probe(ctx)
	switch {
	case err == nil:
	case earlier == nil:
		o.sayf("namespace %s cannot be backed up now, and is tried once more at the end: %s", ns.Name, err)
	case !errors.Is(err, client.ErrUnavailable):
		return nil // the replicas may only be slow, and the scan has more patience
	case o.cluster.Reachable:
		if o.regions = o.reachableRegions(ctx); o.regions != nil {
			ns.Regions, ns.Feed = o.regions, nil
			return nil
		}
	}
	return err
}

// reachableRegions returns the regions whose live replicas have every write that was acknowledged there. A conditional namespace has none:
// a minority of its replicas cannot tell which writes have taken effect.
func (o *origin) reachableRegions(ctx context.Context) (regions []string) {
	for region := range o.namespace.Layout.Regions(o.namespace.N) {
		if !o.namespace.Conditional && o.probeRegion(ctx, region) == nil {
			regions = append(regions, region)
		}
	}
	return regions
}

func (o *origin) probeRegion(ctx context.Context, region string) error {
	ns := o.namespace
	slots := ns.Layout.Slots(region, ns.N).Len()
	return o.probe(ctx, fmt.Sprintf("%d@%s", slots-min(slots, ns.LeastWrites(), ns.W.Need(slots))+1, region))
}

// TurnFeedOn gives a namespace a feed with values, and returns the namespace. A feed without values keeps its retention.
func TurnFeedOn(ctx context.Context, leader adminv1.ControlServiceClient, ns *topology.Namespace, keep time.Duration) (*topology.Namespace, error) {
	ctx, cancel := context.WithTimeout(ctx, 30*time.Second)
	defer cancel()
	keep = cmp.Or(ns.Feed.Keep, keep)
	resp, err := leader.UpdateNamespace(ctx, &adminv1.UpdateNamespaceRequest{
		Name: ns.Name, IfChangedEpoch: ns.ChangedEpoch, Settings: &adminv1.NamespaceSettings{FeedMs: new(uint64(keep.Milliseconds())), FeedValues: new(true)},
	})
	if err != nil {
		return nil, fmt.Errorf("the feed cannot be turned on: %s\nTo turn it on, run kvctl namespace set %s --feed %s --feed-values",
			status.Convert(err).Message(), ns.Name, keep)
	}
	changed, err := topology.NamespaceFromProto(resp.GetNamespace())
	return &changed, err
}
