package prepare

import (
	"os"
	"path/filepath"
	"slices"

	"github.com/kvasirdb/kvasir/internal/cli/connect"
	"github.com/kvasirdb/kvasir/internal/cli/terminal"
	"github.com/kvasirdb/kvasir/internal/core/parse"
	"github.com/kvasirdb/kvasir/internal/transport/authority"
)

// refuseSecondCluster returns an error if the directory has no cluster, and the contexts show that the user has one. The command
// was then most likely meant for that cluster. It would make a new certificate authority instead, and a host with those files
// would run a cluster of its own.
func refuseSecondCluster(config connect.ConfigDir, d *directory, hosts []string) error {
	all, err := config.LoadContexts()
	if err != nil {
		return err
	}
	for _, name := range slices.Concat([]string{contextName}, all.Names()) {
		if dir := preparedIn(all.ByName[name]); dir != "" {
			return terminal.Usagef("the directory %s has no prepared cluster, so nothing was written. To add a host to the cluster of context %s, "+
				"or to renew its certificates, add --dir %s. To prepare a second cluster, add --new", d.path, name, parse.ShellWord(dir))
		}
	}
	production, exists := all.ByName[contextName]
	startsOver := !d.renew && slices.Equal(production.Endpoints, addresses(hosts, nodePort))
	if exists && !startsOver {
		return terminal.Usagef("the directory %s has no prepared cluster, so nothing was written. To add a host to the cluster of context %s, "+
			"or to renew its certificates, name its directory or your copy of it with --dir. To prepare a second cluster, add --new", d.path, contextName)
	}
	return nil
}

// preparedIn returns the directory in which the cluster of a context was prepared, or "" if there is none on this machine.
func preparedIn(c connect.Context) string {
	issuer := authority.Of(c.TLS.Cert)
	if issuer == "" {
		return ""
	}
	dir := filepath.Dir(issuer)
	if _, err := os.Stat(filepath.Join(dir, planFile)); err != nil {
		return ""
	}
	return dir
}
