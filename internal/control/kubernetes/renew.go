package kubernetes

import (
	"slices"
	"time"
)

// renew takes one step to give a Pod of a lost machine another one, with its disk if that can follow, and otherwise with an empty one.
func (p *plan) renew(all []replica) {
	replacing := slices.ContainsFunc(all, func(r replica) bool { return r.pod != nil && r.claim.doomed() })
	for _, r := range all {
		if !p.down(r) {
			continue
		}
		m, since := p.Members[r.name], p.now.Add(-p.ReplaceAfter/2)
		overdue := p.ReplaceAfter > 0 && r.pod.condition("Ready").LastTransitionTime.Before(since)
		switch {
		case p.protects(r):
			p.note("claim %s is deleted, and only its Pod keeps the disk: do not delete that Pod, because %s", r.claim.Name, m.Needed)
			continue
		case overdue && r.pod.abandoned(since): // rule 1
			p.add(r.name, deletion(pods, r.pod.metadata, object{"gracePeriodSeconds": 0}),
				"deleting Pod %s by force, because machine %s does not answer", r.podName, r.pod.Spec.NodeName)
		case r.claim.doomed() && !r.pod.terminating():
			p.add(r.name, deletion(pods, r.pod.metadata, object{}), "deleting Pod %s, so that it gets a new disk", r.podName)
		case !overdue || !r.claim.bound() || r.set.Labels[labelNode] != "": // a launched node is replaced by another one
			continue
		case p.obsolete(r.name, r.claim):
			if !p.mayDelete(r) {
				continue
			}
			p.deleteObsolete(r.name, r.claim)
		case !m.Dead || !r.pod.unschedulable() || replacing: // rules 1 and 3
			continue
		case m.Needed != "": // rule 2
			p.note("claim %s is kept, although no machine can run its Pod: %s", r.claim.Name, m.Needed)
			continue
		case !p.mayDelete(r):
			continue
		default:
			p.add(r.name, deletion(claims, r.claim.metadata, object{}),
				"deleting claim %s: %s is dead, a trial has shown that it can run only with an empty disk, and the others can refill it", r.claim.Name, r.name)
		}
		return
	}
}

// mayDelete reports whether the chart allows the deletion of a claim that the cluster can do without, and whether that helps (rule 7).
func (p *plan) mayDelete(r replica) bool {
	if text := r.set.Annotations[annotationKeepClaims]; text != "" {
		if keep, err := time.ParseDuration(text); err != nil || p.now.Sub(r.pod.condition("Ready").LastTransitionTime) < keep {
			p.note("claim %s is kept, because autonomy.keepClaims is %s: if its disk is lost, delete the claim", r.claim.Name, text)
			return false
		}
	}
	if !r.claim.provisioned() { // a trial could use up the last spare volume, and a released one may take no claim again
		p.note("claim %s is kept, because no provisioner has made its volume: if that is lost, add another one, and delete the claim", r.claim.Name)
		return false
	}
	// A Pod that has a machine gets here only after its node was replaced.
	return r.pod.Spec.NodeName != "" || p.newDiskHelps(r)
}

// protects reports whether a disk that is needed would vanish with its Pod (rule 3).
func (p *plan) protects(r replica) bool {
	return r.claim != nil && r.claim.terminating() && r.pod.Spec.NodeName != "" && p.Members[r.name].Needed != ""
}

// obsolete reports whether a claim is that of a node which other nodes have replaced.
func (p *plan) obsolete(name string, c *claim) bool {
	return c.CreationTimestamp.Before(p.Members[name].Ended) && p.Members[name].Needed == ""
}

func (p *plan) deleteObsolete(name string, c *claim) {
	p.add(name, deletion(claims, c.metadata, object{}), "deleting claim %s, because other nodes have replaced %s", c.Name, name)
}
