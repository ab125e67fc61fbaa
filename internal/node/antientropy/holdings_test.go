package antientropy_test

import (
	"fmt"
	"testing"
	"testing/synctest"
	"time"

	"github.com/kvasirdb/kvasir/internal/core/record"
	"github.com/kvasirdb/kvasir/internal/core/topology"
	"github.com/kvasirdb/kvasir/internal/node/storage"
)

// populate gives a group so many more namespaces, which are empty.
func (g *group) populate(namespaces int) {
	g.t.Helper()
	pb := g.topology.Proto()
	pb.Epoch++
	for i := range namespaces {
		ns := topology.FoundingNamespace(int(pb.Namespaces[0].N))
		ns.ID, ns.Name = uint32(i+2), fmt.Sprint("customer-", i)
		pb.Namespaces = append(pb.Namespaces, ns.Proto())
	}
	var err error
	if g.topology, err = topology.FromProto(pb); err != nil {
		g.t.Fatal(err)
	}
	for _, m := range g.members {
		m.fence.Advance(g.topology)
	}
}

// Work and memory of an idle node depend on what is stored: thousands of empty namespaces cost a few calls. A
// record that only one replica has, and not the leader, is still found.
func TestEmptyNamespacesCostNothing(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		g := newGroup(t, memory, stable(1, 2, 3), stable(2, 3, 1), stable(3, 1, 2), stable(1, 3, 2))
		defer g.close()
		g.populate(5000)
		g.run(5 * time.Minute)
		if was := g.passed(); was.digests != 0 || was.calls > 500 || was.bytes > 20_000 {
			t.Errorf("in five minutes 5000 empty namespaces took %+v", was)
		}
		for _, m := range g.members {
			leaves := m.store.Trees.Leaves()
			if places := m.repairer.Status().Places; len(places) != 0 || leaves != 0 {
				t.Errorf("n%d remembers %d places and %d leaves", m.id, len(places), leaves)
			}
		}
		g.members[1].plant(map[string]record.Record{"k": value(7, "alone")})
		g.run(2*time.Minute + 10*time.Second)
		for _, m := range g.members {
			if len(m.records()) != 1 {
				t.Errorf("n%d has no record that another replica has", m.id)
			}
		}
		if was := g.passed(); was.digests == 0 || was.digests > 50 {
			t.Errorf("one record in 5001 namespaces took %+v", was)
		}
	})
}

// A quarantine covers everything between two keys. Empty places in it are not joined one by one.
func TestEmptyNamespacesAreRefilledAtOnce(t *testing.T) {
	g := newGroup(t, memory, stable(1, 2, 3), stable(2, 3, 1))
	defer g.close()
	g.populate(2000)
	for _, m := range g.members[1:] {
		m.plant(numbered(100))
	}
	if err := g.members[0].repairer.Refill(t.Context(), func(storage.Place) bool { return true }); err != nil {
		t.Fatal(err)
	}
	if n := len(g.members[0].records()); n != 100 {
		t.Errorf("%d of 100 records were filled in", n)
	}
	if was := g.passed(); was.calls > 100 {
		t.Errorf("2000 empty namespaces took %+v", was)
	}
}
