// Package prepare has kvctl cluster prepare, which writes what the machines of a production cluster need. It talks to none of them.
package prepare

import (
	"cmp"
	"errors"
	"net"
	"path/filepath"
	"regexp"
	"slices"
	"strings"

	"github.com/spf13/cobra"

	"github.com/kvasirdb/kvasir/internal/cli/connect"
	"github.com/kvasirdb/kvasir/internal/cli/terminal"
	"github.com/kvasirdb/kvasir/internal/core/topology"
)

// contextName is the context that the command saves.
const contextName = "production"

func ClusterPrepare(term *terminal.Terminal, cluster *connect.Connection) *cobra.Command {
	d, name, replaced, isNew := &directory{}, "", "", false
	var encrypt bool
	cmd := &cobra.Command{
		Use: "prepare [HOST...]", Short: "Write the settings, certificates and keys for the machines of a new cluster",
		Long: `Writes a directory for each host, with its settings, its certificate, and a script that installs
and starts Kvasir. The first three hosts also run orchestrators. The cluster has TLS and access
control, and serves gRPC, Redis and HTTP. The command connects to no host: it prints what to run.

The cluster begins with three users:
  admin       may do everything; the kvctl context production is saved for this user
  app         may read and write the namespaces default and redis
  prometheus  may only read metrics; the subdirectory prometheus has its token and configuration

To add a host, run the command again with that host. With --replace, the new host takes the place of
an old one, also as an orchestrator. The hosts' files are never overwritten, so you can edit their
settings; only --renew replaces the certificates.

Keep the directory secret, because it contains the cluster's private keys. Later runs need the same
--dir. If your contexts show that you already have a cluster, a directory without a cluster is
refused, unless you ask for a second cluster with --new.`,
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
			if encrypt && !d.Encrypt {
				d.Encrypt, d.beginsToEncrypt = true, true
			}
			hosts = topology.Convert(hosts, strings.ToLower)
			switch founding := d.Founders == 0; {
			case isNew && !founding:
				return terminal.Usagef("the directory %s already has a cluster: omit --new, or name another directory with --dir", d.path)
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
			if err := saveContext(cluster.Config, d); err != nil {
				term.Warn("the context %s was not saved: %s. Save a context with another name:\n  %s", contextName, err, d.contextCommand())
			}
			return d.print(term, added)
		},
	}
	cmd.Flags().StringVar(&d.path, "dir", "cluster", "directory for the files")
	cmd.Flags().StringVar(&name, "name", "", "host name that all certificates share, for applications (default kvasir)")
	cmd.Flags().BoolVar(&d.renew, "renew", false, "issue all certificates again, for another year")
	cmd.Flags().BoolVar(&isNew, "new", false, "prepare a second cluster, with a certificate authority and keys of its own")
	cmd.Flags().BoolVar(&encrypt, "encrypt", false, "encrypt the data directories of the new hosts, with a key in /etc/kvasir/encryption.key")
	cmd.Flags().StringVar(&replaced, "replace", "", "old host that the new host replaces")
	terminal.Excludes(cmd, "new", "renew", "replace")
	return cmd
}

var hostName = regexp.MustCompile(`^[a-z0-9]([a-z0-9.-]{0,251}[a-z0-9])?$`)

// add adds hosts to the plan, and returns those that are new.
func (d *directory) add(hosts []string, name string) (added []string, _ error) {
	name = strings.ToLower(name)
	for _, host := range append(slices.Clone(hosts), cmp.Or(name, defaultName)) {
		if !hostName.MatchString(host) && net.ParseIP(host) == nil {
			return nil, terminal.Usagef("%q is not a host name or an IP address: name each host by itself, without a user or a port", host)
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

// saveContext saves the administrator's context, unless its name is taken by another cluster.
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
			return errors.New("another cluster already has a context with that name")
		} else if !exists {
			all.Current = contextName
		}
		all.ByName[contextName] = connect.Context{Endpoints: addresses(d.active(), nodePort), TLS: files}
		return nil
	})
}
