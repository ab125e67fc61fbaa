package clusterstate_test

import (
	"errors"
	"testing"

	"github.com/kvasirdb/kvasir/internal/core/topology"
	topologyv1 "github.com/kvasirdb/kvasir/proto/kvasir/topology/v1"
)

// rename does what the orchestrators do for a request.
func (c *cluster) rename(name, to string, swap bool) error {
	c.t.Helper()
	ns, other, access, err := c.state.Topology.RenamedNamespace(name, to, swap)
	if err != nil {
		return err
	}
	cmd := &topologyv1.Command{Change: &topologyv1.Change{AtMs: 1000, What: "renamed"}, Access: access}
	for _, n := range []*topology.Namespace{ns, other} {
		if n != nil {
			cmd.Mutations = append(cmd.Mutations, &topologyv1.Mutation{Kind: &topologyv1.Mutation_UpdateNamespace{UpdateNamespace: &topologyv1.UpdateNamespace{Namespace: n.Proto()}}})
		}
	}
	next, _, err := c.state.Apply(cmd)
	if err == nil {
		c.state = next
	}
	return err
}

// Two namespaces change places in one epoch. The rights of users stay with the names, also those of roles.
func TestNamespacesChangePlaces(t *testing.T) {
	c := withNamespaces(t, "shop", "shop-restored", "attic")
	c.edit(addTo(ofUser("alice")), grant(ofUser("alice"), read|write, "shop"), grant(ofUser("alice"), read, "attic"),
		addTo(ofRole("readers")), grant(ofRole("readers"), read, "shop"), addTo(ofUser("bob")), grant(ofUser("bob"), manage, "shop-restored"))
	id := func(name string) uint32 { return c.state.Topology.Namespace(name).ID }
	shop, restored, epoch := id("shop"), id("shop-restored"), c.state.Topology.Epoch
	for range 2 { // there and back
		if err := c.rename("shop", "shop-restored", true); err != nil {
			t.Fatal(err)
		}
		shop, restored = restored, shop
		if id("shop") != shop || id("shop-restored") != restored || c.state.Topology.Namespace("shop").ChangedEpoch != c.state.Topology.Epoch {
			t.Fatalf("shop has #%d, the other one #%d", id("shop"), id("shop-restored"))
		}
		a := c.state.Topology.Access
		for name, want := range map[string]topology.Grant{"alice": {Namespace: shop, Rights: read | write}, "bob": {Namespace: restored, Rights: manage}} {
			found := false
			for _, g := range a.User(name).Grants {
				found = found || g == want
			}
			if !found {
				t.Errorf("the rights of %s are %v, want %v among them", name, a.User(name).Grants, want)
			}
		}
		if g := a.Roles()[0].Grants; len(g) != 1 || g[0].Namespace != shop {
			t.Errorf("the rights of the role are %v", g)
		}
	}
	if got := c.state.Topology.Epoch; got != epoch+2 {
		t.Errorf("two exchanges took %d epochs", got-epoch)
	}
}

func TestNamespacesGetOtherNames(t *testing.T) {
	c := withNamespaces(t, "shop", "attic")
	if err := c.rename("shop", "store", false); err != nil || c.state.Topology.Namespace("store") == nil || c.state.Topology.Namespace("shop") != nil {
		t.Fatalf("shop was not renamed: %v", err)
	}
	for _, tc := range []struct {
		name, to string
		swap     bool
		reason   string
	}{
		{"nix", "x", false, "NAMESPACE_NOT_FOUND"},
		{"attic", "nix", true, "NAMESPACE_NOT_FOUND"},
		{"attic", "store", false, "NAMESPACE_EXISTS"},
		{"attic", "a b", false, "BAD_NAME"},
		{"attic", "attic", true, "BAD_NAME"},
		{"default", "other", false, "DEFAULT_NAMESPACE"},
	} {
		var refused *topology.Refusal
		if err := c.rename(tc.name, tc.to, tc.swap); !errors.As(err, &refused) || refused.Reason != tc.reason {
			t.Errorf("%s to %s: %v, want %s", tc.name, tc.to, err, tc.reason)
		}
	}
}
