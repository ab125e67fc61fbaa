// Package encryption has the commands for the encryption of data directories.
package encryption

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/spf13/cobra"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"

	"github.com/kvasirdb/kvasir/internal/cli/connect"
	"github.com/kvasirdb/kvasir/internal/cli/terminal"
	"github.com/kvasirdb/kvasir/internal/core/topology"
	"github.com/kvasirdb/kvasir/internal/present/display"
	"github.com/kvasirdb/kvasir/internal/sys/masterkey"
	"github.com/kvasirdb/kvasir/internal/transport/kverror"
	adminv1 "github.com/kvasirdb/kvasir/proto/kvasir/admin/v1"
)

// Help describes the group of commands.
const Help = `Manages encryption at rest. A node or an orchestrator encrypts its data directory if it has the
setting encryption.key_file or encryption.key_command. The keys stay on the machines of the
processes: no command sends one.`

// askTimeout leaves a process the time to run its key command, and to read the beginning of each file.
const askTimeout = masterkey.CommandTimeout + 40*time.Second

func Key(term *terminal.Terminal, _ *connect.Connection) *cobra.Command {
	return &cobra.Command{
		Use:   "key",
		Short: "Create a key for encrypted data directories",
		Long: `Prints a new key for the setting encryption.key_file. Keep a copy in a safe place: without the key,
nobody can read the data directories. If the output is a file that all users can read, the command
first changes the file's mode to 600.`,
		Example: "  kvctl encryption key > encryption.key",
		RunE: func(*cobra.Command, []string) error {
			if err := term.ProtectStdout(); err != nil {
				return err
			}
			_, err := fmt.Fprint(term.Stdout, masterkey.New().Text())
			return terminal.WriteError(err)
		},
	}
}

// call is a request to the service of one process.
type call[T any] func(context.Context, adminv1.EncryptionServiceClient) (T, error)

// askProcesses calls the named nodes and orchestrators in parallel, or all of them.
func askProcesses[T any](ctx context.Context, cluster *connect.Connection, names []string, ask call[T]) ([]connect.Answered[T], error) {
	t, err := cluster.Topology(ctx)
	if err != nil {
		return nil, err
	}
	// A replaced data directory has the name, and often the address, of the node that has replaced it.
	all := connect.Unanswered[T](t, func(n *topology.Node) bool { return t.Resolve(n.Name).Incarnation == n.Incarnation })
	for _, o := range t.Orchestrators {
		all = append(all, connect.Answered[T]{Node: &topology.Node{Name: o.Name, Address: o.Address}})
	}
	for _, name := range names {
		if !slices.ContainsFunc(all, func(p connect.Answered[T]) bool { return p.Name == name }) {
			return nil, display.MissingError{What: "process", Name: name}
		}
	}
	if len(names) > 0 {
		all = slices.DeleteFunc(all, func(p connect.Answered[T]) bool { return !slices.Contains(names, p.Name) })
	}
	err = connect.AskAll(ctx, cluster, all, max(cluster.Timeout, askTimeout), func(ctx context.Context, cc *grpc.ClientConn) (T, error) {
		return ask(ctx, adminv1.NewEncryptionServiceClient(cc))
	})
	if err != nil {
		return nil, err
	}
	for _, p := range all {
		if e := kverror.AsError(p.Err); e != nil && e.Refused() { // as by all others
			return nil, p.Err
		}
	}
	return all, ctx.Err()
}

// failures returns an error that names the processes whose calls have failed, or nil.
func failures[T any](all []connect.Answered[T], what string) error {
	var lines []string
	code := codes.FailedPrecondition
	for _, p := range all {
		e := kverror.AsError(p.Err)
		switch {
		case e == nil:
		case e.Reason == kverror.ReasonEncryption:
			lines = append(lines, e.Message)
		case e.Code == codes.Unimplemented:
			lines = append(lines, p.Name+" runs a release without encryption: upgrade it")
		default:
			code = codes.Unavailable
			lines = append(lines, p.Name+": "+e.Message)
		}
	}
	if len(lines) == 0 {
		return nil
	}
	return kverror.Errorf(code, kverror.ReasonEncryption, "%s: %s", what, strings.Join(lines, "; "))
}

func Rotate(term *terminal.Terminal, cluster *connect.Connection) *cobra.Command {
	return &cobra.Command{
		Use:   "rotate [NAME]...",
		Short: "Change to the first key of each process's key file",
		Long: `Has all processes, or the named ones, read their key file or run their key command, and change to
the first key there. Put the new key before the old one first. Remove the old key once this command
has succeeded for all processes.

The command is quick, because it rewrites no data. Somebody with the old key and an old copy of a
data directory can still read the files that exist now. kvctl encryption rewrite replaces those.`,
		Example: "  kvctl encryption rotate\n  kvctl encryption rotate node2",
		Args:    cobra.ArbitraryArgs,
		RunE: func(cmd *cobra.Command, names []string) error {
			all, err := askProcesses(cmd.Context(), cluster, names, func(ctx context.Context, c adminv1.EncryptionServiceClient) (*adminv1.RotateKeyResponse, error) {
				return c.RotateKey(ctx, &adminv1.RotateKeyRequest{})
			})
			if err != nil {
				return err
			}
			docs, table := []display.Object{}, display.NewTable("PROCESS", "KEY")
			for _, p := range all {
				if p.Err == nil {
					docs = append(docs, display.Object{"process", p.Name, "key", p.Answer.GetKey()})
					table.Add(p.Name, p.Answer.GetKey())
				}
			}
			return errors.Join(term.PrintList(docs, table, "no process has changed its key"), failures(all, "keep the old key, and run this command again"))
		},
	}
}
