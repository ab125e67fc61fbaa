package topology

import (
	"fmt"
	"runtime"
	"testing"
)

// topologyOfMany returns a topology with so many namespaces.
func topologyOfMany(t testing.TB, count int) *Topology {
	t.Helper()
	pb := wide(5, 8)
	for i := range count - 1 {
		ns := FoundingNamespace(3)
		ns.ID, ns.Name = uint32(i+2), fmt.Sprintf("customer-%d", i)
		pb.Namespaces = append(pb.Namespaces, ns.Proto())
	}
	return known(t, pb)
}

// withOneMore returns the next topology, which has another namespace.
func withOneMore(t testing.TB, top *Topology, name string) *Topology {
	t.Helper()
	ns, _, err := top.NewNamespace(name, NamespaceSettings{})
	if err != nil {
		t.Fatal(err)
	}
	next := top.Draft()
	ns.ID, ns.ChangedEpoch = top.Namespaces[len(top.Namespaces)-1].ID+1, next.Epoch
	next.AddNamespace(ns)
	if err := next.Finish(); err != nil {
		t.Fatal(err)
	}
	return next
}

// One more namespace among thousands costs little: whoever follows shares the others, as do the
// topologies that are remembered.
func TestOneMoreNamespaceCostsLittle(t *testing.T) {
	const many, more = 10_000, 50
	top := topologyOfMany(t, many)
	follower := known(t, top.Proto())
	top, follower = createOne(t, top, follower, "first") // which makes room for others
	first, followed := &top.Namespaces[0], &follower.Namespaces[0]
	var before, after runtime.MemStats
	runtime.ReadMemStats(&before)
	for i := range more {
		top, follower = createOne(t, top, follower, fmt.Sprint("more-", i))
	}
	runtime.ReadMemStats(&after)
	if first != &top.Namespaces[0] || followed != &follower.Namespaces[0] {
		t.Error("the other namespaces were copied")
	}
	if each := (after.TotalAlloc - before.TotalAlloc) / more; each > 1<<20 {
		t.Errorf("a namespace took %d bytes of memory at an orchestrator and a node", each)
	}
	for _, top := range []*Topology{top, follower} {
		if top.Namespace("first") == nil || top.Namespace("more-7").Name != "more-7" || top.Namespace("customer-77") == nil || len(top.Namespaces) != many+more+1 {
			t.Error("a namespace is not found")
		}
	}
}

// createOne creates a namespace at the orchestrators, and has a node follow.
func createOne(t *testing.T, top, follower *Topology, name string) (_, _ *Topology) {
	t.Helper()
	next := withOneMore(t, top, name)
	d := sent(Diff(top, next))
	if size := len(wire(d)); size > 200 {
		t.Errorf("a new namespace is told in %d bytes", size)
	}
	follower, err := Patch(follower, d)
	if err != nil {
		t.Fatal(err)
	}
	return next, follower
}

// Topologies that are made of the same one do not see what each other adds.
func TestTopologiesOfOneBaseAreApart(t *testing.T) {
	base := withOneMore(t, topologyOfMany(t, 3), "base")
	var made []*Topology
	for i := range 4 {
		made = append(made, withOneMore(t, base, fmt.Sprint("branch-", i)))
	}
	for i, next := range made {
		for j := range made {
			if found := next.Namespace(fmt.Sprint("branch-", j)) != nil; found != (i == j) {
				t.Errorf("topology %d has namespace %d: %v", i, j, found)
			}
		}
	}
	if len(base.Namespaces) != 4 {
		t.Errorf("the base has %d namespaces", len(base.Namespaces))
	}
}
