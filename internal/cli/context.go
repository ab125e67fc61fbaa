package cli

import (
	"fmt"
	"path/filepath"
	"strings"

	"github.com/spf13/cobra"
	"google.golang.org/grpc/codes"

	"github.com/kvasirdb/kvasir/internal/cli/connect"
	"github.com/kvasirdb/kvasir/internal/cli/terminal"
	"github.com/kvasirdb/kvasir/internal/core/topology"
	"github.com/kvasirdb/kvasir/internal/present/display"
	"github.com/kvasirdb/kvasir/internal/transport/kverror"
	"github.com/kvasirdb/kvasir/internal/transport/secure"
)

func contextLs(term *terminal.Terminal, cluster *connect.Connection) *cobra.Command {
	return &cobra.Command{
		Use: "ls", Short: "List the contexts", Example: "  kvctl context ls -o json",
		RunE: func(*cobra.Command, []string) error {
			all, err := cluster.Config.LoadContexts()
			if err != nil {
				return err
			}
			docs, t := []display.Object{}, display.NewTable("CURRENT", "NAME", "ENDPOINTS")
			for _, name := range all.Names() {
				c, mark := all.ByName[name], map[bool]string{true: "*"}[name == all.Current]
				docs = append(docs, display.Object{
					"name", name, "current", name == all.Current, "endpoints", c.Endpoints, "tls", c.TLS != (secure.TLSFiles{}), "token", c.Token != "",
				})
				t.Add(mark, name, strings.Join(c.Endpoints, ", "))
			}
			return term.Print(docs, t.Write)
		},
	}
}

func contextUse(_ *terminal.Terminal, cluster *connect.Connection) *cobra.Command {
	return &cobra.Command{
		Use: "use NAME", Short: "Make a context the current one", Example: "  kvctl context use dev",
		RunE: func(_ *cobra.Command, args []string) error {
			return cluster.Config.ChangeContext(args[0], func(all *connect.Contexts) { all.Current = args[0] })
		},
	}
}

func contextRm(_ *terminal.Terminal, cluster *connect.Connection) *cobra.Command {
	return &cobra.Command{
		Use: "rm NAME", Short: "Remove a context; the cluster is not changed", Example: "  kvctl context rm old",
		RunE: func(_ *cobra.Command, args []string) error {
			return cluster.Config.ChangeContext(args[0], func(all *connect.Contexts) { all.Remove(args[0]) })
		},
	}
}

func contextAdd(_ *terminal.Terminal, cluster *connect.Connection) *cobra.Command {
	var replace, use bool
	cmd := &cobra.Command{
		Use:   "add NAME",
		Short: "Add a context: the endpoints and TLS files of a cluster under a name",
		Long: `Adds a context with the endpoints of --endpoints and the TLS files of --tls-cert, --tls-key and
--tls-ca. The command validates the files, but does not contact the cluster. If a file changes
later, kvctl uses its new content.

With --token instead of a certificate, only --tls-ca is needed. --token @FILE stores the path of the
file, and each command reads the file. A token that you pass directly is stored with the contexts,
in a file that only you can read.`,
		Example: `  kvctl context add shop --endpoints 10.0.0.11:7400,10.0.0.12:7400 --use
  kvctl context add bank --endpoints bank:7400 --tls-cert me.pem --tls-key me.key --tls-ca ca.pem
  kvctl context add bank --endpoints bank:7400 --token @token --tls-ca ca.pem
  kvctl context add shop --endpoints 10.0.0.13:7400 --replace`,
		RunE: func(_ *cobra.Command, args []string) error {
			name := args[0]
			if err := topology.CheckName("context", name); err != nil {
				return terminal.UsageError{Err: err}
			}
			if len(cluster.Endpoints) == 0 {
				return terminal.Usagef("--endpoints is missing: name addresses of the cluster, as in --endpoints 10.0.0.11:7400")
			}
			c, err := cluster.Given()
			if err != nil {
				return err
			}
			if c.TLS, err = absoluteFiles(c.TLS); err != nil {
				return err
			}
			if path, isFile := strings.CutPrefix(cluster.Token, "@"); isFile {
				if path, err = filepath.Abs(path); err != nil {
					return fmt.Errorf("cannot find the file of the token: %w", err)
				}
				c.Token = "@" + path
			}
			return cluster.Config.ChangeContexts(func(all *connect.Contexts) error {
				if _, exists := all.ByName[name]; exists && !replace {
					return kverror.Errorf(codes.AlreadyExists, "CONTEXT_EXISTS",
						"there already is a context %s: replace it with --replace, or choose another name", name).With("name", name)
				}
				all.ByName[name] = c
				if use {
					all.Current = name
				}
				return nil
			})
		},
	}
	cmd.Flags().BoolVar(&replace, "replace", false, "replace a context that already has the name")
	cmd.Flags().BoolVar(&use, "use", false, "make it the current context")
	return cmd
}

// absoluteFiles returns paths that are valid in every directory.
func absoluteFiles(files secure.TLSFiles) (secure.TLSFiles, error) {
	for _, path := range []*string{&files.Cert, &files.Key, &files.CA} {
		if *path == "" {
			continue
		}
		absolute, err := filepath.Abs(*path)
		if err != nil {
			return files, fmt.Errorf("cannot find the TLS file %s: %w", *path, err)
		}
		*path = absolute
	}
	return files, nil
}
