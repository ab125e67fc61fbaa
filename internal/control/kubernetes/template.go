package kubernetes

import (
	"crypto/sha256"
	"encoding/json"
	"fmt"
	"maps"
	"net/http"
	"slices"

	"github.com/kvasirdb/kvasir/internal/control/provision"
)

const (
	labelName      = "app.kubernetes.io/name"
	labelComponent = "app.kubernetes.io/component"
	labelSet       = "kvasir.io/set"
	// The set, Pod and claim of a launched node have these.
	labelRelease = "kvasir.io/release"
	labelCluster = "kvasir.io/cluster"
	labelNode    = "kvasir.io/node"

	// The chart's sets may have these.
	annotationStorage    = "kvasir.io/storage"
	annotationScaling    = "kvasir.io/auto-scaling-group"
	annotationKeepClaims = "kvasir.io/keep-claims"
	// Launched sets have these.
	annotationZone   = "kvasir.io/zone"
	annotationCopyOf = "kvasir.io/copy-of"
	// Trial Pods have this.
	annotationTrialOf = "kvasir.io/trial-of"
)

// release is the name of a release of the chart.
type release string

// The roles of the chart's two sets.
const roleNode, roleOrchestrator = "node", "orch"

// set returns the name of the set of a role, or of a launched node.
func (r release) set(of string) string { return string(r) + "-" + of }

func podName(set string, ordinal int) string { return fmt.Sprint(set, "-", ordinal) }

const claimPrefix = "data-"

// labels returns those of a launched node. They lack app.kubernetes.io/instance, by which Argo CD would prune its set and its claim.
func (r release) labels(n provision.Node) object {
	return object{labelName: "kvasir", labelSet: r.set(n.Name), labelRelease: string(r), labelCluster: n.ClusterID, labelNode: n.Name}
}

// owns reports whether an object belongs to a launched node. An earlier cluster of the same release may have left claims.
func (r release) owns(m metadata, n provision.Node) bool {
	return m.Labels[labelRelease] == string(r) && m.Labels[labelCluster] == n.ClusterID && m.Labels[labelNode] == n.Name
}

// creation creates the set of a launched node, as a copy of the chart's.
func (r release) creation(chart *statefulSet, n provision.Node) request {
	disk := decode(chart.Spec.VolumeClaimTemplates[0])
	if requests, size := field(disk, "spec", "resources", "requests"), chart.Annotations[annotationStorage]; smaller(fmt.Sprint(requests["storage"]), size) {
		requests["storage"] = size
	}
	return request{http.MethodPost, sets, "", object{
		"metadata": object{"name": r.set(n.Name), "labels": r.labels(n), "annotations": chart.annotationsOfCopy(n), "ownerReferences": chart.asOwner()},
		"spec": object{
			"replicas": 1, "serviceName": chart.Spec.ServiceName, "selector": object{"matchLabels": r.labels(n)},
			"podManagementPolicy": "Parallel", "updateStrategy": object{"type": "OnDelete"},
			"template": r.template(chart, n), "volumeClaimTemplates": []object{disk},
		},
	}}
}

// update makes a launched set a copy of the chart's again. That restarts nothing.
func (r release) update(chart, set *statefulSet) request {
	n := provision.Node{Name: set.Labels[labelNode], Zone: set.Annotations[annotationZone], ClusterID: set.Labels[labelCluster]}
	return patch(sets, set.metadata, object{
		"/spec/template": r.template(chart, n), "/metadata/annotations": chart.annotationsOfCopy(n), "/metadata/ownerReferences": chart.asOwner(),
	})
}

func (r release) template(chart *statefulSet, n provision.Node) object {
	template := decode(chart.Spec.Template)
	maps.Copy(field(template, "metadata", "labels"), r.labels(n))
	container := mainContainer(template)
	// The variable keeps the name of the Pod, from which the addresses are made.
	container["args"] = append(items(container["args"]), "--name="+n.Name)
	if n.Zone != "default" && slices.ContainsFunc(items(container["env"]), func(v any) bool { return field(v)["name"] == "KVNODE_ZONE" }) {
		field(template, "spec", "nodeSelector")["topology.kubernetes.io/zone"] = n.Zone
		delete(field(template, "spec"), "topologySpreadConstraints") // a Pod that is bound to one zone cannot meet minDomains
	}
	return template
}

// fingerprint changes when copies of a set need an update.
func (s *statefulSet) fingerprint() string {
	return fmt.Sprintf("%.8x", sha256.Sum256(append([]byte(s.UID), s.Spec.Template...)))
}

func (s *statefulSet) annotationsOfCopy(n provision.Node) object {
	return object{annotationZone: n.Zone, annotationCopyOf: s.fingerprint()}
}

func (s *statefulSet) asOwner() []object {
	return []object{{"apiVersion": "apps/v1", "kind": "StatefulSet", "name": s.Name, "uid": s.UID}}
}

func (s *statefulSet) image() any { return mainContainer(decode(s.Spec.Template))["image"] }

func isMain(container any) bool { return container == "kvnode" || container == "kvorch" }

// mainContainer returns Kvasir's container. People may have added others.
func mainContainer(template object) object {
	for _, c := range items(field(template, "spec")["containers"]) {
		if isMain(field(c)["name"]) {
			return field(c)
		}
	}
	return object{}
}

func decode(raw json.RawMessage) object {
	var v any
	_ = json.Unmarshal(raw, &v) // it was valid as a part of its set
	return field(v)
}

// field returns the object at a path, and creates what is missing.
func field(v any, path ...string) object {
	o, ok := v.(object)
	if !ok {
		o = object{}
	}
	for _, name := range path {
		inner := field(o[name])
		o[name], o = inner, inner
	}
	return o
}

func items(v any) []any {
	all, _ := v.([]any)
	return all
}
