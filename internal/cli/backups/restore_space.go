package backups

import (
	"cmp"
	"context"
	"fmt"

	"github.com/kvasirdb/kvasir/internal/cli/connect"
)

// checkSpace refuses a restore with n replicas that does not fit on the disks. n is 0 for the default. A user who may not see the disks
// gets no check, and the nodes interrupt the restore if need be.
func (r *restore) checkSpace(ctx context.Context, n int) error {
	v, err := connect.Fetch(ctx, r.cluster)
	if err != nil {
		return nil
	}
	bytes, err := r.from.CompressedBytes(ctx, r.point.Namespace, []byte(r.prefix))
	if err != nil {
		return err
	}
	disks := v.Disks()
	demand := disks.Namespace(cmp.Or(n, v.Topology.AutomaticN()), r.kind().Rule, uint64(bytes))
	if err := disks.Check(demand); err != nil {
		return fmt.Errorf("namespace %s cannot be restored: %w", r.point.Namespace.Name, err)
	}
	return nil
}
