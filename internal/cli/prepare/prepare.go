// Package prepare has kvctl cluster prepare, which writes what the machines of a production cluster need. It talks to none of them.
package prepare

import (
	"cmp"
	"errors"
	"fmt"
	"io"
	"net"
	"net/url"
	"path/filepath"
	"regexp"
	"slices"
	"strings"

	"github.com/spf13/cobra"

	"github.com/kvasirdb/kvasir/internal/cli/connect"
	"github.com/kvasirdb/kvasir/internal/cli/terminal"
	"github.com/kvasirdb/kvasir/internal/core/parse"
	"github.com/kvasirdb/kvasir/internal/core/topology"
	"github.com/kvasirdb/kvasir/internal/present/display"
	"github.com/kvasirdb/kvasir/internal/transport/secure"
)

// contextName is the context that the command saves.
const contextName = "production"

func ClusterPrepare(term *terminal.Terminal, cluster *connect.Connection) *cobra.Command {
	d, name, replaced, isNew := &directory{}, "", "", false
	cmd := &cobra.Command{
		Use: "prepare [HOST...]", Short: "Write the settings, certificates and keys for the machines of a new cluster",
		Long: `Writes a directory for each host, with its settings, its certificate and a script that installs and
starts it. The first three hosts also run orchestrators. The cluster has TLS and access control, and
serves gRPC, Redis and HTTP. It begins with the user admin, for whom the context production is
saved, and the user app, who may read and write the namespaces default and redis.

Run again with another host, it adds that one. It replaces no file, so you can edit the settings;
only --renew replaces the certificates. Keep the directory secret: it has the keys of the cluster.

With --replace, the new host takes the place of another one, also as an orchestrator.

Later runs need the same --dir. If your contexts show that you have a cluster, a directory without
one is refused, unless --new asks for a second cluster.`,
		Example: `  kvctl cluster prepare kv1 kv2 kv3 --name kv.example.com --dir ~/cluster
  kvctl cluster prepare kv4 --dir ~/cluster
  kvctl cluster prepare kv5 --replace kv1 --dir ~/cluster
  kvctl cluster prepare --renew --dir ~/cluster
  kvctl cluster prepare test1 --new --dir ~/test-cluster`,
		Args: cobra.ArbitraryArgs,
		RunE: func(_ *cobra.Command, hosts []string) error {
			if err := d.load(); err != nil {
				return err
			}
			hosts = topology.Convert(hosts, strings.ToLower)
			switch founding := d.Founders == 0; {
			case isNew && !founding:
				return terminal.Usagef("the directory %s already has a cluster: leave --new out, or name another directory with --dir", d.path)
			case founding && !isNew:
				if err := refuseSecondCluster(cluster.Config, d, hosts); err != nil {
					return err
				}
			}
			if err := d.replace(strings.ToLower(replaced), hosts); err != nil {
				return err
			}
			added, err := d.add(hosts, name)
			if err == nil {
				err = d.write()
			}
			if err != nil {
				return err
			}
			if replaced != "" {
				added = hosts // also if the command is repeated
			}
			return d.print(term, added, saveContext(cluster.Config, d))
		},
	}
	cmd.Flags().StringVar(&d.path, "dir", "cluster", "directory for the files")
	cmd.Flags().StringVar(&name, "name", "", "host name that all certificates share, for applications (default kvasir)")
	cmd.Flags().BoolVar(&d.renew, "renew", false, "issue all certificates again, for another year")
	cmd.Flags().BoolVar(&isNew, "new", false, "prepare a second cluster, with a certificate authority and keys of its own")
	cmd.Flags().StringVar(&replaced, "replace", "", "host whose place the new host takes")
	terminal.Excludes(cmd, "new", "renew", "replace")
	return cmd
}

var hostName = regexp.MustCompile(`^[a-z0-9]([a-z0-9.-]{0,251}[a-z0-9])?$`)

// add adds hosts to the plan, and returns those that are new.
func (d *directory) add(hosts []string, name string) (added []string, _ error) {
	name = strings.ToLower(name)
	for _, host := range append(slices.Clone(hosts), cmp.Or(name, defaultName)) {
		if !hostName.MatchString(host) && net.ParseIP(host) == nil {
			return nil, terminal.Usagef("%q is no host name or IP address: name each host by itself, without a user or a port", host)
		}
	}
	for _, host := range hosts {
		if d.isReplaced(host) {
			return nil, terminal.Usagef("the host %s was replaced: give the new machine another name", host)
		}
		if !slices.Contains(d.Hosts, host) {
			d.Hosts, added = append(d.Hosts, host), append(added, host)
		}
	}
	switch {
	case len(d.Hosts) == 0:
		return nil, terminal.Usagef("the directory %s has no prepared cluster: name its hosts, as in kvctl cluster prepare kv1 kv2 kv3", d.path)
	case d.Founders == 0:
		d.Founders, d.Name = len(d.Hosts), cmp.Or(name, defaultName)
	case name != "" && name != d.Name && !d.renew:
		return nil, terminal.Usagef("the certificates have the name %s: to replace them, add --renew", d.Name)
	default:
		d.Name = cmp.Or(name, d.Name)
	}
	return added, nil
}

// saveContext saves that of the administrator, unless its name is taken by another cluster.
func saveContext(config connect.ConfigDir, d *directory) error {
	files := d.administrator
	for _, path := range []*string{&files.Cert, &files.Key, &files.CA} {
		var err error
		if *path, err = filepath.Abs(*path); err != nil {
			return err
		}
	}
	return config.ChangeContexts(func(all *connect.Contexts) error {
		old, exists := all.ByName[contextName]
		if exists && old.TLS != files {
			return errors.New("there is a context of that name for another cluster")
		} else if !exists {
			all.Current = contextName
		}
		all.ByName[contextName] = connect.Context{Endpoints: addresses(d.active(), nodePort), TLS: files}
		return nil
	})
}

func (d *directory) print(term *terminal.Terminal, added []string, noContext error) error {
	if noContext != nil {
		term.Warn("the context %s was not saved: %s. Save another one with\n  %s", contextName, noContext, contextCommand(d, d.administrator))
	}
	if len(d.active()) < 3 {
		term.Warn("with fewer than three machines, the cluster stops when one fails")
	}
	query := url.Values{"ssl_ca_certs": {"ca.pem"}}
	redis := url.URL{Scheme: "rediss", User: url.UserPassword("", d.token), Host: net.JoinHostPort(d.Name, redisPort), Path: "/0", RawQuery: query.Encode()}
	founding, changed := len(added) == len(d.Hosts), added
	if d.renew || len(added) == 0 {
		changed = d.active()
	}
	destination := "$host:"
	if slices.ContainsFunc(changed, func(host string) bool { return strings.Contains(host, ":") }) {
		destination = `"[$host]:"` // scp needs the brackets around an IPv6 address, and accepts them around any host
	}
	doc := display.Object{"dir", d.path, "hosts", d.active(), "added", append([]string{}, added...), "name", d.Name, "ca", d.administrator.CA, "redis_url", redis.String()}
	return term.Print(doc, func(w io.Writer) {
		if founding {
			fmt.Fprintln(w, "Prepared a new cluster, with a certificate authority of its own.")
		}
		fmt.Fprintf(w, `%s has the files for %s. Keep it secret, and keep a copy.

Install and start. Beside the package kvasir (deb or rpm), run:
  for host in %s; do scp -r %s/$host kvasir[_-][0-9]* %s && ssh -t $host sudo sh $host/install.sh; done
Then:
  kvctl health
`, d.path, strings.Join(d.active(), ", "), strings.Join(changed, " "), parse.ShellWord(filepath.Join(d.path, hostsDir)), destination)
		if !founding && len(added) > 0 {
			fmt.Fprint(w, d.joinCommands(added))
		}
		fmt.Fprintf(w, `
An application needs %s, and one of these. Let %s resolve to the hosts, or name a host instead.
  Redis  %s
  HTTP   https://%s/v1/kv/default/KEY, with the header Authorization: Bearer TOKEN
  Go     %s, with client.WithToken
The token is also in %s.
`, d.authority.CertFile(), d.Name, redis.String(), net.JoinHostPort(d.Name, httpPort), net.JoinHostPort(d.Name, nodePort), filepath.Join(d.path, tokenFile))
	})
}

func contextCommand(d *directory, files secure.TLSFiles) string {
	return fmt.Sprintf("kvctl context add NAME --use --endpoints %s --tls-cert %s --tls-key %s --tls-ca %s",
		strings.Join(addresses(d.active(), nodePort), ","), parse.ShellWord(files.Cert), parse.ShellWord(files.Key), parse.ShellWord(files.CA))
}
