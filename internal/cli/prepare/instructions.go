package prepare

import (
	"fmt"
	"io"
	"net"
	"net/url"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"github.com/kvasirdb/kvasir/internal/cli/terminal"
	"github.com/kvasirdb/kvasir/internal/core/parse"
	"github.com/kvasirdb/kvasir/internal/present/display"
)

// print says what was prepared, and what to run next.
func (d *directory) print(term *terminal.Terminal, added []string) error {
	if len(d.active()) < 3 {
		term.Warn("with fewer than three machines, the cluster stops when one fails")
	}
	if d.beginsToEncrypt && len(added) < len(d.Hosts) {
		term.Warn("the settings of the existing hosts were not changed: see \"An existing cluster\" in docs/operate/encryption.md")
	}
	if d.prometheusToken == "" {
		term.Warn("Prometheus has no token in this directory. To create one, run:\n  kvctl user add prometheus\n  kvctl user token add prometheus --out %s",
			parse.ShellWord(d.prometheusTokenPath()))
	}
	doc := display.Object{
		"dir", d.path, "hosts", d.active(), "added", append([]string{}, added...), "name", d.Name, "ca", d.administrator.CA, "redis_url", d.redisURL(),
		"prometheus_config", filepath.Join(d.path, prometheusDir, prometheusConfigFile),
	}
	return term.Print(doc, func(w io.Writer) {
		founding := len(added) == len(d.Hosts)
		if founding {
			fmt.Fprintln(w, "Prepared a new cluster, with its own certificate authority (CA).")
		}
		fmt.Fprintf(w, "%s has the files for %s. Keep the directory secret, and keep a copy.\n", d.path, strings.Join(d.active(), ", "))
		if d.beginsToEncrypt {
			fmt.Fprintf(w, "Without the key in %s, nobody can read the data. On each host, put /var/lib/kvasir on another disk than /etc.\n",
				filepath.Join(d.path, encryptionFile))
		}
		switch {
		case founding || (len(added) == 0 && !d.renew && !d.beginsToEncrypt):
			d.printInstallation(w, d.active())
			fmt.Fprint(w, "Then:\n  kvctl health --wait\n")
			d.printClients(w)
		case len(added) > 0:
			fmt.Fprint(w, "\nIf the cluster backs up to a directory, mount that directory on each new host first.\n")
			d.printInstallation(w, added)
			fmt.Fprint(w, "Then, once kvctl node ls lists each new node:\n", d.joinCommands(added))
		}
		if d.renew && !founding {
			d.printRenewal(w)
		}
	})
}

func (d *directory) printInstallation(w io.Writer, hosts []string) {
	fmt.Fprintf(w, `
To install and start Kvasir, run this in the directory with the packages (for rpm, write kvasir*.rpm):
  %s
`, d.installLoop(hosts, "kvasir*.deb"))
}

func (d *directory) printRenewal(w io.Writer) {
	fmt.Fprintf(w, `
Renewed the certificates of all hosts and of the user %s. They are valid until %s.
The hosts still use their old certificates. Install the new ones, which needs no restart:
  %s
`, administrator, d.expires.UTC().Format(time.DateOnly), d.installLoop(d.active()))
}

// installLoop returns a shell loop that copies each host's directory and any packages to that host, and runs its script.
func (d *directory) installLoop(hosts []string, packages ...string) string {
	destination := "$host:"
	if slices.ContainsFunc(hosts, func(host string) bool { return strings.Contains(host, ":") }) {
		destination = `"[$host]:"` // scp needs the brackets around an IPv6 address, and accepts them around any host
	}
	sources := append([]string{parse.ShellWord(filepath.Join(d.path, hostsDir)) + "/$host"}, packages...)
	return fmt.Sprintf("for host in %s; do scp -r %s %s && ssh -t $host sudo sh $host/install.sh; done",
		strings.Join(hosts, " "), strings.Join(sources, " "), destination)
}

// printClients says how applications and Prometheus connect.
func (d *directory) printClients(w io.Writer) {
	fmt.Fprintf(w, `
An application needs %s and one of these addresses. Make %s resolve to the hosts, or name a host instead.
  Redis  %s
  HTTP   https://%s/v1/kv/default/KEY, with the header Authorization: Bearer TOKEN
  Go     %s, with client.WithToken
The token is also in %s.

The configuration for Prometheus is in %s: see docs/operate/monitoring.md.
`, d.authority.CertFile(), d.Name, d.redisURL(), net.JoinHostPort(d.Name, httpPort), net.JoinHostPort(d.Name, nodePort),
		filepath.Join(d.path, tokenFile), filepath.Join(d.path, prometheusDir))
}

func (d *directory) redisURL() string {
	query := url.Values{"ssl_ca_certs": {"ca.pem"}}
	u := url.URL{Scheme: "rediss", User: url.UserPassword("", d.token), Host: net.JoinHostPort(d.Name, redisPort), Path: "/0", RawQuery: query.Encode()}
	return u.String()
}

// contextCommand returns the command that saves a context for the administrator.
func (d *directory) contextCommand() string {
	files := d.administrator
	return fmt.Sprintf("kvctl context add NAME --use --endpoints %s --tls-cert %s --tls-key %s --tls-ca %s",
		strings.Join(addresses(d.active(), nodePort), ","), parse.ShellWord(files.Cert), parse.ShellWord(files.Key), parse.ShellWord(files.CA))
}
