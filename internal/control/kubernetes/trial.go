package kubernetes

import (
	"cmp"
	"net/http"
	"slices"
	"time"
)

// A trial Pod shows whether an empty disk would get a replica a machine (rule 7). The scheduler's message cannot, because it adds up the
// reasons of all machines. The trial has the replica's template and a new disk, and ends at once. That frees its place, which may be one
// where the replica can run with its old disk, as on a machine that was just added.

const (
	// trialSettle is how long the scheduler gets to give that place to the replica. The result counts until trialValidity.
	trialSettle   = 45 * time.Second
	trialValidity = 3 * time.Minute
	// trialDeadline bounds a trial once it has a machine. One that has failed is repeated after trialRetry, since each makes a disk.
	trialDeadline = 5 * time.Minute
	trialRetry    = time.Hour
)

func (r replica) trialName() string { return r.podName + "-trial" }

// trialSubject changes when the result of a trial no longer applies.
func (r replica) trialSubject() string { return r.pod.UID + "/" + r.set.Status.UpdateRevision }

type trialState int

const (
	// trialUnwanted is also the state of a trial whose result is out of date.
	trialUnwanted trialState = iota
	trialMissing
	trialOpen
	trialPassed
)

// newDiskHelps reports whether a trial shows that an unschedulable Pod would run with an empty disk. Otherwise it asks for one.
func (p *plan) newDiskHelps(r replica) bool {
	state, why := p.judgeTrial(r)
	if p.trials[r.podName] = state; state != trialPassed {
		p.note("claim %s is kept until Pod %s shows that an empty disk helps: %s", r.claim.Name, r.trialName(), cmp.Or(why, "it is under way"))
	}
	return state == trialPassed
}

func (p *plan) judgeTrial(r replica) (_ trialState, problem string) {
	trial := p.pods[r.trialName()]
	if trial == nil {
		return trialMissing, ""
	}
	ended, scheduled := trial.completedAt(), trial.condition("PodScheduled").LastTransitionTime
	placeTaken := slices.ContainsFunc(append(p.nodes(), p.orchestrators()...), func(o replica) bool {
		return o.pod != nil && o.pod.Spec.NodeName != "" && o.pod.condition("PodScheduled").LastTransitionTime.After(scheduled)
	})
	switch {
	case trial.terminating() || trial.Annotations[annotationTrialOf] != r.trialSubject():
		return trialUnwanted, ""
	case ended.IsZero() && trial.Spec.NodeName != "" && p.now.Sub(scheduled) > trialRetry:
		return trialUnwanted, ""
	case ended.IsZero() && trial.Status.Phase == "Failed":
		return trialOpen, "it has failed, and is repeated in an hour or when you delete it"
	case ended.IsZero() || p.now.Sub(ended) < trialSettle:
		return trialOpen, trial.problem()
	case placeTaken || p.now.Sub(ended) > trialValidity:
		return trialUnwanted, ""
	}
	return trialPassed, ""
}

// settleTrials creates the trials that renew has asked for, and deletes all others.
func (p *plan) settleTrials() {
	for _, r := range append(p.nodes(), p.orchestrators()...) {
		switch trial, state := p.pods[r.trialName()], p.trials[r.podName]; {
		case state == trialMissing:
			p.add(r.name, r.trialCreation(), "creating Pod %s, to see whether %s could run with an empty disk", r.trialName(), r.name)
		case state == trialUnwanted && trial != nil && !trial.terminating() && trial.Annotations[annotationTrialOf] != "":
			p.add(r.name, deletion(pods, trial.metadata, object{"gracePeriodSeconds": 0}), "deleting Pod %s, whose trial is over", r.trialName())
		}
	}
}

func (r replica) trialCreation() request {
	trial := decode(r.set.Spec.Template)
	meta, spec, container := field(trial, "metadata"), field(trial, "spec"), mainContainer(trial)
	meta["name"], field(meta, "annotations")[annotationTrialOf] = r.trialName(), r.trialSubject()
	meta["ownerReferences"] = []object{{"apiVersion": "v1", "kind": "Pod", "name": r.podName, "uid": r.pod.UID}}
	// Services, the set and its budget select by this label. The others stay: without labelSet, the trial could leave its zone.
	delete(field(meta, "labels"), labelComponent)
	disk := object{"spec": decode(r.set.Spec.VolumeClaimTemplates[0])["spec"]}
	spec["volumes"] = append(items(spec["volumes"]), object{"name": "data", "ephemeral": object{"volumeClaimTemplate": disk}})
	spec["restartPolicy"], spec["activeDeadlineSeconds"], spec["terminationGracePeriodSeconds"] = "Never", trialDeadline.Seconds(), 0
	command := items(container["command"])
	container["command"], container["args"] = command[:min(1, len(command))], []string{"version"}
	for _, key := range []string{"startupProbe", "livenessProbe", "readinessProbe", "lifecycle"} {
		delete(container, key)
	}
	return request{http.MethodPost, pods, "", trial}
}
