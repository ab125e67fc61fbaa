package prepare

import (
	"fmt"
	"net"
	"path/filepath"
	"slices"
	"strings"

	"github.com/kvasirdb/kvasir/internal/cli/terminal"
	"github.com/kvasirdb/kvasir/internal/core/topology"
)

// replacement says that one host takes the place of another.
type replacement struct {
	Old string `yaml:"old"`
	New string `yaml:"new"`
}

// orchestrator is one of a cluster, with the host that runs it.
type orchestrator struct{ Name, Host string }

// replace adds to the plan that a new host takes the place of old, unless old is "".
func (p *plan) replace(old string, hosts []string) error {
	switch {
	case old == "":
		return nil
	case len(hosts) != 1:
		return terminal.Usagef("--replace needs exactly one new host, as in kvctl cluster prepare kv4 --replace kv1")
	case slices.Contains(p.Replacements, replacement{old, hosts[0]}):
		return nil
	case !slices.Contains(p.active(), old):
		return terminal.Usagef("--replace: the cluster has no host %s: its hosts are %s", old, strings.Join(p.active(), ", "))
	case slices.Contains(p.Hosts, hosts[0]):
		return terminal.Usagef("--replace: %s is not a new host: name a machine that the cluster has never had", hosts[0])
	}
	p.Replacements = append(p.Replacements, replacement{old, hosts[0]})
	return nil
}

func (p *plan) isReplaced(host string) bool {
	return slices.ContainsFunc(p.Replacements, func(r replacement) bool { return r.Old == host })
}

// active returns the hosts that were not replaced.
func (p *plan) active() []string { return slices.DeleteFunc(slices.Clone(p.Hosts), p.isReplaced) }

// orchestratorOf returns the name of the orchestrator that a host runs or has run, or "". The first three founders run one, or only the
// first if there are fewer. So does each host that replaces one of them.
func (p *plan) orchestratorOf(host string) string {
	all := slices.Clone(p.Hosts[:1])
	if p.Founders >= 3 {
		all = slices.Clone(p.Hosts[:3])
	}
	for _, r := range p.Replacements {
		if slices.Contains(all, r.Old) {
			all = append(all, r.New)
		}
	}
	if i := slices.Index(all, host); i >= 0 {
		return fmt.Sprint("orch", i+1)
	}
	return ""
}

// orchestrators returns those of the active hosts.
func (p *plan) orchestrators() (out []orchestrator) {
	for _, host := range p.active() {
		if name := p.orchestratorOf(host); name != "" {
			out = append(out, orchestrator{name, host})
		}
	}
	return out
}

// joinCommands returns the commands that make the cluster use new hosts once they run.
func (d *directory) joinCommands(added []string) (lines string) {
	i := slices.IndexFunc(d.Replacements, func(r replacement) bool { return r.New == added[0] })
	if i < 0 {
		return fmt.Sprintf("  kvctl ring apply --add %s --wait\n", strings.Join(topology.Convert(added, d.nodeOf), ","))
	}
	r := d.Replacements[i]
	lines = fmt.Sprintf("  kvctl node replace %s %s --wait\nThen shut down %s.\n", d.nodeOf(r.Old), d.nodeOf(r.New), r.Old)
	if name := d.orchestratorOf(r.Old); name != "" {
		lines = fmt.Sprintf("  kvctl orchestrator replace %s %s\n", name, net.JoinHostPort(r.New, orchestratorPort)) + lines
		lines += fmt.Sprintf("In the configuration of Prometheus, replace %s with %s, as in %s.\n", r.Old, r.New, filepath.Join(d.path, prometheusDir, prometheusConfigFile))
	}
	return lines
}
