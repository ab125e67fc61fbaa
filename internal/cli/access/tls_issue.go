package access

import (
	"errors"
	"fmt"
	"io"
	"io/fs"
	"path/filepath"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"github.com/kvasirdb/kvasir/internal/cli/connect"
	"github.com/kvasirdb/kvasir/internal/cli/terminal"
	"github.com/kvasirdb/kvasir/internal/core/parse"
	"github.com/kvasirdb/kvasir/internal/present/display"
	"github.com/kvasirdb/kvasir/internal/transport/authority"
)

// defaultAuthority is where kvctl tls keeps the authority, below the working directory.
const defaultAuthority = "tls"

func authorityFlag(cmd *cobra.Command, dir *string) {
	cmd.Flags().StringVar(dir, "dir", defaultAuthority, "directory of the certificate authority (CA)")
}

func TLSInit(term *terminal.Terminal, _ *connect.Connection) *cobra.Command {
	var dir, name string
	cmd := &cobra.Command{
		Use: "init", Short: "Create the certificate authority (CA) that signs a cluster's certificates",
		Long: `Creates a certificate authority (CA) in a new directory. Every process and client needs the CA's
certificate, ca.pem. The CA's key, ca.key, must stay in the directory, because it can issue
certificates for every node and user. Keep a copy of the key in a safe place.

A CA is valid for ten years. This command never replaces an existing CA.`,
		Example: "  kvctl tls init\n  kvctl tls init --dir ~/kvasir/tls --cluster shop",
		RunE: func(*cobra.Command, []string) error {
			a, err := authority.Create(dir, name)
			if errors.Is(err, fs.ErrExist) {
				return fmt.Errorf("%w: issue certificates with kvctl tls issue, or name another directory with --dir", err)
			}
			if err != nil {
				return err
			}
			d := display.Object{"cluster", a.Cluster, "ca", a.CertFile(), "key", a.KeyFile(), "expires_at", display.TimeDoc(a.Expires.UnixMilli())}
			return term.Print(d, func(w io.Writer) {
				fmt.Fprintf(w, `created a certificate authority (CA) for cluster %s, valid until %s

%s is for every process and client. Keep %s secret, and off the cluster's machines.
Next, for each machine: kvctl tls issue node NAME --host HOST%s
`, a.Cluster, dayText(a.Expires), a.CertFile(), a.KeyFile(), dirFlag(dir))
			})
		},
	}
	authorityFlag(cmd, &dir)
	cmd.Flags().StringVar(&name, "cluster", authority.DefaultCluster, "name of the cluster in its certificates")
	return cmd
}

// dirFlag is what further commands need to find an authority.
func dirFlag(dir string) string {
	if dir == defaultAuthority || dir == "" {
		return ""
	}
	return " --dir " + parse.ShellWord(dir)
}

func dayText(t time.Time) string { return t.UTC().Format(time.DateOnly) }

// certificateDoc is a certificate that was issued.
type certificateDoc struct {
	Kind string `json:"kind"`
	Name string `json:"name"`
	URI  string `json:"uri"`
	// Hosts are the names and addresses at which others reach a node.
	Hosts     []string `json:"hosts"`
	ExpiresAt string   `json:"expires_at"`
	Renewed   bool     `json:"renewed"`
	Cert      string   `json:"cert"`
	Key       string   `json:"key"`
	CA        string   `json:"ca"`
}

func TLSIssue(term *terminal.Terminal, cluster *connect.Connection) *cobra.Command {
	var dir string
	var hosts []string
	var valid time.Duration
	cmd := &cobra.Command{
		Use: "issue node|client NAME", Short: "Issue a certificate, or renew one",
		Long: `Issues a certificate. The certificate's directory contains all files that the process or client
needs: kvasir.pem, kvasir.key and ca.pem.

A node certificate is shared by the nodes and orchestrators of one machine. --host lists the host
names and addresses at which others reach that machine. localhost is always added. A client
certificate identifies the user NAME, who is a person or an application.

If a certificate with the name exists, the command renews it and replaces its files. The certificate
keeps its hosts unless --host names others. Processes and clients use the new files without a
restart.

Without --dir, the command uses the certificate authority (CA) in the directory tls. If there is
none, it uses the CA that issued your own certificate, such as the CA of kvctl dev --secure.`,
		Example: `  kvctl tls issue node kv1 --host kv1,10.0.0.11
  kvctl tls issue node kv1
  kvctl tls issue client alice`,
		RunE: func(cmd *cobra.Command, args []string) error {
			kind := authority.Kind(args[0])
			if kind != authority.Node && kind != authority.Client {
				return terminal.Usagef("%q: want node or client", args[0])
			}
			if kind == authority.Client && len(hosts) > 0 {
				return terminal.Usagef("--host is for nodes: others do not connect to a client")
			}
			a, err := authority.Open(dir)
			if errors.Is(err, authority.ErrNone) && !cmd.Flags().Changed("dir") {
				at, none := cluster.Resolve()
				if none == nil && authority.Of(at.TLS.Cert) != "" { // that of kvctl dev --secure, for example
					a, err = authority.Open(authority.Of(at.TLS.Cert))
				}
			}
			if errors.Is(err, authority.ErrNone) {
				return fmt.Errorf("%w: create one with kvctl tls init%s, or name its directory with --dir", err, dirFlag(dir))
			}
			if err != nil {
				return err
			}
			c, err := a.Issue(kind, args[1], hosts, valid)
			if errors.Is(err, authority.ErrNoHosts) {
				return terminal.Usagef("--host is missing: name the hosts at which others reach the processes of %s, as in --host kv1", args[1])
			}
			if err != nil {
				return err
			}
			d := certificateDoc{
				string(c.Kind), c.Name, c.URI, append([]string{}, c.Hosts...), display.TimeDoc(c.Expires.UnixMilli()), c.Renewed,
				c.Files.Cert, c.Files.Key, c.Files.CA,
			}
			return term.Print(d, func(w io.Writer) { writeCertificate(w, c) })
		},
	}
	authorityFlag(cmd, &dir)
	cmd.Flags().StringSliceVar(&hosts, "host", nil, "names and addresses at which others reach the node")
	valid = 365 * 24 * time.Hour
	cmd.Flags().Var(&terminal.Value[time.Duration]{Target: &valid, Kind: "duration", Text: "365d", Parse: func(s string) (time.Duration, error) {
		d, err := display.ParseDuration(s)
		if err == nil && d < time.Minute {
			err = errors.New("want 1m or more")
		}
		return d, err
	}}, "valid", "how long the certificate is valid")
	return cmd
}

// writeCertificate says what was issued, and what to do with it.
func writeCertificate(w io.Writer, c *authority.Certificate) {
	dir, verb, what := filepath.Dir(c.Files.Cert), "issued", "the certificate of "+string(c.Kind)+" "+c.Name
	if c.Renewed {
		verb = "renewed"
	}
	if len(c.Hosts) > 0 {
		what += " for " + strings.Join(c.Hosts, ", ")
	}
	fmt.Fprintf(w, "%s %s, valid until %s: %s\n", verb, what, dayText(c.Expires), dir)
	switch {
	case c.Renewed:
		fmt.Fprintf(w, "\nCopy the files over the old ones. They are used without a restart.\n")
	case c.Kind == authority.Node:
		fmt.Fprintf(w, `
Copy the files in it to the machine, and name them in the settings of kvnode and kvorch:
  tls.cert: kvasir.pem    tls.key: kvasir.key    tls.ca: ca.pem
`)
	default:
		fmt.Fprintf(w, `
Give the files in it to %[1]s, and to nobody else. With kvctl they are used like this:
  kvctl context add NAME --endpoints HOST:7400 --tls-cert kvasir.pem --tls-key kvasir.key --tls-ca ca.pem
The cluster has to know the user: kvctl user add %[1]s
`, c.Name)
	}
}
