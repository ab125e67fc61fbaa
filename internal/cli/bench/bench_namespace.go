package bench

import (
	"context"
	"crypto/rand"
	"errors"
	"strings"
	"time"

	"google.golang.org/grpc/codes"

	"github.com/kvasirdb/kvasir/internal/cli/connect"
	"github.com/kvasirdb/kvasir/internal/cli/terminal"
	"github.com/kvasirdb/kvasir/internal/console/view"
	"github.com/kvasirdb/kvasir/internal/core/topology"
	"github.com/kvasirdb/kvasir/internal/transport/kverror"
	adminv1 "github.com/kvasirdb/kvasir/proto/kvasir/admin/v1"
)

// BenchPrefix begins the names of the namespaces that benches create.
const BenchPrefix = "kvctl-bench-"

// createBenchNamespace creates a namespace for one bench, and returns its unique name. It has the settings of the
// namespace default, so that the results are the same as there.
func createBenchNamespace(ctx context.Context, cluster *connect.Connection) (string, error) {
	t, err := cluster.FormedTopology(ctx)
	if err != nil {
		return "", err
	}
	model, err := connect.NamespaceOf(t, topology.DefaultNamespace)
	if err != nil {
		return "", err
	}
	name, settings := BenchPrefix+strings.ToLower(rand.Text()[:8]), view.SettingsLike(model.Proto())
	settings.Conditional = nil
	if feed := model.Feed; feed.On() {
		settings.FeedMs, settings.FeedValues = new(uint64(feed.Keep.Milliseconds())), new(!feed.KeysOnly)
	}
	_, err = cluster.Leader().CreateNamespace(ctx, &adminv1.CreateNamespaceRequest{Name: name, Settings: settings})
	if err == nil {
		return name, nil
	}
	why := terminal.Reworded(err, "cannot create a namespace for the bench: %s. "+
		"To measure in an existing namespace, which keeps the records, use -n NAME", err)
	if kverror.AsError(err).NothingDone() {
		return "", why
	}
	return "", errors.Join(why, dropBenchNamespace(cluster, name)) // it may have been created in spite of the error
}

const (
	// dropPatience is how long a bench tries to drop its namespace, because the orchestrators may be electing a
	// leader. dropPause is the time between two attempts.
	dropPatience = 10 * time.Second
	dropPause    = 200 * time.Millisecond
)

// dropBenchNamespace drops the namespace of a bench, even after an interrupt, which has ended all other contexts.
func dropBenchNamespace(cluster *connect.Connection, name string) error {
	ctx, cancel := context.WithTimeout(context.Background(), dropPatience)
	defer cancel()
	for {
		_, err := cluster.Leader().DropNamespace(ctx, &adminv1.DropNamespaceRequest{Name: name})
		e := kverror.AsError(err)
		if err == nil || e.Code == codes.NotFound { // an earlier attempt, whose answer was lost, has dropped it
			return nil
		}
		if e.Code != codes.Unavailable && e.Code != codes.DeadlineExceeded || !terminal.Sleep(ctx, dropPause) {
			return terminal.Reworded(err, "cannot drop the namespace %s with the records of the bench: %s. Drop it with: kvctl namespace drop %s --yes",
				name, err, name)
		}
	}
}
