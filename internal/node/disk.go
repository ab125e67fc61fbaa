package node

import (
	"context"
	"fmt"
	"time"

	"github.com/kvasirdb/kvasir/internal/node/chans"
)

// diskUse is the last measurement of the disk. Status requests use it instead of measuring, because measuring
// a disk that hangs may take for ever.
type diskUse struct{ used, available uint64 }

// watchDisk checks and measures the disk every second until ctx ends.
func (n *Node) watchDisk(ctx context.Context) {
	tick := time.Tick(time.Second)
	for {
		n.store.Disk.Check()
		n.measureDisk()
		if !chans.Await(ctx, tick) {
			return
		}
	}
}

func (n *Node) measureDisk() {
	u := diskUse{used: n.store.Metrics().DiskSpaceUsage()}
	if available, _, err := n.store.Disk.Usage(); err == nil {
		u.available = available
	}
	n.disk.Store(&u)
}

// noticeStall notes whether the disk hangs. The node then serves nothing, because requests would wait for the
// disk in vain.
func (n *Node) noticeStall() {
	age := n.store.Disk.OldestSync()
	if age <= n.cfg.DiskStallAfter {
		if n.stalled.Swap(nil) != nil {
			n.cfg.Logger.Info("the disk works again", "dir", n.cfg.DataDir)
		}
		return
	}
	why := fmt.Sprintf("its disk has not finished a sync for %s", age.Truncate(time.Second))
	if n.stalled.Swap(&why) == nil {
		n.cfg.Logger.Error("this node serves nothing until its disk works again", "dir", n.cfg.DataDir, "reason", why)
	}
}
