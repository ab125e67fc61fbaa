package links

import (
	"cmp"
	"context"

	"github.com/kvasirdb/kvasir/internal/cli/connect"
)

// checkStandbyFits refuses a new standby that does not fit on the disks of its cluster. If a size is not available, the standby is
// added, and its copier pauses if need be.
func checkStandbyFits(ctx context.Context, own, peer *side, namespace string) error {
	source := own.t.Namespace(namespace)
	sizes, sizesErr := connect.NamespaceSizes(ctx, own.Connection, own.t)
	here, hereErr := connect.Fetch(ctx, own.Connection)
	there, thereErr := connect.Fetch(ctx, peer.Connection)
	if source == nil || cmp.Or(sizesErr, hereErr, thereErr) != nil {
		return nil
	}
	n := there.Topology.AutomaticN()
	if target := there.Topology.Namespace(namespace); target != nil {
		n = target.N
	}
	bytes := here.Disks().OnDisk(sizes[source.ID].Bytes)
	disks := there.Disks()
	if err := disks.Check(disks.Namespace(n, source.Partition, bytes)); err != nil {
		return peer.named(err)
	}
	return nil
}
