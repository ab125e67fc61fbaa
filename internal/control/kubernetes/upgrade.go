package kubernetes

import (
	"cmp"
	"slices"
)

// upgrade replaces at most one Pod that is outdated, or whose claim is deleted. Kubernetes upgrades the running orchestrators.
func (p *plan) upgrade() {
	nodes, orchestrators := p.nodes(), p.orchestrators()
	all := slices.Concat(orchestrators, nodes)
	for _, r := range all {
		copyOf, isCopy := r.set.Annotations[annotationCopyOf]
		if !r.set.terminating() && (r.set.Status.ObservedGeneration != r.set.Generation || isCopy && copyOf != p.chart(roleNode).fingerprint()) {
			return // it is not known yet which Pods are outdated
		}
	}
	// Helm changes the two sets one after the other.
	orchestratorsDone := !slices.ContainsFunc(orchestrators, replica.outdated) && p.chart(roleNode).image() == p.chart(roleOrchestrator).image()
	if p.replaceDown(orchestrators) || orchestratorsDone && p.replaceDown(nodes) {
		return
	}
	next := slices.IndexFunc(all, func(r replica) bool { return r.pod != nil && r.claim.doomed() })
	if next < 0 {
		next = slices.IndexFunc(all, replica.outdated)
	}
	if next < 0 {
		return
	}
	r, why := all[next], ""
	switch unready := slices.IndexFunc(all, func(r replica) bool { return !r.pod.ready() || r.pod.terminating() }); {
	case unready >= 0: // rule 4
		why = "Pod " + all[unready].podName + " is not ready"
	case !orchestratorsDone: // rule 5
		why = "the orchestrators do not have the new version yet"
	case p.protects(r):
		why = r.claim.Name + " is deleted, and " + p.Members[r.name].Needed
	default:
		why = p.NotReady()
	}
	if p.note("an upgrade is in progress: %s", cmp.Or(why, "Pod "+r.podName+" is next")); why == "" {
		p.add(r.name, eviction(r.pod.metadata), "evicting Pod %s to upgrade it", r.podName)
	}
}

func (r replica) outdated() bool {
	return r.pod != nil && r.pod.revision() != r.set.Status.UpdateRevision
}

// replaceDown replaces an outdated Pod that does not serve anyway, and reports whether there is one (rule 6).
func (p *plan) replaceDown(all []replica) bool {
	var tried, newWorks, oldWorks bool
	for _, r := range all {
		// Before 1.37, Kubernetes tells an orchestrator to stop although another one is down. That one has to go first.
		if r.outdated() && (!r.pod.terminating() || r.pod.ready() && r.set == p.chart(roleOrchestrator)) {
			oldWorks = oldWorks || r.pod.ready()
		} else {
			tried, newWorks = true, newWorks || r.pod.ready() && !r.outdated()
		}
	}
	i := slices.IndexFunc(all, func(r replica) bool { return r.outdated() && p.down(r) && !r.pod.terminating() && !r.claim.doomed() })
	if i < 0 || tried && oldWorks && !newWorks {
		return false
	}
	p.add(all[i].name, deletion(pods, all[i].pod.metadata, object{}), "deleting Pod %s, which is down, to upgrade it", all[i].podName)
	return true
}
