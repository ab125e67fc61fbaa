package kubernetes

import (
	"fmt"
	"net/http"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/kvasirdb/kvasir/internal/control/provision"
	"github.com/kvasirdb/kvasir/internal/test/harness/slow"
)

// The model explores the real plan with three replicas: two losses of machines, which may return, and two changes of the template, in
// any order with what Kubernetes does. A step may arrive arbitrarily late. Every timeout is over at once. There may be no room for
// an empty replica at first. A step for a trial arrives at once, since a late one only repeats the trial.

type phase uint8

const (
	absent phase = iota
	pending
	starting
	serving
)

const badRevision = 2

type modelPod struct {
	phase       phase
	revision    uint8
	terminating bool
}

type modelClaim struct{ exists, bound, terminating bool }

type modelReplica struct {
	pod                   modelPod
	claim                 modelClaim
	machineLost, complete bool
	// trial is absent, pending, or serving once it has ended. It goes with the Pod.
	trial modelPod
}

func (r modelReplica) up() bool { return r.pod.phase == serving && !r.machineLost }

type verb uint8

const (
	nothing verb = iota
	evict
	remove
	force
	removeClaim
)

type world struct {
	replicas                  [3]modelReplica
	revision, losses, changes uint8
	// full is set while no machine has room for a replica with an empty disk.
	full bool
	// sent is on its way to the API server.
	sent   verb
	sentTo int
}

var (
	provisioned = map[string]string{annotationProvisioner: "disks"}
	intact      = modelReplica{pod: modelPod{phase: serving}, claim: modelClaim{exists: true, bound: true}, complete: true}
	healthy     = world{replicas: [3]modelReplica{intact, intact, intact}}
)

func (w world) others(i int, are func(modelReplica) bool) bool {
	return are(w.replicas[(i+1)%3]) && are(w.replicas[(i+2)%3])
}

func (w world) observe() (snapshot, provision.Cluster) {
	set := &statefulSet{metadata: metadata{Name: "shop-node"}}
	set.Spec.Replicas, set.Status.UpdateRevision = 3, fmt.Sprint(w.revision)
	s := snapshot{"shop", time.Unix(1, 0), map[string]*statefulSet{"shop-node": set, "shop-orch": {}}, map[string]*pod{}, map[string]*claim{}}
	c := provision.Cluster{Members: map[string]provision.Member{}, ReplaceAfter: time.Minute, NotReady: func() string { return "" }}
	deleted, status := map[bool]time.Time{true: s.now.Add(-time.Hour)}, map[bool]string{true: "True", false: "False"}
	for i, r := range w.replicas {
		name := podName(set.Name, i)
		c.Members[name] = provision.Member{Up: r.up(), Dead: !r.up(), Needed: map[bool]string{false: "needed"}[w.others(i, modelReplica.up)]}
		if r.pod.phase != absent {
			p := &pod{metadata: metadata{DeletionTimestamp: deleted[r.pod.terminating], Labels: map[string]string{"controller-revision-hash": fmt.Sprint(r.pod.revision)}}}
			p.Spec.NodeName = map[bool]string{true: "machine"}[r.pod.phase > pending]
			p.Status.Conditions = []condition{
				{Type: "Ready", Status: status[r.up()]}, {Type: "ContainersReady", Status: status[r.pod.phase == serving]},
				{Type: "PodScheduled", Reason: map[bool]string{true: "Unschedulable"}[r.machineLost], Message: "volume node affinity conflict"},
			}
			s.pods[name] = p
		}
		if r.trial.phase != absent {
			p := &pod{metadata: metadata{Annotations: map[string]string{annotationTrialOf: fmt.Sprint("/", r.trial.revision)}}}
			if r.trial.phase == serving {
				p.Spec.NodeName, p.Status.Phase, p.Status.ContainerStatuses = "machine", "Succeeded", []containerStatus{{Name: "kvnode"}}
				end := &p.Status.ContainerStatuses[0].State.Terminated
				end.Reason, end.FinishedAt = "Completed", s.now.Add(-trialSettle)
			}
			s.pods[name+"-trial"] = p
		}
		if r.claim.exists {
			s.claims[claimPrefix+name] = &claim{metadata: metadata{DeletionTimestamp: deleted[r.claim.terminating], Annotations: provisioned}}
			s.claims[claimPrefix+name].Status.Phase = map[bool]string{true: "Bound"}[r.claim.bound]
		}
	}
	return s, c
}

// with changes a replica, which fails the precondition of a step for the changed object.
func (w world) with(i int, r modelReplica) world {
	if old := w.replicas[i]; w.sentTo == i && (w.sent == removeClaim && old.claim != r.claim || w.sent != removeClaim && old.pod != r.pod) {
		w.sent, w.sentTo = nothing, 0
	}
	if r.pod.phase == absent {
		r.trial = modelPod{}
	}
	w.replicas[i] = r
	return w
}

// kubernetes takes the next step of the controllers, the kubelet or the node.
func (w world) kubernetes(i int) world {
	r := w.replicas[i]
	switch {
	case r.claim.terminating && r.pod.phase <= pending:
		r = modelReplica{pod: r.pod}
	case r.pod.terminating && (r.pod.phase == pending || !r.machineLost):
		r.pod = modelPod{}
	case r.pod.phase == absent:
		r.pod, r.claim.exists = modelPod{phase: pending, revision: w.revision}, true
	case r.trial.phase == pending && !w.full:
		r.trial.phase = serving
	case r.machineLost:
		r.pod.terminating = r.pod.phase > pending
	case r.pod.phase == pending && r.claim.exists:
		r.pod.phase, r.claim.bound = starting, true
	case r.pod.phase == starting && r.pod.revision != badRevision && (r.complete || w.others(i, modelReplica.up)):
		r.pod.phase, r.complete = serving, true
	}
	return w.with(i, r)
}

// leader makes a plan, or has its step arrive.
func (w world) leader(t *testing.T) world {
	if sent, i := w.sent, w.sentTo; sent != nothing {
		r := w.replicas[i]
		switch w.sent, w.sentTo = nothing, 0; sent {
		case force:
			r.pod = modelPod{}
		case removeClaim:
			r.claim.terminating = true
		default:
			r.pod.terminating = true
		}
		return w.with(i, r)
	}
	for _, st := range newPlan(w.observe()).steps {
		i := int(st.name[len(st.name)-1] - '0')
		if strings.Contains(st.what, "-trial") {
			w.replicas[i].trial = map[string]modelPod{http.MethodPost: {phase: pending, revision: w.revision}}[st.method]
			continue
		}
		switch w.sentTo = i; {
		case w.sent != nothing:
			t.Fatalf("two steps at once in %+v", w)
		case st.collection == claims:
			w.sent = removeClaim
		case st.method == http.MethodPost:
			w.sent = evict
		case st.body.(object)["gracePeriodSeconds"] != nil:
			w.sent = force
		default:
			w.sent = remove
		}
		w.checkStep(t)
	}
	return w
}

func (w world) checkStep(t *testing.T) {
	staysUp := func(r modelReplica) bool { return r.up() && !r.pod.terminating }
	isBad := func(r modelReplica) bool { return r.pod.revision == badRevision }
	switch r, all := w.replicas[w.sentTo], w.replicas[:]; {
	case w.sent == removeClaim && w.full:
		t.Fatalf("a claim is deleted in vain in %+v", w)
	case r.up() && (w.sent != evict || !w.others(w.sentTo, staysUp)):
		t.Fatalf("a second node is stopped in %+v", w)
	case r.claim.terminating && r.pod.phase > pending && !w.others(w.sentTo, modelReplica.up):
		t.Fatalf("a disk that is needed goes with its Pod in %+v", w)
	case w.sent == remove && r.claim == intact.claim && w.revision == badRevision && slices.ContainsFunc(all, isBad) && slices.ContainsFunc(all, staysUp):
		t.Fatalf("a second Pod gets the bad version in %+v", w)
	}
}

func (w world) faults() (next []world) {
	if n := w; w.full {
		n.full = false
		next = append(next, n)
	}
	for i, r := range w.replicas {
		if n := w; r.machineLost || w.losses < 2 && r.claim.bound {
			if r.machineLost = !r.machineLost; r.machineLost {
				n.losses++
			}
			next = append(next, n.with(i, r))
		}
		if n := w; w.changes < 2 && w.revision != uint8(i) {
			n.revision, n.changes = uint8(i), n.changes+1
			next = append(next, n)
		}
	}
	return next
}

// check fails if a second disk is given up, or if nothing happens although a lost machine could be replaced or an upgrade be completed.
func (w world) check(t *testing.T, stuck bool) {
	var givenUp, damaged, down, bad, done int
	count := map[bool]int{true: 1}
	for _, r := range w.replicas {
		givenUp += count[!r.complete || r.claim.terminating]
		damaged += count[!r.complete || r.claim.terminating || r.machineLost]
		down, bad = down+count[!r.up()], bad+count[r.pod.revision == badRevision]
		done += count[r.up() && r.pod.revision == w.revision && r.claim == intact.claim]
	}
	switch {
	case givenUp > 1:
		t.Fatalf("two disks are given up in %+v", w)
	case w.losses == 0 && down > 1:
		t.Fatalf("an upgrade has stopped two nodes in %+v", w)
	case stuck && done == 3 && slices.ContainsFunc(w.replicas[:], func(r modelReplica) bool { return r.trial.phase != absent }):
		t.Fatalf("a trial is left in %+v", w)
	case stuck && done < 3 && damaged <= 1 && w.revision != badRevision && (damaged == 0 || bad == 0 && !w.full):
		t.Fatalf("stuck in %+v", w)
	}
}

func TestModel(t *testing.T) {
	slow.Test(t)
	first := world{replicas: healthy.replicas, full: true}
	seen := map[world]bool{first: true}
	for queue := []world{first}; len(queue) > 0; queue = queue[1:] {
		w := queue[0]
		steps := [4]world{w.leader(t), w.kubernetes(0), w.kubernetes(1), w.kubernetes(2)}
		w.check(t, steps == [4]world{w, w, w, w})
		for _, next := range append(w.faults(), steps[:]...) {
			if !seen[next] {
				seen[next], queue = true, append(queue, next)
			}
		}
	}
	t.Log(len(seen), "states")
}
