package cli

import (
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"os"
	"os/exec"
	"runtime"
	"strconv"
	"time"

	"github.com/spf13/cobra"

	"github.com/kvasirdb/kvasir/client"
	"github.com/kvasirdb/kvasir/internal/cli/connect"
	"github.com/kvasirdb/kvasir/internal/cli/terminal"
	"github.com/kvasirdb/kvasir/internal/console"
	"github.com/kvasirdb/kvasir/internal/core/topology"
	"github.com/kvasirdb/kvasir/internal/present/display"
	adminv1 "github.com/kvasirdb/kvasir/proto/kvasir/admin/v1"
	kvv1 "github.com/kvasirdb/kvasir/proto/kvasir/kv/v1"
)

// consoleCommand is kvctl console.
func consoleCommand(term *terminal.Terminal, cluster *connect.Connection) *cobra.Command {
	port, noBrowser := 0, false
	cmd := &cobra.Command{
		Use:   "console",
		Short: "Show the cluster in a web browser",
		Long: `Opens the web console in a browser. The console shows the cluster's health, its records, how a
request reaches the replicas, the ring, capacity and namespaces. The command runs until Ctrl-C.

Every node and orchestrator serves the same pages on its admin port. This command serves them on
127.0.0.1 instead, and connects to the cluster with your certificate or token. So the console works
wherever kvctl works, even if only one node can be reached from here.

The console's address contains a secret. While the command runs, any user of this machine who knows
the address can read and write keys in your name.`,
		Example: `  kvctl console
  kvctl console --no-browser --port 7000`,
		RunE: func(cmd *cobra.Command, _ []string) error {
			cfg, err := configOf(cmd.Context(), cluster)
			if err != nil {
				return err
			}
			l, err := net.Listen("tcp", net.JoinHostPort("127.0.0.1", strconv.Itoa(port)))
			if err != nil {
				return fmt.Errorf("%w: choose another --port", err)
			}
			defer l.Close()
			// Other users of this machine can reach the port. The secret is in the path, because a cookie would go to all ports.
			secret := "/" + rand.Text()
			address := fmt.Sprintf("http://%s%s/", l.Addr(), secret)
			if err := term.Print(display.Object{"url", address}, func(w io.Writer) { fmt.Fprintln(w, address) }); err != nil {
				return err
			}
			term.Say("the console is served until Ctrl-C")
			if !noBrowser && term.StdoutIsTerminal {
				if file, err := openBrowser(address); err != nil {
					term.Say("no web browser could be started: open the address in one")
				} else {
					defer os.Remove(file)
				}
			}
			srv := &http.Server{Handler: http.StripPrefix(secret, console.New(cfg)), ReadHeaderTimeout: 5 * time.Second}
			defer context.AfterFunc(cmd.Context(), func() { srv.Close() })()
			if err := srv.Serve(l); !errors.Is(err, http.ErrServerClosed) {
				return err
			}
			return nil
		},
	}
	cmd.Flags().Var(terminal.CountFlag(&port, 0, 65535), "port", "port on 127.0.0.1 (default: any free one)")
	cmd.Flags().BoolVar(&noBrowser, "no-browser", false, "only print the address")
	return cmd
}

// configOf returns the configuration of a console that uses the connection of kvctl. It fails if no cluster answers.
func configOf(ctx context.Context, cluster *connect.Connection) (console.Config, error) {
	if _, err := cluster.Topology(ctx); err != nil {
		return console.Config{}, err
	}
	at, err := cluster.Resolve()
	if err != nil {
		return console.Config{}, err
	}
	transport, err := cluster.Transport(at)
	me, _ := adminv1.NewAccessServiceClient(cluster).WhoAmI(ctx, &adminv1.WhoAmIRequest{}) // the console also starts while the cluster does not answer
	return console.Config{
		Name: "kvctl", Endpoints: at.Endpoints, Transport: transport,
		OpenClient: func(ctx context.Context) (*client.Client, error) {
			own := *cluster // it notes what it learns, and requests run side by side
			return own.OpenClient(ctx, own.Timeout)
		},
		Viewer: func(*http.Request) console.Viewer { return ownUser(me.GetUser()) },
	}, err
}

// ownUser is the user of kvctl. The cluster checks each request, so the console need not.
type ownUser string

func (u ownUser) Name() string                               { return string(u) }
func (ownUser) May(string, topology.Rights) error            { return nil }
func (ownUser) Sees(string) bool                             { return true }
func (ownUser) Begin(*kvv1.SessionCall) (func(error), error) { return nil, nil }

// openBrowser opens a file that leads to the address, and returns its name. Other users could read the address in a command line.
func openBrowser(address string) (name string, _ error) {
	file, err := os.CreateTemp("", "kvasir-console-*.html")
	if err != nil {
		return "", err
	}
	_, err = fmt.Fprintf(file, `<!doctype html><meta http-equiv="refresh" content="0; url=%s"><a href="%[1]s">Kvasir</a>`, address)
	opener := exec.Command("xdg-open", file.Name())
	if runtime.GOOS == "darwin" {
		opener = exec.Command("open", file.Name())
	}
	if err = errors.Join(err, file.Close()); err == nil {
		err = opener.Start()
	}
	if err != nil {
		return "", errors.Join(err, os.Remove(file.Name()))
	}
	go func() { _ = opener.Wait() }() // it may last as long as the browser
	return file.Name(), nil
}
