package node

import (
	"fmt"
	"time"

	"github.com/kvasirdb/kvasir/internal/node/replica"
	adminv1 "github.com/kvasirdb/kvasir/proto/kvasir/admin/v1"
)

// limitations returns what the node does not do at present although it serves. Each reason continues a
// sentence that begins with the name of the node.
func (n *Node) limitations() (out []*adminv1.Limitation) {
	limit := func(kind adminv1.Limitation_Kind, format string, args ...any) {
		out = append(out, &adminv1.Limitation{Kind: kind, Reason: fmt.Sprintf(format, args...)})
	}
	if why := n.diskFull(); why != "" {
		limit(adminv1.Limitation_KIND_STORES_NO_VALUES, "%s", why)
	}
	switch offset, _ := n.clock.Offset(); {
	case n.clock.MayJudge() != nil:
		limit(adminv1.Limitation_KIND_COORDINATES_NO_READS, "has stopped coordinating: %s", n.clock.Problem())
		limit(adminv1.Limitation_KIND_COORDINATES_NO_WRITES, "has stopped coordinating: %s", n.clock.Problem())
	case n.clock.MayCoordinate() != nil:
		limit(adminv1.Limitation_KIND_COORDINATES_NO_WRITES, "has stopped coordinating writes: %s", n.clock.Problem())
	case offset > replica.MaxFirstHandAhead*time.Millisecond:
		limit(adminv1.Limitation_KIND_COORDINATES_NO_WRITES, "cannot coordinate writes, for the other replicas refuse versions from the future: %s", n.clock.Problem())
	}
	if refused := n.coordinator.Refused(); refused > 0 {
		limit(adminv1.Limitation_KIND_OVERLOADED, "is overloaded: it refused %d requests in the last 10 to 20 s", refused)
	}
	return out
}

// diskFull returns why the node stores no new values, or "".
func (n *Node) diskFull() string {
	if reason := n.store.Disk.RefusesRecords(); reason != "" {
		return fmt.Sprintf("refuses new values because its disk is almost full (%s): delete data, free space, or add nodes", reason)
	}
	return ""
}
