package kubernetes

import (
	"encoding/json"
	"fmt"
	"strings"

	"github.com/kvasirdb/kvasir/internal/control/provision"
	"github.com/kvasirdb/kvasir/internal/core/topology"
)

// plan is what has to be done next. Its methods do no I/O, and name the rules of DESIGN.md.
type plan struct {
	snapshot
	provision.Cluster
	steps    []step
	notes    []string
	settings map[string]string
	// trials is by the names of the Pods that they are for.
	trials map[string]trialState
}

type step struct {
	name, what string
	request
}

// REQUIRES: both sets of the chart exist.
func newPlan(s snapshot, c provision.Cluster) *plan {
	p := &plan{snapshot: s, Cluster: c, settings: map[string]string{}, trials: map[string]trialState{}}
	p.renew(s.nodes())
	p.renew(s.orchestrators())
	if len(p.steps) == 0 {
		p.upgrade()
	}
	p.settleTrials()
	p.updateCopies()
	p.settleUnusedClaims()
	p.grow(s.nodes(), s.chart(roleNode))
	p.grow(s.orchestrators(), s.chart(roleOrchestrator))
	p.readScaling()
	return p
}

func (p *plan) add(name string, r request, format string, args ...any) {
	p.steps = append(p.steps, step{name, fmt.Sprintf(format, args...), r})
}

func (p *plan) note(format string, args ...any) {
	p.notes = append(p.notes, fmt.Sprintf(format, args...))
}

// down reports whether both Kubernetes and the leader find that a Pod does not serve.
func (p *plan) down(r replica) bool { return r.pod != nil && !r.pod.ready() && !p.Members[r.name].Up }

func (p *plan) updateCopies() {
	chart := p.chart(roleNode)
	for _, r := range p.launched() {
		switch {
		case r.set.terminating():
		case r.set.Spec.Replicas != 1:
			p.add(r.name, patch(sets, r.set.metadata, object{"/spec/replicas": 1}),
				"scaling StatefulSet %s back to one Pod: to change the number of nodes, set autonomy.scaling", r.set.Name)
		case r.set.Annotations[annotationCopyOf] != chart.fingerprint():
			p.add(r.name, p.release.update(chart, r.set), "copying the chart's template to StatefulSet %s", r.set.Name)
		}
	}
}

// settleUnusedClaims launches the nodes again that helm uninstall has ended, and deletes what a lower nodes.replicas has left.
func (p *plan) settleUnusedClaims() {
	for name, c := range p.claims {
		podName, node := strings.TrimPrefix(name, claimPrefix), c.Labels[labelNode]
		m, registered := p.Members[node]
		switch n := (provision.Node{Name: node, Zone: m.Zone, ClusterID: p.ID}); {
		case c.doomed():
		case registered && m.Ended.IsZero() && p.release.owns(c.metadata, n) && p.sets[p.release.set(node)] == nil:
			p.add(node, p.release.creation(p.chart(roleNode), n), "launching %s again, with its disk", node)
		case c.Labels[labelSet] == p.release.set(roleNode) && p.pods[podName] == nil && p.obsolete(podName, c):
			p.deleteObsolete(podName, c)
		}
	}
}

func (p *plan) grow(all []replica, chart *statefulSet) {
	size := chart.Annotations[annotationStorage]
	for _, r := range all {
		if !r.claim.bound() {
			continue
		}
		if smaller(r.claim.Spec.Resources.Requests.Storage, size) {
			p.add(r.name, patch(claims, r.claim.metadata, object{"/spec/resources/requests/storage": size}), "growing claim %s to %s", r.claim.Name, size)
		}
		for _, c := range r.claim.Status.Conditions {
			if strings.Contains(c.Type, "Resize") && c.Message != "" {
				p.note("claim %s has not grown yet: %s: %s", r.claim.Name, c.Type, c.Message)
			}
		}
	}
}

func (p *plan) readScaling() {
	var values map[string]string
	if text := p.chart(roleNode).Annotations[annotationScaling]; text != "" && json.Unmarshal([]byte(text), &values) != nil {
		p.note("the annotation %s is not a JSON object of strings: set it with autonomy.scaling", annotationScaling)
		return
	}
	for key, value := range values {
		p.settings[topology.SettingGroup+"."+key] = value
	}
}
