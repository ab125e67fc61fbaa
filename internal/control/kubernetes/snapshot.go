package kubernetes

import (
	"cmp"
	"context"
	"fmt"
	"maps"
	"slices"
	"sync"
	"time"
)

// replica has the objects of one node or orchestrator. Each may be nil.
type replica struct {
	// name is the one that Kvasir knows.
	name, podName string
	set           *statefulSet
	pod           *pod
	claim         *claim
}

// read returns the objects of a launched node.
func (p *Provisioner) read(ctx context.Context, name string) (r replica, err error) {
	r.name, r.podName = name, podName(p.release.set(name), 0)
	if r.set, err = get[statefulSet](ctx, p.api, sets, p.release.set(name)); err != nil {
		return r, err
	}
	if r.pod, err = get[pod](ctx, p.api, pods, r.podName); err != nil {
		return r, err
	}
	r.claim, err = get[claim](ctx, p.api, claims, claimPrefix+r.podName)
	return r, err
}

// snapshot has the objects of the namespace by their names, and the time by the API server's clock.
type snapshot struct {
	release release
	now     time.Time
	sets    map[string]*statefulSet
	pods    map[string]*pod
	claims  map[string]*claim
}

func (p *Provisioner) snapshot(ctx context.Context) (s snapshot, err error) {
	const ofKvasir = "?labelSelector=" + labelName + "%3Dkvasir"
	s.release = p.release
	if s.sets, _, err = list[statefulSet](ctx, p.api, sets, ofKvasir); err != nil {
		return s, err
	}
	if s.pods, s.now, err = list[pod](ctx, p.api, pods, ofKvasir); err != nil {
		return s, err
	}
	// A claim is created before its Pod, so one that is missing now was deleted. Claims that people have made may have no labels.
	s.claims, _, err = list[claim](ctx, p.api, claims, "")
	return s, err
}

func (s snapshot) chart(role string) *statefulSet { return s.sets[s.release.set(role)] }

// replicas returns those of a set, the last one first.
func (s snapshot) replicas(set *statefulSet) (all []replica) {
	count := set.Spec.Replicas
	if set.Labels[labelNode] != "" { // a launched set is one node, however it was scaled
		count = 1
	}
	for i := count - 1; i >= 0; i-- {
		name := podName(set.Name, i)
		all = append(all, replica{cmp.Or(set.Labels[labelNode], name), name, set, s.pods[name], s.claims[claimPrefix+name]})
	}
	return all
}

func (s snapshot) launched() (all []replica) {
	for _, name := range slices.Sorted(maps.Keys(s.sets)) {
		if set := s.sets[name]; set.Labels[labelRelease] == string(s.release) {
			all = append(all, s.replicas(set)...)
		}
	}
	return all
}

// nodes returns those of the chart, and then the launched ones.
func (s snapshot) nodes() []replica { return append(s.replicas(s.chart(roleNode)), s.launched()...) }

func (s snapshot) orchestrators() []replica { return s.replicas(s.chart(roleOrchestrator)) }

// problems says in Kubernetes' words why Pods do not run. Quotas, and disks that cannot be made or mounted, show only in events.
func (p *Provisioner) problems(ctx context.Context, all []replica) (out []string) {
	warnings := sync.OnceValue(func() map[string]*event {
		found, _, _ := list[event](ctx, p.api, events, "?fieldSelector=type%3DWarning") // otherwise the next call says why
		return found
	})
	lastWarning := func(m metadata) (text string) {
		var at time.Time
		for _, e := range warnings() {
			if e.InvolvedObject.UID == m.UID && !e.LastTimestamp.Before(at) && e.Reason != "FailedScheduling" { // the status says if that lasts
				at, text = e.LastTimestamp, e.Reason+": "+e.Message
			}
		}
		return text
	}
	for _, r := range all {
		why := ""
		switch {
		case r.pod.ready() || r.set.terminating():
		case r.pod == nil:
			why = lastWarning(r.set.metadata)
		case r.pod.problem() != "" || r.pod.running():
			why = r.pod.problem()
		case !r.claim.doomed() && !r.claim.bound():
			why = lastWarning(r.claim.metadata)
		default:
			why = lastWarning(r.pod.metadata)
		}
		if why != "" {
			out = append(out, fmt.Sprintf("Pod %s is not ready: %s", r.podName, why))
		}
	}
	return out
}
