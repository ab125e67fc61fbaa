package kubernetes

import (
	"cmp"
	"encoding/json"
	"fmt"
	"slices"
	"time"

	"github.com/dustin/go-humanize"
)

// The types of this file have only the fields that are read. Templates stay JSON, so that their copies keep the fields of any version.

type metadata struct {
	Name, UID, ResourceVersion             string
	Generation, DeletionGracePeriodSeconds int64
	CreationTimestamp, DeletionTimestamp   time.Time
	Labels, Annotations                    map[string]string
}

func (m metadata) name() string      { return m.Name }
func (m metadata) terminating() bool { return !m.DeletionTimestamp.IsZero() }

type statefulSet struct {
	metadata `json:"metadata"`
	Spec     struct {
		Replicas             int
		ServiceName          string
		Template             json.RawMessage
		VolumeClaimTemplates [1]json.RawMessage
	}
	Status struct {
		ObservedGeneration int64
		UpdateRevision     string
	}
}

type condition struct {
	Type, Status, Reason, Message string
	LastTransitionTime            time.Time
}

type containerState struct {
	Running    *struct{}
	Waiting    struct{ Reason, Message string }
	Terminated struct {
		Reason     string
		ExitCode   int
		FinishedAt time.Time
	}
}

type containerStatus struct {
	Name             string
	State, LastState containerState
}

type pod struct {
	metadata `json:"metadata"`
	Spec     struct{ NodeName string }
	Status   struct {
		Phase             string
		Conditions        []condition
		ContainerStatuses []containerStatus
	}
}

func (p *pod) condition(kind string) condition {
	for _, c := range p.Status.Conditions {
		if c.Type == kind {
			return c
		}
	}
	return condition{LastTransitionTime: p.CreationTimestamp}
}

func (p *pod) revision() string { return p.Labels["controller-revision-hash"] }

func (p *pod) ready() bool { return p != nil && p.condition("Ready").Status == "True" }

func (p *pod) running() bool {
	return p != nil && slices.ContainsFunc(p.Status.ContainerStatuses, func(c containerStatus) bool { return c.State.Running != nil })
}

func (p *pod) unschedulable() bool {
	return p.Spec.NodeName == "" && p.condition("PodScheduled").Reason == "Unschedulable"
}

// completedAt returns when a Pod has given up its place after Kvasir's container succeeded, or zero. Containers that people have added may
// run until the deadline of the Pod, which then counts as failed.
func (p *pod) completedAt() (at time.Time) {
	for _, c := range p.Status.ContainerStatuses {
		end := c.State.Terminated
		if isMain(c.Name) && end.Reason != "Completed" || p.Status.Phase != "Succeeded" && p.Status.Phase != "Failed" {
			return time.Time{}
		}
		if end.FinishedAt.After(at) {
			at = end.FinishedAt
		}
	}
	return at
}

// longestStop is how long a process may take to stop once it no longer serves. The chart adds as much to the grace period.
const longestStop = 22 * time.Minute

// abandoned reports whether no kubelet has looked after an unready Pod since a time. When a machine falls silent, Kubernetes marks its Pods as
// unready, but not their containers. Five minutes later it deletes them, and waits for the kubelet to confirm that.
func (p *pod) abandoned(since time.Time) bool {
	deleted := p.DeletionTimestamp.Add(-time.Duration(p.DeletionGracePeriodSeconds) * time.Second)
	began := since.Add(-longestStop)
	overdue := p.DeletionTimestamp.Before(since) || deleted.Before(began) && p.condition("Ready").LastTransitionTime.Before(began)
	return p.terminating() && overdue || p.condition("ContainersReady").Status == "True"
}

// problem returns why a Pod does not run, as far as its status says.
func (p *pod) problem() string {
	if c := p.condition("PodScheduled"); c.Status == "False" {
		return c.Reason + ": " + c.Message
	}
	for _, c := range p.Status.ContainerStatuses {
		if end := c.LastState.Terminated; end.ExitCode != 0 {
			return fmt.Sprintf("%s: exit code %d; see kubectl logs --previous %s", end.Reason, end.ExitCode, p.Name)
		}
		if w := c.State.Waiting; w.Message != "" {
			return w.Reason + ": " + w.Message
		}
	}
	return ""
}

type claim struct {
	metadata `json:"metadata"`
	Spec     struct {
		Resources struct{ Requests struct{ Storage string } }
	}
	Status struct {
		Phase      string
		Conditions []condition
	}
}

// doomed reports whether the disk is gone, or will be as soon as its Pod is.
func (c *claim) doomed() bool { return c == nil || c.terminating() }

func (c *claim) bound() bool { return !c.doomed() && c.Status.Phase == "Bound" }

// provisioned reports whether the volume was made for the claim, so that another one can be made.
func (c *claim) provisioned() bool { return c.Annotations[annotationProvisioner] != "" }

const annotationProvisioner = "volume.kubernetes.io/storage-provisioner"

// smaller compares quantities such as 20Gi. It reports false if one is not a size.
func smaller(a, b string) bool {
	x, badA := humanize.ParseBytes(a)
	y, badB := humanize.ParseBytes(b)
	return cmp.Or(badA, badB) == nil && x < y
}

type event struct {
	metadata        `json:"metadata"`
	InvolvedObject  struct{ UID string }
	Reason, Message string
	LastTimestamp   time.Time
}
