package clusterstate_test

import (
	"cmp"
	"crypto/sha256"
	"fmt"
	"maps"
	"slices"
	"strings"
	"testing"

	"google.golang.org/protobuf/proto"
	"pgregory.net/rapid"

	"github.com/kvasirdb/kvasir/internal/control/clusterstate"
	"github.com/kvasirdb/kvasir/internal/core/topology"
	adminv1 "github.com/kvasirdb/kvasir/proto/kvasir/admin/v1"
	topologyv1 "github.com/kvasirdb/kvasir/proto/kvasir/topology/v1"
)

func ofUser(name string) *adminv1.AccessEdit {
	return &adminv1.AccessEdit{Of: &adminv1.AccessEdit_User{User: name}}
}

func ofRole(name string) *adminv1.AccessEdit {
	return &adminv1.AccessEdit{Of: &adminv1.AccessEdit_Role{Role: name}}
}

func addTo(e *adminv1.AccessEdit) *adminv1.AccessEdit {
	e.Edit = &adminv1.AccessEdit_Add{Add: &adminv1.AddEdit{}}
	return e
}

func forget(e *adminv1.AccessEdit) *adminv1.AccessEdit {
	e.Edit = &adminv1.AccessEdit_Remove{Remove: &adminv1.RemoveEdit{}}
	return e
}

func namedGrant(rights topology.Rights, namespace string) *adminv1.NamedGrant {
	return &adminv1.NamedGrant{Namespace: namespace, Rights: rights.Proto()}
}

func grant(e *adminv1.AccessEdit, rights topology.Rights, namespace string) *adminv1.AccessEdit {
	e.Edit = &adminv1.AccessEdit_Grant{Grant: namedGrant(rights, namespace)}
	return e
}

func revoke(e *adminv1.AccessEdit, rights topology.Rights, namespace string) *adminv1.AccessEdit {
	e.Edit = &adminv1.AccessEdit_Revoke{Revoke: namedGrant(rights, namespace)}
	return e
}

func giveRole(name, role string) *adminv1.AccessEdit {
	return &adminv1.AccessEdit{Of: &adminv1.AccessEdit_User{User: name}, Edit: &adminv1.AccessEdit_GiveRole{GiveRole: role}}
}

func takeRole(name, role string) *adminv1.AccessEdit {
	return &adminv1.AccessEdit{Of: &adminv1.AccessEdit_User{User: name}, Edit: &adminv1.AccessEdit_TakeRole{TakeRole: role}}
}

func addToken(name, id, secret string, expires uint64) *adminv1.AccessEdit {
	hash := sha256.Sum256([]byte(secret))
	return &adminv1.AccessEdit{Of: &adminv1.AccessEdit_User{User: name}, Edit: &adminv1.AccessEdit_AddToken{AddToken: &topologyv1.Token{Id: id, Hash: hash[:], ExpiresMs: expires}}}
}

func removeToken(name, id string) *adminv1.AccessEdit {
	return &adminv1.AccessEdit{Of: &adminv1.AccessEdit_User{User: name}, Edit: &adminv1.AccessEdit_RemoveToken{RemoveToken: id}}
}

func setPassword(name, hash string) *adminv1.AccessEdit {
	return &adminv1.AccessEdit{Of: &adminv1.AccessEdit_User{User: name}, Edit: &adminv1.AccessEdit_PasswordHash{PasswordHash: hash}}
}

func revokeCertificate(name, der string) *adminv1.AccessEdit {
	hash := sha256.Sum256([]byte(der))
	return &adminv1.AccessEdit{Edit: &adminv1.AccessEdit_RevokeCertificate{RevokeCertificate: &topologyv1.RevokedCertificate{Name: name, Fingerprint: hash[:]}}}
}

func acceptCertificate(der string) *adminv1.AccessEdit {
	hash := sha256.Sum256([]byte(der))
	return &adminv1.AccessEdit{Edit: &adminv1.AccessEdit_AcceptCertificate{AcceptCertificate: hash[:]}}
}

// access carries out a request and returns what it changed.
func (c *cluster) access(r *adminv1.ChangeAccessRequest) (clusterstate.AccessUpdate, error) {
	c.t.Helper()
	u, err := c.state.UpdateAccess(r, 1000)
	if err != nil || u.Change == nil {
		return u, err
	}
	next, _, err := c.state.Apply(&topologyv1.Command{
		ExpectEpoch: c.state.Topology.Epoch, Change: &topologyv1.Change{AtMs: 1000, Subject: "access", Name: u.Name, What: u.What, By: "root"}, Access: u.Change,
	})
	if err != nil {
		c.t.Fatal(err)
	}
	if next.Topology.Epoch != c.state.Topology.Epoch+1 || !proto.Equal(next.Topology.Access.Proto(), u.Next.Proto()) {
		c.t.Fatalf("epoch %d has %v, want %v", next.Topology.Epoch, next.Topology.Access.Proto(), u.Next.Proto())
	}
	c.state = next
	return u, nil
}

func (c *cluster) edit(edits ...*adminv1.AccessEdit) clusterstate.AccessUpdate {
	c.t.Helper()
	u, err := c.access(&adminv1.ChangeAccessRequest{Edits: edits})
	if err != nil {
		c.t.Fatal(err)
	}
	return u
}

// withNamespaces returns a cluster that has some more namespaces.
func withNamespaces(t *testing.T, names ...string) *cluster {
	c := formed(t)
	for _, name := range names {
		ns, _, err := c.state.Topology.NewNamespace(name, topology.NamespaceSettings{})
		if err != nil {
			t.Fatal(err)
		}
		c.must(create(ns))
	}
	return c
}

func setMode(c *cluster, mode topology.AccessMode) {
	next := c.state.Topology.Settings
	next.Access = mode
	c.must(clusterstate.SettingsMutation(next))
}

const (
	none   = topology.Rights(0)
	read   = topology.Read
	write  = topology.Write
	report = topology.Report
	manage = topology.Manage
	admin  = topology.Operate
)

// What people read about changes, and what users may do after them.
func TestAccessChangesAreDescribed(t *testing.T) {
	c := withNamespaces(t, "shop", "payroll")
	for _, tc := range []struct {
		edits         []*adminv1.AccessEdit
		what, name    string
		shop, payroll topology.Rights // of alice
		warnings      string
		leavesAsItWas bool
	}{
		{edits: []*adminv1.AccessEdit{addTo(ofUser("alice"))}, what: "user alice added", name: "alice"},
		{edits: []*adminv1.AccessEdit{grant(ofUser("alice"), read|write, "shop")}, what: "alice may read and write shop", name: "alice", shop: read | write},
		{edits: []*adminv1.AccessEdit{grant(ofUser("alice"), read, "shop")}, what: "nothing changes", shop: read | write, leavesAsItWas: true},
		{edits: []*adminv1.AccessEdit{grant(ofUser("alice"), read|report|manage, "payroll"), revoke(ofUser("alice"), write, "shop")},
			what: "alice may read, report on and manage payroll; alice may no longer write shop", name: "alice", shop: read, payroll: read | report | manage},
		{edits: []*adminv1.AccessEdit{addTo(ofRole("writers")), grant(ofRole("writers"), write, "*"), giveRole("alice", "writers")},
			what: "alice has role writers; role writers added; role writers may write all namespaces", shop: read | write, payroll: read | write | report | manage},
		{edits: []*adminv1.AccessEdit{revoke(ofUser("alice"), write, "shop")}, what: "nothing changes", shop: read | write, payroll: read | write | report | manage,
			warnings: "alice may still write shop, because of role writers", leavesAsItWas: true},
		{edits: []*adminv1.AccessEdit{revoke(ofUser("alice"), read|report|manage, "payroll"), grant(ofUser("alice"), admin|read, "*")},
			what: "alice may read all namespaces, and operate the cluster; alice may no longer read, report on and manage payroll", name: "alice", shop: read | write | admin, payroll: read | write | admin,
			warnings: "alice may still read payroll, because of a permission for all namespaces"},
		{edits: []*adminv1.AccessEdit{forget(ofRole("writers"))}, what: "alice no longer has role writers; role writers removed", shop: read | admin, payroll: read | admin},
		{edits: []*adminv1.AccessEdit{addToken("alice", "laptop", "s", 86_400_000), setPassword("alice", "$argon2id$")},
			what: "alice has token laptop until 1970-01-02 00:00 UTC; alice has a new password", name: "alice", shop: read | admin, payroll: read | admin},
		{edits: []*adminv1.AccessEdit{removeToken("alice", "laptop"), setPassword("alice", "")},
			what: "alice no longer has token laptop; alice no longer has a password", name: "alice", shop: read | admin, payroll: read | admin},
		{edits: []*adminv1.AccessEdit{revokeCertificate("bob", "der")}, what: "certificate 5050d80d of bob revoked", shop: read | admin, payroll: read | admin},
		{edits: []*adminv1.AccessEdit{acceptCertificate("der")}, what: "certificate 5050d80d of bob accepted again", shop: read | admin, payroll: read | admin},
		{edits: []*adminv1.AccessEdit{forget(ofUser("alice"))}, what: "user alice removed", name: "alice"},
	} {
		before := c.state
		u := c.edit(tc.edits...)
		if u.What != tc.what || u.Name != tc.name || strings.Join(u.Warnings, "; ") != tc.warnings {
			t.Errorf("%q of %q, warnings %q; want %q of %q, warnings %q", u.What, u.Name, u.Warnings, tc.what, tc.name, tc.warnings)
		}
		if same := c.state == before; same != tc.leavesAsItWas {
			t.Errorf("%s: the state is the same: %v", tc.what, same)
		}
		rights, top := c.state.Topology.Access.RightsOf("alice"), c.state.Topology
		if shop, payroll := rights.In(top.Namespace("shop").ID), rights.In(top.Namespace("payroll").ID); shop != tc.shop || payroll != tc.payroll {
			t.Errorf("after %q alice has %s in shop and %s in payroll", tc.what, shop, payroll)
		}
	}
	versions := c.state.AccessVersions
	if last := versions[len(versions)-1]; len(versions) != 11 || last.Version != 11 || last.By != "root" || last.What != "user alice removed" || last.Epoch != c.state.Topology.Epoch {
		t.Errorf("%d versions, the last is %+v", len(versions), last)
	}
	if h := c.state.History; h[len(h)-1].By != "root" {
		t.Errorf("the history says %+v", h[len(h)-1])
	}
}

func TestAccessChangesAreChecked(t *testing.T) {
	c := withNamespaces(t, "shop")
	c.edit(addTo(ofUser("alice")), addTo(ofRole("readers")), addToken("alice", "laptop", "s", 0))
	one := func(e *adminv1.AccessEdit) *adminv1.ChangeAccessRequest {
		return &adminv1.ChangeAccessRequest{Edits: []*adminv1.AccessEdit{e}}
	}
	for _, tc := range []struct {
		r      *adminv1.ChangeAccessRequest
		kind   topology.RefusalKind
		reason string
	}{
		{one(addTo(ofUser("alice"))), topology.Exists, "USER_EXISTS"},
		{one(addTo(ofRole("readers"))), topology.Exists, "ROLE_EXISTS"},
		{one(addTo(ofUser("*"))), topology.Invalid, "BAD_NAME"},
		{one(addTo(ofUser(" x"))), topology.Invalid, "BAD_NAME"},
		{one(addTo(ofUser("a\nb"))), topology.Invalid, "BAD_NAME"},
		{one(addTo(ofUser("a\xff"))), topology.Invalid, "BAD_NAME"},
		{one(addTo(ofRole("a b"))), topology.Invalid, "BAD_NAME"},
		{one(forget(ofUser("bob"))), topology.NotFound, "USER_NOT_FOUND"},
		{one(forget(ofRole("writers"))), topology.NotFound, "ROLE_NOT_FOUND"},
		{one(giveRole("alice", "writers")), topology.NotFound, "ROLE_NOT_FOUND"},
		{one(grant(ofUser("alice"), read, "payroll")), topology.NotFound, "NAMESPACE_NOT_FOUND"},
		{one(grant(ofUser("alice"), read, "")), topology.Invalid, "BAD_REQUEST"},
		{one(grant(ofUser("alice"), none, "shop")), topology.Invalid, "BAD_RIGHT"},
		{one(grant(ofUser("alice"), admin, "shop")), topology.Invalid, "BAD_RIGHT"},
		{one(&adminv1.AccessEdit{Of: &adminv1.AccessEdit_User{User: "alice"}, Edit: &adminv1.AccessEdit_Grant{Grant: &adminv1.NamedGrant{Namespace: "shop", Rights: []topologyv1.Right{1, 77}}}}), topology.Invalid, "BAD_RIGHT"},
		{one(addToken("alice", "laptop", "t", 0)), topology.Exists, "TOKEN_EXISTS"},
		{one(addToken("alice", "phone", "s", 0)), topology.Exists, "TOKEN_EXISTS"},
		{one(addToken("alice", "phone", "t", 1)), topology.Invalid, "BAD_TOKEN"},
		{one(addToken("alice", "", "t", 0)), topology.Invalid, "BAD_NAME"},
		{one(removeToken("alice", "phone")), topology.NotFound, "TOKEN_NOT_FOUND"},
		{one(acceptCertificate("x")), topology.NotFound, "CERTIFICATE_NOT_FOUND"},
		{one(ofUser("alice")), topology.Invalid, "BAD_REQUEST"},
		{one(giveRole("", "readers")), topology.Invalid, "BAD_REQUEST"},
		{&adminv1.ChangeAccessRequest{}, topology.Invalid, "BAD_REQUEST"},
		{&adminv1.ChangeAccessRequest{RollbackTo: 1, Edits: one(ofUser("x")).Edits}, topology.Invalid, "BAD_REQUEST"},
		{&adminv1.ChangeAccessRequest{RollbackTo: 9}, topology.NotFound, "ACCESS_VERSION_NOT_FOUND"},
		{&adminv1.ChangeAccessRequest{IfVersion: 9, RollbackTo: 1}, topology.Conflict, "ACCESS_CHANGED"},
	} {
		_, err := c.access(tc.r)
		wantRefusal(t, err, tc.kind, tc.reason)
	}
	// Of several changes, all are made or none.
	if _, err := c.access(&adminv1.ChangeAccessRequest{Edits: []*adminv1.AccessEdit{addTo(ofUser("bob")), forget(ofUser("carol"))}}); err == nil || c.state.Topology.Access.User("bob") != nil {
		t.Errorf("half of a request was carried out: %v", err)
	}
}

func TestTheLastOperatorStays(t *testing.T) {
	c := formed(t)
	c.edit(addTo(ofUser("alice")), grant(ofUser("alice"), admin, ""), addTo(ofUser("bob")))
	before := c.state
	losses := []*adminv1.AccessEdit{forget(ofUser("alice")), revoke(ofUser("alice"), admin, "")}
	for _, e := range losses {
		c.state = before
		c.edit(e) // which does no harm while rights are not checked
	}
	c.state = before
	setMode(c, topology.AccessOn)
	refused := func(r *adminv1.ChangeAccessRequest) {
		t.Helper()
		_, err := c.access(r)
		if r := wantRefusal(t, err, topology.Precondition, "LAST_OPERATOR"); !strings.Contains(r.Message, "only alice may") {
			t.Error(r.Message)
		}
	}
	for _, e := range losses {
		refused(&adminv1.ChangeAccessRequest{Edits: []*adminv1.AccessEdit{e}})
	}
	// The right may also come from a role.
	c.edit(addTo(ofRole("operators")), grant(ofRole("operators"), admin, "*"), giveRole("alice", "operators"), revoke(ofUser("alice"), admin, "*"))
	refused(&adminv1.ChangeAccessRequest{Edits: []*adminv1.AccessEdit{forget(ofRole("operators"))}})
	refused(&adminv1.ChangeAccessRequest{Edits: []*adminv1.AccessEdit{takeRole("alice", "operators")}})
	c.edit(giveRole("bob", "operators"), forget(ofUser("alice")))
	if _, err := c.access(&adminv1.ChangeAccessRequest{Edits: []*adminv1.AccessEdit{takeRole("bob", "operators")}}); err == nil {
		t.Error("nobody is left who may operate the cluster")
	}
}

func TestTokensAndCertificatesAreFound(t *testing.T) {
	c := formed(t)
	c.edit(addTo(ofUser("alice")), addTo(ofUser("bob")), addToken("bob", "ci", "secret", 5000), revokeCertificate("old", "der"))
	a := c.state.Topology.Access
	u, token := a.ByToken(sha256.Sum256([]byte("secret")))
	if u != a.User("bob") || token.ID != "ci" || token.Expired(4999) || !token.Expired(5000) {
		t.Errorf("the secret leads to %v, %v", u, token)
	}
	if u, token := a.ByToken(sha256.Sum256([]byte("guess"))); u != nil || token != nil {
		t.Errorf("a wrong secret leads to %v, %v", u, token)
	}
	if !a.Revoked(sha256.Sum256([]byte("der"))) || a.Revoked(sha256.Sum256([]byte("other"))) {
		t.Error("the wrong certificate is revoked")
	}
	var missing *topology.Access
	if u, _ := missing.ByToken([32]byte{}); u != nil || missing.User("bob") != nil || missing.Revoked([32]byte{}) || missing.RightsOf("bob").In(topology.FoundingNamespaceID) != 0 {
		t.Error("without users, somebody is known")
	}
	shown := a.Shown()
	if tokens := shown.Users[1].Tokens; len(tokens[0].Hash) != 0 || tokens[0].Id != "ci" {
		t.Errorf("people see %v", shown)
	}
}

// A rollback restores rights. Secrets that were removed stay invalid.
func TestARollbackRestoresNoSecrets(t *testing.T) {
	c := formed(t)
	c.edit(addTo(ofUser("alice")), addToken("alice", "stolen", "s", 0), setPassword("alice", "weak"), grant(ofUser("alice"), read, "*"))
	c.edit(addTo(ofUser("bob")), addToken("bob", "lost", "t", 0))
	good := c.state.Topology.Access.Version
	c.edit(removeToken("alice", "stolen"), setPassword("alice", "strong"), addToken("alice", "new", "n", 0), revoke(ofUser("alice"), read, "*"))
	c.edit(forget(ofUser("bob")), revokeCertificate("bob", "der"))
	u, err := c.access(&adminv1.ChangeAccessRequest{RollbackTo: good})
	if err != nil {
		t.Fatal(err)
	}
	if u.What != fmt.Sprintf("back to version %d: alice may read all namespaces; user bob added", good) || len(u.Warnings) != 1 || !strings.Contains(u.Warnings[0], "bob can log in only with a certificate") {
		t.Errorf("%q, %q", u.What, u.Warnings)
	}
	a := c.state.Topology.Access
	if alice := a.User("alice"); len(alice.Tokens) != 1 || alice.Tokens[0].ID != "new" || alice.PasswordHash != "strong" || len(a.User("bob").Tokens) != 0 || !a.Revoked(sha256.Sum256([]byte("der"))) {
		t.Errorf("after the rollback there is %v", a.Proto())
	}
}

// Stored Raft logs have such changes.
func TestWholeAccessReplacesEverything(t *testing.T) {
	c, other := formed(t), formed(t)
	c.edit(addTo(ofUser("alice")), addTo(ofRole("r")))
	other.edit(addTo(ofUser("mallory")), addTo(ofRole("s")), revokeCertificate("x", "y"))
	for _, want := range []*topology.Access{c.state.Topology.Access, nil} {
		whole := topology.Nobody.ChangeTo(cmp.Or(want, topology.Nobody))
		whole.Whole, whole.Revoked = true, &topologyv1.RevokedCertificates{}
		cmd := &topologyv1.Command{Change: &topologyv1.Change{What: "on"}, Access: whole}
		next, _, err := other.state.Apply(cmd)
		if err != nil {
			t.Fatal(err)
		}
		if got := next.Topology.Access; len(got.Users()) != len(want.Users()) || got.User("mallory") != nil || len(got.Roles()) != len(want.Roles()) || len(got.RevokedCertificates()) != 0 {
			t.Errorf("%v, want %v", got.Proto(), want.Proto())
		}
	}
}

// The rights of a dropped namespace are gone, and do not come back: not with a namespace of the same
// name, and not with a rollback. Otherwise a rollback leads to exactly the rights that there were.
func TestAccessOverRandomChanges(t *testing.T) {
	rapid.Check(t, func(rt *rapid.T) {
		c := formed(t)
		type past struct {
			version uint64
			rights  map[string]topology.Rights // by user and namespace identifier
		}
		users, roles, spaces := []string{"alice", "bob", "carol"}, []string{"r1", "r2"}, []string{"shop", "payroll"}
		pick := func(of []string) string { return rapid.SampledFrom(of).Draw(rt, "name") }
		rights := func() past {
			p := past{c.state.Topology.Access.Proto().GetVersion(), map[string]topology.Rights{}}
			for _, u := range users {
				r := c.state.Topology.Access.RightsOf(u)
				p.rights[u+"/0"] = r.In(0)
				for _, ns := range c.state.Topology.Namespaces {
					p.rights[fmt.Sprint(u, "/", ns.ID)] = r.In(ns.ID)
				}
			}
			return p
		}
		history := map[uint64]past{}
		for range rapid.IntRange(1, 30).Draw(rt, "steps") {
			before := c.state.Topology
			space, who := pick(append(spaces, "*")), ofUser(pick(users))
			if rapid.Bool().Draw(rt, "role") {
				who = ofRole(pick(roles))
			}
			some := topology.Rights(rapid.IntRange(1, int(topology.OfNamespace)).Draw(rt, "rights"))
			var e *adminv1.AccessEdit
			switch rapid.IntRange(0, 9).Draw(rt, "step") {
			case 0, 1:
				e = addTo(who)
			case 2:
				e = forget(who)
			case 3, 4:
				e = grant(who, some, space)
			case 5:
				e = revoke(who, some, space)
			case 6:
				e = giveRole(pick(users), pick(roles))
			case 7:
				e = takeRole(pick(users), pick(roles))
			case 8: // a namespace comes or goes
				name := pick(spaces)
				if ns := c.state.Topology.Namespace(name); ns != nil {
					c.must(drop(ns.ID))
				} else {
					ns, _, err := c.state.Topology.NewNamespace(name, topology.NamespaceSettings{})
					if err != nil {
						rt.Fatal(err)
					}
					c.must(create(ns))
					for _, u := range users {
						r := c.state.Topology.Access.RightsOf(u)
						if got := r.In(c.state.Topology.Namespace(name).ID); got != r.In(0) {
							rt.Fatalf("%s has %s in a new namespace", u, got)
						}
					}
				}
			case 9:
				if len(history) > 0 {
					to := history[rapid.SampledFrom(slices.Sorted(maps.Keys(history))).Draw(rt, "version")]
					if _, err := c.access(&adminv1.ChangeAccessRequest{RollbackTo: to.version}); err != nil {
						rt.Fatal(err)
					}
					for where, got := range rights().rights {
						if want, existed := to.rights[where]; existed && got != want {
							rt.Fatalf("back in version %d, %s has %s, want %s", to.version, where, got, want)
						}
					}
				}
			}
			if e != nil {
				c.access(&adminv1.ChangeAccessRequest{Edits: []*adminv1.AccessEdit{e}}) // what is refused changes nothing
			}
			if now := rights(); now.version != 0 {
				history[now.version] = now
			}
			followers(rt, before, c.state)
		}
	})
}

// followers checks that nodes and restarted orchestrators get to the same state.
func followers(t *rapid.T, before *topology.Topology, s *clusterstate.State) {
	if d := topology.Diff(before, s.Topology); d != nil {
		got, err := topology.Patch(before, d)
		if err != nil || !proto.Equal(got.Proto(), s.Topology.Proto()) {
			t.Fatalf("%v leads to %v, %v; want %v", d, got, err, s.Topology.Proto())
		}
	}
	pb := s.Proto()
	restored, err := clusterstate.StateFromProto(pb)
	if err != nil || !proto.Equal(restored.Proto(), pb) || restored.Topology.Contradicts(s.Topology.Check()) {
		t.Fatalf("a snapshot leads to %v, %v; want %v", restored.Proto(), err, pb)
	}
	for _, a := range s.Topology.Access.Users() {
		for _, g := range a.Grants {
			if g.Namespace != 0 && s.Topology.NamespaceByID(g.Namespace) == nil {
				t.Fatalf("%s has rights for a dropped namespace", a.Name)
			}
		}
	}
}

// A recovery of the control plane keeps users and rights.
func TestARecoveryKeepsAccess(t *testing.T) {
	c := formed(t)
	c.edit(addTo(ofUser("alice")), grant(ofUser("alice"), admin, ""))
	setMode(c, topology.AccessOn)
	s := recovered(t, clusterstate.Recovery{ID: "r", Generation: 1, Newest: c.state.Topology})
	encoded, err := clusterstate.EncodeRecovery(s)
	if err != nil {
		t.Fatal(err)
	}
	c.state, err = clusterstate.DecodeRecovery(encoded)
	if err != nil {
		t.Fatal(err)
	}
	if now := c.state.Topology; now.Settings.Access != topology.AccessOn || now.Access.RightsOf("alice").In(0) != admin {
		t.Errorf("after a recovery there is %v", now.Access.Proto())
	}
	version := c.state.Topology.Access.Version
	c.edit(addTo(ofUser("bob")))
	if _, err := c.access(&adminv1.ChangeAccessRequest{RollbackTo: version}); err != nil || c.state.Topology.Access.User("bob") != nil {
		t.Errorf("the first change after a recovery cannot be undone: %v", err)
	}
}

// One change among thousands of users takes a small delta, and shares the others.
func TestOneMoreUserCostsLittle(t *testing.T) {
	c := withNamespaces(t, "shop")
	var edits []*adminv1.AccessEdit
	for i := range 5000 {
		name := fmt.Sprint("user", i)
		edits = append(edits, addTo(ofUser(name)), grant(ofUser(name), read|write, "shop"))
	}
	u := c.edit(edits...)
	if !strings.HasSuffix(u.What, "; and 9990 more") || len(u.What) > 1000 {
		t.Errorf("the description is %q", u.What)
	}
	before := c.state.Topology
	c.edit(revoke(ofUser("user77"), write, "shop"))
	d := topology.Diff(before, c.state.Topology)
	if size := proto.Size(d); size > 100 {
		t.Errorf("a right of one user is told in %d bytes", size)
	}
	after, err := topology.Patch(before, d)
	if err != nil {
		t.Fatal(err)
	}
	for _, top := range []*topology.Topology{c.state.Topology, after} {
		if top.Access.User("user78") != before.Access.User("user78") || top.Access.RightsOf("user77").In(2) != read {
			t.Error("the other users were copied, or user77 still writes")
		}
	}
}
