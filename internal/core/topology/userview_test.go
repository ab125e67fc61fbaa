package topology

import (
	"bytes"
	"fmt"
	"testing"

	"google.golang.org/protobuf/proto"
	"pgregory.net/rapid"

	topologyv1 "github.com/kvasirdb/kvasir/proto/kvasir/topology/v1"
)

// A user who follows the topology has in each epoch what SeenBy says, whatever changes meanwhile, and
// whichever epoch the user had before.
func TestUsersFollowWhatTheySee(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		var server Recent
		pb := wide(rapid.IntRange(3, 5).Draw(t, "nodes"), 4)
		pb.Settings.Access = topologyv1.AccessMode_ACCESS_MODE_ON
		users := []string{"alice", "bob", "nobody"}
		has := map[string]*Topology{"alice": {}, "bob": {}, "nobody": {}}
		for range rapid.IntRange(1, 8).Draw(t, "epochs") {
			top := known(t, pb)
			server.Add(top)
			for _, user := range users {
				if rapid.IntRange(0, 3).Draw(t, "waits") == 0 {
					continue // the user gets several epochs at once
				}
				m := &topologyv1.GetTopologyResponse{}
				m.Topology, m.Delta = server.UpdateFor(func(t *Topology) *Topology { return t.SeenBy(user) }, has[user].Epoch, top)
				got, err := Updated(has[user], proto.CloneOf(m))
				if err != nil {
					t.Fatalf("%s, from epoch %d to %d: %v", user, has[user].Epoch, top.Epoch, err)
				}
				want := top.SeenBy(user)
				if !bytes.Equal(wire(got.Proto()), wire(want.Proto())) || got.Contradicts(want.Check()) {
					t.Fatalf("%s has\n%v, want\n%v", user, got.Proto(), want.Proto())
				}
				sameLookups(t, got, want)
				checkSight(t, top, got, user)
				has[user] = got
			}
			pb = changed(t, pb)
		}
	})
}

// checkSight checks that a user sees all that the user has a right to, and nothing else.
func checkSight(t *rapid.T, whole, seen *Topology, user string) {
	if seen.Partial != (whole.Settings.Access == AccessOn) {
		t.Fatalf("%s has a topology that is partial: %v", user, seen.Partial)
	}
	if whole.Settings.Access != AccessOn {
		if seen.Access.checksum() != whole.Access.checksum() {
			t.Fatal("while rights are not checked, the topology lacks them")
		}
		return
	}
	if seen.Access != nil {
		t.Fatalf("%s sees who may do what", user)
	}
	for _, ns := range whole.Namespaces {
		want := whole.Access.RightsOf(user).In(ns.ID) != 0
		if got := seen.NamespaceByID(ns.ID) != nil; got != want {
			t.Fatalf("%s sees %s: %v, want %v", user, ns.Name, got, want)
		}
		for v := range whole.Ring {
			if got, all := len(seen.Copies(uint32(v), ns.ID)), len(whole.Copies(uint32(v), ns.ID)); want && got != all || !want && got != 0 {
				t.Fatalf("%s sees %d of %d copies of %s in vnode %d", user, got, all, ns.Name, v)
			}
		}
	}
}

// Users who see the same namespaces share one topology in each epoch, and what they see of ten
// thousand namespaces costs little.
func TestSightsAreShared(t *testing.T) {
	pb := topologyOfMany(t, 10_000).Proto()
	pb.Settings.Access = topologyv1.AccessMode_ACCESS_MODE_ON
	pb.Access = &topologyv1.Access{Version: 1}
	for i := range 1000 {
		grant := Grant{uint32(i%2 + 1), Rights(1 + i%4)}
		pb.Access.Users = append(pb.Access.Users, &topologyv1.User{Name: fmt.Sprint("user", i), Grants: []*topologyv1.Grant{grant.Proto()}})
	}
	pb.Access.Users = append(pb.Access.Users, &topologyv1.User{Name: "operator", Grants: []*topologyv1.Grant{Grant{0, Operate}.Proto()}})
	top := known(t, pb)
	seen := map[*Topology]int{}
	for _, u := range top.Access.Users() {
		seen[top.SeenBy(u.Name)]++
	}
	if len(seen) != 3 || seen[top.SeenBy("user1")] != 500 || seen[top.SeenBy("operator")] != 1 {
		t.Errorf("%d topologies are made for users who see one of two namespaces, or all", len(seen))
	}
	if all := top.SeenBy("operator"); &all.Namespaces[0] != &top.Namespaces[0] {
		t.Error("the namespaces are copied for an operator")
	}
	if &top.SeenBy("user1").Ring[0] != &top.Ring[0] {
		t.Error("the ring is copied although it has no copies for reports")
	}
	if size := len(wire(top.SeenBy("user1").Proto())); size > 5000 {
		t.Errorf("a user of one namespace gets %d bytes", size)
	}
}
