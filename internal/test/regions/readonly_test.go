package regions

import "testing"

func TestAReadOnlyNamespaceSendsButDoesNotReceive(t *testing.T) {
	pair(t, func(t *testing.T, eu, us *cluster) {
		eu.do("put a 1")
		eu.do("link add us -n default")
		eu.do("namespace set default --read-only", "writes that are made in us wait there")
		eu.refuses("namespace set kvasir-links --read-only", "progress of links")
		us.eventually("scan", "a")
		eu.eventually("link ls", "running")
		us.do("put b 1")
		eu.eventually("link ls", "read-only")
		has("a=1", eu)
		eu.do("namespace set default --read-only=false")
		eu.eventually("link ls", "running")
		eu.do("namespace set default --read-only")
		us.do("del absent") // it changes nothing
		eu.do("link rm us")
		has("a=1 b=1", eu, us)
	})
}
