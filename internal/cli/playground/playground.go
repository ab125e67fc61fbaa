// Package playground creates the namespace that a development cluster comes with, and lets it give way to scripts that do not know of it
// while it is unused. It has no commands, and never drops a namespace that has records.
package playground

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"google.golang.org/grpc/codes"

	"github.com/kvasirdb/kvasir/internal/cli/connect"
	"github.com/kvasirdb/kvasir/internal/cli/database0"
	"github.com/kvasirdb/kvasir/internal/cli/terminal"
	"github.com/kvasirdb/kvasir/internal/core/topology"
	"github.com/kvasirdb/kvasir/internal/tools/devcluster"
	"github.com/kvasirdb/kvasir/internal/transport/kverror"
	adminv1 "github.com/kvasirdb/kvasir/proto/kvasir/admin/v1"
)

const (
	name = topology.PlaygroundNamespace
	// setAside is the name of the playground while it is being replaced.
	setAside = name + "-replaced"
	// feed is how long the playground keeps its changes.
	feed = 24 * time.Hour
)

// On a busy machine, a process that is ready may still miss the leader's question for its version.
const (
	createAttempts = 5
	createPause    = 200 * time.Millisecond
)

// Create creates the playground, and waits until the nodes serve it. A namespace of its name stays as it is, unless the cluster was
// founded with it as database 0: then it gets the feed.
func Create(ctx context.Context, cluster *connect.Connection, isDatabase0 bool) error {
	settings := &adminv1.NamespaceSettings{Conditional: new(true), FeedMs: new(uint64(feed.Milliseconds()))}
	create := func() (epoch uint64, _ error) {
		if isDatabase0 {
			resp, err := cluster.Leader().UpdateNamespace(ctx, &adminv1.UpdateNamespaceRequest{Name: name, Settings: settings})
			return resp.GetEpoch(), err
		}
		settings.Partition = new("none") // as one Redis database
		resp, err := cluster.Leader().CreateNamespace(ctx, &adminv1.CreateNamespaceRequest{Name: name, Settings: settings})
		return resp.GetEpoch(), err
	}
	for attempt := 1; ; attempt++ {
		epoch, err := create()
		switch e := kverror.AsError(err); {
		case err == nil:
			return cluster.AwaitEpoch(ctx, epoch)
		case e.Code == codes.AlreadyExists:
			return nil
		case e.Reason != kverror.ReasonNoAnswer || attempt == createAttempts || !terminal.Sleep(ctx, createPause):
			return err
		}
	}
}

// Original reports whether a namespace is the playground that kvctl dev has created. The topology has no field for that.
// So it is recognized as the first namespace that was added to a cluster on one machine, with
// the name and the settings that Create gives it.
func Original(t *topology.Topology, ns *topology.Namespace) bool {
	const last = database0.ID + 1 // the cluster may have been founded with a database 0
	elsewhere := func(n topology.Node) bool { return !strings.HasPrefix(n.Address, devcluster.Host+":") }
	return ns != nil && ns == t.Playground() && ns.ID <= last && ns.Feed.FromCreation && ns.Feed.Keep == feed &&
		!slices.ContainsFunc(t.Nodes, elsewhere)
}

// Unused reports whether a namespace is the original playground, and has no records.
func Unused(ctx context.Context, cluster *connect.Connection, t *topology.Topology, ns *topology.Namespace) bool {
	return Original(t, ns) && ns.Name != t.Database0() && cluster.IsEmpty(ctx, name)
}

// Claim calls take, which gives a name to a namespace. If the unused playground has that name, it is replaced: scripts that create
// a namespace playground of their own are older than the one of kvctl dev.
//
// The playground is first renamed, and dropped only if it is still empty once no node writes to it. If take fails, it gets its
// name back.
func Claim(ctx context.Context, cluster *connect.Connection, wanted string, take func() error) error {
	refusal := take()
	if refusal == nil || wanted != name || kverror.AsError(refusal).Code != codes.AlreadyExists {
		return refusal
	}
	if t, err := cluster.Topology(ctx); err != nil || !Unused(ctx, cluster, t, t.Playground()) {
		return refusal
	}
	renamed, err := cluster.Leader().RenameNamespace(ctx, &adminv1.RenameNamespaceRequest{Name: name, To: setAside})
	if err != nil {
		return refusal
	}
	if cluster.AwaitEpoch(ctx, renamed.GetEpoch()) == nil && cluster.IsEmpty(ctx, setAside) {
		refusal = take()
	}
	ctx = context.WithoutCancel(ctx)
	if refusal != nil {
		_, err = cluster.Leader().RenameNamespace(ctx, &adminv1.RenameNamespaceRequest{Name: setAside, To: name})
	} else {
		_, err = cluster.Leader().DropNamespace(ctx, &adminv1.DropNamespaceRequest{Name: setAside})
	}
	if err != nil {
		err = fmt.Errorf("the namespace %s of kvctl dev is left under the name %s: %w", name, setAside, err)
		return errors.Join(refusal, err)
	}
	return refusal
}
