package backups

import (
	"context"
	"time"

	"github.com/kvasirdb/kvasir/internal/backup"
	"github.com/kvasirdb/kvasir/internal/cli/connect"
	"github.com/kvasirdb/kvasir/internal/cli/terminal"
	"github.com/kvasirdb/kvasir/internal/core/topology"
)

// What the tests in package backups_test use.
type RestoreFlags = restoreFlags

var RestoreOvertaken = restoreOvertaken
var ParseMoment = parseMoment

func DropReplaced(ctx context.Context, term *terminal.Terminal, cluster *connect.Connection, timeout time.Duration) error {
	r := &restore{term: term, cluster: cluster, selection: &backup.Selection{}, timeout: timeout}
	return r.dropReplaced(ctx, topology.FoundingNamespaceID, topology.DefaultNamespace)
}
