// Package kubernetes makes the orchestrators the operator of their Helm chart. It launches and ends nodes, upgrades Pods, and
// replaces and grows disks. It remembers nothing, and never writes to an object of the chart. See DESIGN.md.
package kubernetes

import (
	"context"
	"errors"
	"fmt"
	"net/http"
	"time"

	"github.com/kvasirdb/kvasir/internal/control/provision"
	"github.com/kvasirdb/kvasir/internal/core/topology"
	"github.com/kvasirdb/kvasir/internal/sys/chans"
)

// AccountDir is where a Pod has the files of its ServiceAccount.
const AccountDir = "/var/run/secrets/kubernetes.io/serviceaccount"

// pollInterval is how often a launch or an end looks at its objects.
const pollInterval = time.Second

// Provisioner follows the rules of package provision, and is a provision.Operator.
type Provisioner struct {
	api     *api
	release release
	timeout time.Duration
}

// New returns the provisioner of the release cfg.Cluster. server is the URL of the API server, and account a directory like AccountDir.
func New(cfg provision.Config, server, account string) (*Provisioner, error) {
	a, err := newAPI(server, account)
	if err != nil {
		return nil, fmt.Errorf("provisioner.kind kubernetes needs a Pod of the chart with autonomy.enabled: %w", err)
	}
	return &Provisioner{a, release(cfg.Cluster), cfg.Timeout}, nil
}

// Launch creates the set of a node, and waits until its Pod runs or Kubernetes says why it does not.
func (p *Provisioner) Launch(ctx context.Context, n provision.Node) error {
	return p.poll(ctx, n, "has not started yet", func(ctx context.Context, r replica) (bool, error) {
		switch {
		case r.set != nil && !p.release.owns(r.set.metadata, n):
			return false, fmt.Errorf("the StatefulSet %s belongs to another cluster", r.set.Name)
		case r.claim != nil && !p.release.owns(r.claim.metadata, n):
			return false, fmt.Errorf("the claim %s belongs to another cluster: delete it if its data is no longer needed", r.claim.Name)
		case r.set == nil:
			chart, err := get[statefulSet](ctx, p.api, sets, p.release.set(roleNode))
			if err != nil {
				return false, err
			}
			if chart == nil || chart.terminating() {
				return false, p.notInstalled()
			}
			return false, except(p.api.change(ctx, p.release.creation(chart, n)), http.StatusConflict)
		case r.pod.running():
			return !r.set.terminating(), nil
		}
		if problems := p.problems(ctx, []replica{r}); len(problems) > 0 {
			return false, temporary{errors.New(problems[0])}
		}
		return false, nil
	})
}

// End deletes the set of a launched node, and its claim once the Pod is gone.
func (p *Provisioner) End(ctx context.Context, n provision.Node) error {
	return p.poll(ctx, n, "or its claim is still terminating", func(ctx context.Context, r replica) (bool, error) {
		remove := func(collection string, m metadata, options object) (bool, error) {
			if m.terminating() {
				return false, nil
			}
			return false, except(p.api.change(ctx, deletion(collection, m, options)), http.StatusNotFound, http.StatusConflict)
		}
		switch {
		case r.set != nil && p.release.owns(r.set.metadata, n):
			return remove(sets, r.set.metadata, object{"propagationPolicy": "Foreground"})
		case r.pod != nil && p.release.owns(r.pod.metadata, n):
			return remove(pods, r.pod.metadata, object{})
		case r.claim != nil && p.release.owns(r.claim.metadata, n):
			return remove(claims, r.claim.metadata, object{})
		}
		return true, nil
	})
}

// poll calls advance with the objects of a launched node until it is done.
func (p *Provisioner) poll(ctx context.Context, n provision.Node, pending string, advance func(context.Context, replica) (done bool, _ error)) error {
	if err := topology.CheckName("node", n.Name); err != nil {
		return err
	}
	ctx, cancel := context.WithTimeout(ctx, p.timeout)
	defer cancel()
	for {
		r, err := p.read(ctx, n.Name)
		if err != nil {
			return err
		}
		if done, err := advance(ctx, r); done || err != nil {
			return err
		}
		if !chans.Await(ctx, time.After(pollInterval)) {
			return temporary{fmt.Errorf("the Pod %s %s", r.podName, pending)}
		}
	}
}

// List returns the launched nodes.
func (p *Provisioner) List(ctx context.Context) (all []provision.Instance, _ error) {
	ctx, cancel := context.WithTimeout(ctx, p.timeout)
	defer cancel()
	s, err := p.snapshot(ctx)
	if err != nil {
		return nil, err
	}
	for _, r := range s.launched() {
		all = append(all, provision.Instance{Name: r.name, ID: r.set.UID, Running: r.pod.running()})
	}
	return all, nil
}

// Plan implements provision.Operator.
func (p *Provisioner) Plan(ctx context.Context, observe func() provision.Cluster) (out provision.Plan, _ error) {
	s, err := p.snapshot(ctx)
	if err != nil {
		return out, err
	}
	for _, role := range []string{roleNode, roleOrchestrator} {
		if set := s.chart(role); set == nil || set.terminating() {
			return out, p.notInstalled()
		}
	}
	problems := p.problems(ctx, append(s.nodes(), s.orchestrators()...))
	next := newPlan(s, observe())
	out.Notes, out.Settings = append(problems, next.notes...), next.settings
	for _, st := range next.steps {
		out.Steps = append(out.Steps, provision.Step{Name: st.name, What: st.what, Do: func(ctx context.Context) error { return p.api.change(ctx, st.request) }})
	}
	return out, nil
}

func (p *Provisioner) notInstalled() error {
	return fmt.Errorf("a StatefulSet of the release %s is missing: install the chart again", p.release)
}
