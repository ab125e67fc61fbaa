// Package operation shows operations, and follows them until they end. Commands that start one use it; the commands
// that list and steer them are in package ring.
package operation

import (
	"context"

	"github.com/kvasirdb/kvasir/internal/cli/connect"
	adminv1 "github.com/kvasirdb/kvasir/proto/kvasir/admin/v1"
)

// WaitWords describe the flag of commands that start an operation.
const WaitWords = "show the progress until the end"

// List returns the operation with a number, or all if it is 0.
func List(ctx context.Context, cluster *connect.Connection, id uint64) ([]*adminv1.ObservedOperation, error) {
	resp, err := cluster.Leader().ListOperations(ctx, &adminv1.ListOperationsRequest{Id: id})
	return append(resp.GetOperations(), resp.GetBackups()...), err
}

func ByID(ctx context.Context, cluster *connect.Connection, id uint64) (*adminv1.ObservedOperation, error) {
	all, err := List(ctx, cluster, id)
	if err != nil {
		return nil, err
	}
	return all[0], nil
}
