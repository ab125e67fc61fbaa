package view

import (
	"fmt"
	"strings"
)

// VersionWaitsFor returns what keeps the version of the cluster from rising. It is empty if no process supports a higher one.
func (v *Cluster) VersionWaitsFor() []string {
	version := uint32(v.Topology.Version)
	reasons, higher := []string{}, false
	check := func(name string, answers bool, supported, held uint32) {
		higher = higher || supported > version
		switch {
		case !answers:
			reasons = append(reasons, name+" does not answer")
		case supported <= version:
			reasons = append(reasons, name+" is not upgraded")
		case held != 0 && held <= version:
			reasons = append(reasons, name+" has hold_version")
		}
	}
	for _, n := range v.Nodes {
		if !v.Topology.Lost(n.Incarnation) {
			check(n.Name, n.Down() == "", n.Status.GetLevel(), 0)
		}
	}
	for _, o := range v.Orchestrators {
		check(o.GetName(), o.GetReachable(), o.GetStatus().GetLevel(), o.GetStatus().GetHeldVersion())
	}
	if !higher {
		return []string{}
	}
	return reasons
}

// VersionText returns the version of the cluster, and why it does not rise.
func (v *Cluster) VersionText() string {
	const shown = 2
	reasons := v.VersionWaitsFor()
	text := fmt.Sprint(v.Topology.Version)
	if len(reasons) > 0 {
		text += ": " + strings.Join(reasons[:min(shown, len(reasons))], ", ")
	}
	if more := len(reasons) - shown; more > 0 {
		text += fmt.Sprintf(", and %d more", more)
	}
	return text
}
