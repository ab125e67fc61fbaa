package clusterstate_test

import (
	"testing"

	"github.com/kvasirdb/kvasir/internal/control/clusterstate"
	"github.com/kvasirdb/kvasir/internal/core/topology"
	adminv1 "github.com/kvasirdb/kvasir/proto/kvasir/admin/v1"
	topologyv1 "github.com/kvasirdb/kvasir/proto/kvasir/topology/v1"
)

// The first right to records chooses a user's home. Later ones, and the end of the first, leave it where it is.
func TestHome(t *testing.T) {
	c := withNamespaces(t, "shop", "blog")
	for _, step := range []struct {
		edits []*adminv1.AccessEdit
		web   string
	}{
		{[]*adminv1.AccessEdit{addTo(ofUser("web")), addTo(ofRole("editors"))}, "default"},
		{[]*adminv1.AccessEdit{grant(ofUser("web"), manage, "blog")}, "default"}, // not a right to records
		{[]*adminv1.AccessEdit{grant(ofUser("web"), read, "shop")}, "shop"},
		{[]*adminv1.AccessEdit{grant(ofUser("web"), read|write, "default")}, "shop"},
		{[]*adminv1.AccessEdit{grant(ofRole("editors"), read|write, "*"), giveRole("web", "editors")}, "shop"},
		{[]*adminv1.AccessEdit{takeRole("web", "editors"), revoke(ofUser("web"), read, "shop")}, "shop"},
		{[]*adminv1.AccessEdit{addTo(ofUser("admin")), giveRole("admin", "editors")}, "shop"},
		{[]*adminv1.AccessEdit{addTo(ofUser("boss")), grant(ofUser("boss"), topology.Operate, "")}, "shop"},
		{[]*adminv1.AccessEdit{grant(ofUser("boss"), read, "blog")}, "shop"},
	} {
		if u := c.edit(step.edits...); c.state.Topology.Home("web") != step.web {
			t.Errorf("%s: the home of web is %s, want %s", u.What, c.state.Topology.Home("web"), step.web)
		}
	}
	if admin, boss := c.state.Topology.Home("admin"), c.state.Topology.Home("boss"); admin != "default" || boss != "blog" {
		t.Errorf("a user of all namespaces is at home in %s, and an operator who reads blog in %s", admin, boss)
	}
	if _, err := c.access(&adminv1.ChangeAccessRequest{RollbackTo: 2}); err != nil || c.state.Topology.Home("web") != "shop" {
		t.Errorf("after a rollback, the home of web is %s, %v", c.state.Topology.Home("web"), err)
	}
}

// A user can be added before the ring has formed, and there are namespaces.
func TestHomeBeforeNamespaces(t *testing.T) {
	c := &cluster{t: t}
	c.must(found(4))
	c.edit(addTo(ofUser("admin")), grant(ofUser("admin"), read|write, "*"))
	if got := c.state.Topology.Home("admin"); got != "default" {
		t.Errorf("the home is %s", got)
	}
}

// Who has a home keeps it when another namespace becomes database 0: rights to that may be missing, and the records are at home.
// Later users of several namespaces start there. A namespace that is not conditional cannot take its place.
func TestHomeAndDatabase0(t *testing.T) {
	c := withNamespaces(t, "shop")
	ns, _, err := c.state.Topology.NewNamespace("redis", topology.NamespaceSettings{Conditional: new(true)})
	if err != nil {
		t.Fatal(err)
	}
	c.must(create(ns))
	c.edit(addTo(ofUser("old")), grant(ofUser("old"), read|write, "default"), addTo(ofUser("admin")), grant(ofUser("admin"), read|write, "*"))
	next := c.state.Topology.Settings
	next.Database0 = "redis"
	c.must(clusterstate.SettingsMutation(next))
	c.edit(addTo(ofUser("new")), grant(ofUser("new"), read|write, "*"), addTo(ofUser("shop")), grant(ofUser("shop"), read, "shop"), addTo(ofUser("idle")))
	for user, home := range map[string]string{"old": "default", "admin": "default", "new": "redis", "shop": "shop", "idle": "redis"} {
		if got := c.state.Topology.Home(user); got != home {
			t.Errorf("the home of %s is %s, want %s", user, got, home)
		}
	}
	for _, names := range [][2]string{{"redis", "shop"}, {"shop", "redis"}} {
		wantRefusal(t, c.rename(names[0], names[1], true), topology.Precondition, "NAMESPACE_IN_USE")
	}
}

// Users from a release without homes keep the namespace that their clients use, with the first change of any user.
func TestHomeOfEarlierUsers(t *testing.T) {
	c := withNamespaces(t, "shop", "blog")
	earlier := []*topologyv1.User{
		{Name: "both", Grants: []*topologyv1.Grant{namedGrantOf(c, "shop"), namedGrantOf(c, "blog")}},
		{Name: "boss", Grants: []*topologyv1.Grant{{Rights: topology.Operate.Proto()}, namedGrantOf(c, "shop")}},
		{Name: "web", Grants: []*topologyv1.Grant{namedGrantOf(c, "shop")}},
	}
	next, _, err := c.state.Apply(&topologyv1.Command{Change: &topologyv1.Change{What: "earlier"}, Access: &topologyv1.AccessChange{Version: 1, Users: earlier}})
	if err != nil {
		t.Fatal(err)
	}
	c.state = next
	for _, edits := range [][]*adminv1.AccessEdit{
		nil,
		{grant(ofUser("web"), read|write, "blog")},
		{revoke(ofUser("both"), read|write, "blog"), revoke(ofUser("web"), read|write, "shop")},
	} {
		if edits != nil {
			c.edit(edits...)
		}
		for user, home := range map[string]string{"web": "shop", "both": "default", "boss": "default"} {
			if got := c.state.Topology.Home(user); got != home {
				t.Errorf("the home of %s is %s, want %s", user, got, home)
			}
		}
	}
}

func namedGrantOf(c *cluster, namespace string) *topologyv1.Grant {
	return &topologyv1.Grant{Namespace: c.state.Topology.Namespace(namespace).ID, Rights: (read | write).Proto()}
}

// A home follows its name when namespaces change places. No other namespace replaces a home that was dropped, until the user
// gets another right.
func TestHomeThatChanges(t *testing.T) {
	c := withNamespaces(t, "shop", "restored", "blog")
	c.edit(addTo(ofUser("web")), grant(ofUser("web"), read|write, "shop"))
	c.edit(grant(ofUser("web"), read|write, "blog"))
	if err := c.rename("shop", "restored", true); err != nil || c.state.Topology.Home("web") != "shop" {
		t.Errorf("after an exchange, the home is %s, %v", c.state.Topology.Home("web"), err)
	}
	if err := c.rename("shop", "store", false); err != nil || c.state.Topology.Home("web") != "store" {
		t.Errorf("after a renaming, the home is %s, %v", c.state.Topology.Home("web"), err)
	}
	c.must(drop(c.state.Topology.Namespace("store").ID))
	c.edit(addTo(ofUser("other")))
	if got := c.state.Topology.Home("web"); c.state.Topology.Namespace(got) != nil {
		t.Errorf("the home was dropped, and now it is %s", got)
	}
	c.edit(grant(ofUser("web"), read|write, "restored"))
	if got := c.state.Topology.Home("web"); got != "restored" {
		t.Errorf("after the next right, the home is %s", got)
	}
}
