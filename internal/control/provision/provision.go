// Package provision launches and ends nodes for the orchestrators: as containers of
// a Docker engine, or through an executable that the operator wrote. It remembers
// nothing, and looks at what exists in every call. It never decides that a node is
// needed, and never touches anything that is not labelled with the cluster's and the node's name.
//
// Every provisioner follows these rules:
//
//   - Launch is idempotent by name: while an instance of a name exists, another call
//     leaves it as it is. If several calls overlap, even from several processes, only one
//     launches the node. If a call was interrupted, the next one completes it.
//   - End returns nil only when the node's process is gone, even if it hung, and its disk is
//     deleted. It succeeds if there is no such instance.
//   - A call returns when its context ends or the configured timeout is over,
//     whichever is first. What it had begun may still take effect.
//
// A Launch that was sent before an End can take effect after it. So the caller uses a name
// for one node only in a cluster's life, and ends instances again that List shows although
// no node is wanted.
package provision

import (
	"context"
	"errors"
	"time"
)

// Node is what is to be launched, or ended.
type Node struct {
	// Name is unique in the cluster's life.
	Name string
	Zone string
	// Incarnation is that of a node that is ended; 0 when it never registered.
	Incarnation uint64
	// ClusterID identifies its cluster.
	ClusterID string
}

// Instance is a node as its provisioner sees it.
type Instance struct {
	// Name is the node's, ID what the provisioner knows it by.
	Name, ID string
	// Running says that it has a process, even one that hangs.
	Running bool
}

// ErrTryAgain matches errors of calls that failed for a reason that is probably temporary.
var ErrTryAgain = errors.New("try again later")

// pollEvery is the time between two looks at something that is about to change.
const pollEvery = 100 * time.Millisecond

// pause waits for the next poll, or returns why ctx has ended.
func pause(ctx context.Context) error {
	select {
	case <-time.After(pollEvery):
		return nil
	case <-ctx.Done():
		return context.Cause(ctx)
	}
}
