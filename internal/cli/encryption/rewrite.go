package encryption

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/spf13/cobra"
	"google.golang.org/grpc/codes"

	"github.com/kvasirdb/kvasir/internal/cli/connect"
	"github.com/kvasirdb/kvasir/internal/cli/terminal"
	"github.com/kvasirdb/kvasir/internal/present/display"
	"github.com/kvasirdb/kvasir/internal/transport/kverror"
	adminv1 "github.com/kvasirdb/kvasir/proto/kvasir/admin/v1"
)

const (
	// pollInterval is the time between two surveys of the files.
	pollInterval = 2 * time.Second
	// deletionPatience is how long replaced files may stay after a rewrite. A scan that began earlier keeps them open.
	deletionPatience = 20 * time.Second
)

func Rewrite(term *terminal.Terminal, cluster *connect.Connection) *cobra.Command {
	return &cobra.Command{
		Use:   "rewrite [NAME]...",
		Short: "Replace the files that are not encrypted, or were written before the last rotation",
		Long: `Has all nodes, or the named ones, replace each table that is not encrypted or was written before the
last rotation. The nodes serve meanwhile, and rest between tables while they have clients.

A restart replaces the other files of a node, and all files of an orchestrator. So run kvctl cluster
roll first. The command waits for the end, and fails if a plain or old file is left. After Ctrl-C
the nodes continue. If a node restarts meanwhile, run the command again.`,
		Example: "  kvctl encryption rewrite\n  kvctl encryption rewrite node2",
		Args:    cobra.ArbitraryArgs,
		RunE: func(cmd *cobra.Command, names []string) error {
			ctx := cmd.Context()
			begun, err := askProcesses(ctx, cluster, names, func(ctx context.Context, c adminv1.EncryptionServiceClient) (*adminv1.RewriteFilesResponse, error) {
				return c.RewriteFiles(ctx, &adminv1.RewriteFilesRequest{})
			})
			if err != nil {
				return err
			}
			if err := failures(begun, "some processes have not begun, and the others continue"); err != nil {
				return err
			}
			all, err := awaitRewrites(ctx, term, cluster, names)
			if ctx.Err() != nil {
				return terminal.InterruptedError{Text: "interrupted; the nodes continue: see kvctl encryption status"}
			}
			if err != nil {
				return err
			}
			return errors.Join(printStatus(term, all), failures(all, "some processes are missing"), checkNothingLeft(all))
		},
	}
}

// awaitRewrites returns the processes when none of them rewrites files.
func awaitRewrites(ctx context.Context, term *terminal.Terminal, cluster *connect.Connection, names []string) (all []process, _ error) {
	lastBusy := time.Now()
	err := term.Follow(ctx, pollInterval, time.Now(), func() (progress string, err error) {
		if all, err = survey(ctx, cluster, names, &adminv1.GetEncryptionRequest{FilesOnly: true}); err != nil {
			return "", err
		}
		var left uint64
		busy := false
		for _, p := range all {
			left += tableBytes(p.Answer)
			busy = busy || p.Answer.GetRewriting()
		}
		if busy {
			lastBusy = time.Now()
		} else if left == 0 || time.Since(lastBusy) > deletionPatience {
			return "", nil
		}
		return fmt.Sprintf("rewriting: %s left", display.SizeText(left)), nil
	})
	return all, err
}

func checkNothingLeft(all []process) error {
	var left uint64
	for _, p := range all {
		left += p.Answer.GetPlainBytes() + p.Answer.GetOldBytes()
	}
	if left == 0 {
		return nil
	}
	return kverror.Errorf(codes.FailedPrecondition, kverror.ReasonEncryption, "%s of plain or old files are left: kvctl encryption status says what to do", display.SizeText(left))
}
