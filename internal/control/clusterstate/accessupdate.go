package clusterstate

import (
	"cmp"
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"
	"unicode"
	"unicode/utf8"

	"github.com/kvasirdb/kvasir/internal/core/topology"
	adminv1 "github.com/kvasirdb/kvasir/proto/kvasir/admin/v1"
	topologyv1 "github.com/kvasirdb/kvasir/proto/kvasir/topology/v1"
)

// Limits of what every process keeps in memory and on disk.
const (
	maxUserNameBytes = 255
	maxUsers         = 10_000
	maxRoles         = 1000
	maxTokens        = 100 // of a user
	maxRevoked       = 1000
)

// AccessUpdate is the result of a request to change who may do what.
type AccessUpdate struct {
	// Next is what holds after the change, and Change leads to it. Change is nil if nothing changes.
	Next   *topology.Access
	Change *topologyv1.AccessChange
	// Name is the user or role that the change is about, or "" if there are several. What describes
	// the change.
	Name, What string
	Warnings   []string
}

// UpdateAccess checks a request to change who may do what, and returns what it changes. Errors are
// *Refusal.
func (s *State) UpdateAccess(r *adminv1.ChangeAccessRequest, nowMillis int64) (AccessUpdate, error) {
	t := s.Topology
	old := cmp.Or(t.Access, topology.Nobody)
	if v := r.GetIfVersion(); v != 0 && v != old.Version {
		return AccessUpdate{}, topology.Refuse(topology.Conflict, "ACCESS_CHANGED",
			fmt.Sprintf("users and permissions have changed: the request was made for version %d, and they are at version %d; look at them again with kvctl user ls", v, old.Version),
			"version", old.Version, "expected_version", v)
	}
	e := accessEditor{t: t, old: old, nowMillis: nowMillis, users: map[string]*topology.User{}, roles: map[string]*topology.AccessRole{}, revoked: slices.Clone(old.RevokedCertificates())}
	var next *topology.Access
	var err error
	back := ""
	switch v := r.GetRollbackTo(); {
	case v != 0 && len(r.GetEdits()) > 0:
		err = topology.Refuse(topology.Invalid, "BAD_REQUEST", "a request can either restore a version or make changes, not both")
	case v != 0:
		next, err = s.accessOf(v)
		back = fmt.Sprintf("back to version %d: ", v)
	case len(r.GetEdits()) == 0:
		err = topology.Refuse(topology.Invalid, "BAD_REQUEST", "the request contains no changes")
	default:
		next, err = e.apply(r.GetEdits())
	}
	if err != nil {
		return AccessUpdate{}, err
	}
	u := AccessUpdate{Next: next, Change: old.ChangeTo(next), Warnings: e.remaining(next)}
	if changesNothing(u.Change) {
		return AccessUpdate{Next: old, What: "nothing changes", Warnings: u.Warnings}, nil
	}
	if err := checkOperators(t.Settings.Access, old, next); err != nil {
		return AccessUpdate{}, err
	}
	u.Name, u.What = describeAccess(t, old, next, u.Change)
	u.What = back + u.What
	u.Next = next.WithHomes(t, old)
	u.Change = old.ChangeTo(u.Next)
	if back != "" {
		u.Warnings = append(u.Warnings, returned(old, u.Change)...)
	}
	return u, nil
}

// checkOperators returns an error if the last user who may operate the cluster would lose that right
// while rights are checked.
func checkOperators(mode topology.AccessMode, old, next *topology.Access) error {
	if mode != topology.AccessOn || len(next.Operators()) > 0 {
		return nil
	}
	last := old.Operators()
	if len(last) == 0 {
		return nil // people use the certificate of a process
	}
	return topology.Refuse(topology.Precondition, "LAST_OPERATOR",
		fmt.Sprintf("nobody could operate the cluster any longer, only %s may: let another user do that first, with kvctl user grant NAME operate", strings.Join(last, " and ")), "user", last[0])
}

// accessEditor applies the edits of a request one after the other.
type accessEditor struct {
	t         *topology.Topology
	old       *topology.Access
	nowMillis int64
	// users and roles are those that were edited, nil if they were removed.
	users   map[string]*topology.User
	roles   map[string]*topology.AccessRole
	revoked []topology.RevokedCertificate
	// taken are the rights that users are to lose.
	taken []userGrant
}

type userGrant struct {
	user string
	topology.Grant
}

func (e *accessEditor) apply(edits []*adminv1.AccessEdit) (*topology.Access, error) {
	for _, edit := range edits {
		var err error
		switch {
		case edit.GetRevokeCertificate() != nil || edit.GetAcceptCertificate() != nil:
			err = e.editCertificates(edit)
		case edit.GetUser() != "":
			err = e.editUser(edit.GetUser(), edit)
		case edit.GetRole() != "":
			err = e.editRole(edit.GetRole(), edit)
		default:
			err = topology.Refuse(topology.Invalid, "BAD_REQUEST", "a change names neither a user nor a role")
		}
		if err != nil {
			return nil, err
		}
	}
	c := &topologyv1.AccessChange{Version: e.old.Version + 1, Revoked: &topologyv1.RevokedCertificates{Certificates: topology.Convert(e.revoked, topology.RevokedCertificate.Proto)}}
	c.Users, c.RemovedUsers = edited(e.users, (*topology.User).Proto)
	c.Roles, c.RemovedRoles = edited(e.roles, (*topology.AccessRole).Proto)
	next := e.old.Patched(c)
	for _, limit := range []struct {
		what       string
		have, most int
	}{{"users", len(next.Users()), maxUsers}, {"roles", len(next.Roles()), maxRoles}, {"revoked certificates", len(next.RevokedCertificates()), maxRevoked}} {
		if limit.have > limit.most {
			return nil, topology.Refuse(topology.Precondition, "TOO_MANY", fmt.Sprintf("there would be %d %s, and a cluster has at most %d", limit.have, limit.what, limit.most), "limit", limit.most)
		}
	}
	return next, nil
}

// edited returns the users or roles that were edited, and the names of those that were removed.
func edited[E comparable, P any](all map[string]E, toProto func(E) P) (changed []P, removed []string) {
	var none E
	for name, one := range all {
		if one == none {
			removed = append(removed, name)
		} else {
			changed = append(changed, toProto(one))
		}
	}
	return changed, removed
}

// user returns a user that can be edited, or an error if there is none.
func (e *accessEditor) user(name string) (*topology.User, error) {
	u, ok := e.users[name]
	if old := e.old.User(name); !ok && old != nil {
		u = &topology.User{Name: name, Roles: slices.Clone(old.Roles), Grants: slices.Clone(old.Grants), Tokens: slices.Clone(old.Tokens), PasswordHash: old.PasswordHash, Home: old.Home}
		e.users[name] = u
	}
	if u == nil {
		return nil, topology.Refuse(topology.NotFound, "USER_NOT_FOUND", fmt.Sprintf("there is no user %s: list them with kvctl user ls, or add one with kvctl user add", name), "user", name)
	}
	return u, nil
}

// role returns a role that can be edited, or an error if there is none.
func (e *accessEditor) role(name string) (*topology.AccessRole, error) {
	r, ok := e.roles[name]
	if old := e.old.Role(name); !ok && old != nil {
		r = &topology.AccessRole{Name: name, Grants: slices.Clone(old.Grants)}
		e.roles[name] = r
	}
	if r == nil {
		return nil, topology.Refuse(topology.NotFound, "ROLE_NOT_FOUND", fmt.Sprintf("there is no role %s: list them with kvctl role ls, or add one with kvctl role add", name), "role", name)
	}
	return r, nil
}

func (e *accessEditor) editUser(name string, edit *adminv1.AccessEdit) error {
	u, err := e.user(name)
	if edit.GetAdd() != nil {
		if err == nil {
			return topology.Refuse(topology.Exists, "USER_EXISTS", fmt.Sprintf("user %s exists already", name), "user", name)
		}
		if err := checkUserName(name); err != nil {
			return topology.Refuse(topology.Invalid, "BAD_NAME", err.Error(), "name", name)
		}
		e.users[name] = &topology.User{Name: name}
		if home := edit.GetAdd().GetHome(); home != "" && e.t.Namespace(home) != nil {
			e.users[name].Home = e.t.Namespace(home).ID
		}
		return nil
	}
	if err != nil {
		return err
	}
	switch edit := edit.GetEdit().(type) {
	case *adminv1.AccessEdit_Remove:
		e.users[name] = nil
	case *adminv1.AccessEdit_Grant:
		err = e.grant(&u.Grants, edit.Grant)
	case *adminv1.AccessEdit_Revoke:
		var g topology.Grant
		if g, err = e.take(&u.Grants, edit.Revoke); err == nil {
			e.taken = append(e.taken, userGrant{name, g})
		}
	case *adminv1.AccessEdit_GiveRole:
		_, err = e.role(edit.GiveRole)
		u.Roles = append(u.Roles, edit.GiveRole)
	case *adminv1.AccessEdit_TakeRole:
		_, err = e.role(edit.TakeRole)
		u.Roles = slices.DeleteFunc(u.Roles, func(r string) bool { return r == edit.TakeRole })
	case *adminv1.AccessEdit_AddToken:
		err = e.addToken(u, edit.AddToken)
	case *adminv1.AccessEdit_RemoveToken:
		had := len(u.Tokens)
		if u.Tokens = slices.DeleteFunc(u.Tokens, func(t topology.Token) bool { return t.ID == edit.RemoveToken }); len(u.Tokens) == had {
			err = topology.Refuse(topology.NotFound, "TOKEN_NOT_FOUND", fmt.Sprintf("user %s has no token %s: list them with kvctl user show", name, edit.RemoveToken), "user", name, "token", edit.RemoveToken)
		}
	case *adminv1.AccessEdit_PasswordHash:
		u.PasswordHash = edit.PasswordHash
	case *adminv1.AccessEdit_Home:
		if e.t.Namespace(edit.Home) == nil {
			return topology.ErrNamespaceNotFound(edit.Home)
		}
		u.Home = e.t.Namespace(edit.Home).ID
	default:
		err = errBadEdit("user", name)
	}
	return err
}

func errBadEdit(kind, name string) error {
	return topology.Refuse(topology.Invalid, "BAD_REQUEST", fmt.Sprintf("the request does not say how to change %s %s, or a newer version of Kvasir is needed for it", kind, name))
}

func (e *accessEditor) editRole(name string, edit *adminv1.AccessEdit) error {
	r, err := e.role(name)
	if edit.GetAdd() != nil {
		if err == nil {
			return topology.Refuse(topology.Exists, "ROLE_EXISTS", fmt.Sprintf("role %s exists already", name), "role", name)
		}
		if err := topology.CheckName("role", name); err != nil {
			return topology.Refuse(topology.Invalid, "BAD_NAME", err.Error(), "name", name)
		}
		e.roles[name] = &topology.AccessRole{Name: name}
		return nil
	}
	if err != nil {
		return err
	}
	switch edit := edit.GetEdit().(type) {
	case *adminv1.AccessEdit_Remove:
		e.roles[name] = nil
		e.takeFromAll(name)
	case *adminv1.AccessEdit_Grant:
		err = e.grant(&r.Grants, edit.Grant)
	case *adminv1.AccessEdit_Revoke:
		_, err = e.take(&r.Grants, edit.Revoke)
	default:
		err = errBadEdit("role", name)
	}
	return err
}

// takeFromAll takes a role from all users who have it.
func (e *accessEditor) takeFromAll(role string) {
	names := slices.Collect(maps.Keys(e.users))
	for _, u := range e.old.Users() {
		if slices.Contains(u.Roles, role) {
			names = append(names, u.Name)
		}
	}
	for _, name := range names {
		if u, err := e.user(name); err == nil {
			u.Roles = slices.DeleteFunc(u.Roles, func(r string) bool { return r == role })
		}
	}
}

func (e *accessEditor) grant(grants *[]topology.Grant, pb *adminv1.NamedGrant) error {
	g, err := e.grantOf(pb)
	*grants = append(*grants, g)
	return err
}

func (e *accessEditor) take(grants *[]topology.Grant, pb *adminv1.NamedGrant) (topology.Grant, error) {
	g, err := e.grantOf(pb)
	for i := range *grants {
		if (*grants)[i].Namespace == g.Namespace {
			(*grants)[i].Rights &^= g.Rights
		}
	}
	return g, err
}

// grantOf returns the grant that a request names.
func (e *accessEditor) grantOf(pb *adminv1.NamedGrant) (topology.Grant, error) {
	rights, name := topology.RightsFromProto(pb.GetRights()), pb.GetNamespace()
	switch {
	case len(pb.GetRights()) == 0 || len(rights.Proto()) < len(pb.GetRights()):
		return topology.Grant{}, topology.Refuse(topology.Invalid, "BAD_RIGHT", "write each permission once: read, write, report, manage or operate")
	case name == topology.AllNamespaces || name == "" && rights == topology.Operate:
		return topology.Grant{Namespace: 0, Rights: rights}, nil
	case name == "":
		return topology.Grant{}, topology.Refuse(topology.Invalid, "BAD_REQUEST", fmt.Sprintf("name the namespace that %s is for, or write %s for all", rights&^topology.Operate, topology.AllNamespaces))
	case rights&topology.Operate != 0:
		return topology.Grant{}, topology.Refuse(topology.Invalid, "BAD_RIGHT", "operate is a permission for the whole cluster, not for a namespace: grant it without one", "namespace", name)
	}
	ns := e.t.Namespace(name)
	if ns == nil {
		return topology.Grant{}, topology.ErrNamespaceNotFound(name)
	}
	return topology.Grant{Namespace: ns.ID, Rights: rights}, nil
}

func (e *accessEditor) addToken(u *topology.User, pb *topologyv1.Token) error {
	token := topology.TokenFromProto(pb)
	token.CreatedMillis = e.nowMillis
	owner, _ := e.old.ByToken(token.Hash)
	switch {
	case topology.CheckName("token", token.ID) != nil:
		return topology.Refuse(topology.Invalid, "BAD_NAME", topology.CheckName("token", token.ID).Error(), "name", token.ID)
	case len(pb.GetHash()) != len(token.Hash):
		return topology.Refuse(topology.Invalid, "BAD_TOKEN", "the token must come as the SHA-256 of its secret")
	case owner != nil:
		return topology.Refuse(topology.Exists, "TOKEN_EXISTS", "the secret is that of another token: make a new one")
	case slices.ContainsFunc(u.Tokens, func(t topology.Token) bool { return t.ID == token.ID }):
		return topology.Refuse(topology.Exists, "TOKEN_EXISTS", fmt.Sprintf("user %s has a token %s already: remove it, or choose another name", u.Name, token.ID), "user", u.Name, "token", token.ID)
	case token.Expired(e.nowMillis):
		return topology.Refuse(topology.Invalid, "BAD_TOKEN", fmt.Sprintf("the token would have expired on %s", day(token.ExpiresMillis)))
	case len(u.Tokens) >= maxTokens:
		return topology.Refuse(topology.Precondition, "TOO_MANY", fmt.Sprintf("user %s has %d tokens, and a user has at most as many: remove those that nobody uses", u.Name, maxTokens), "limit", maxTokens)
	}
	u.Tokens = append(u.Tokens, token)
	return nil
}

func day(millis int64) string { return time.UnixMilli(millis).UTC().Format("2006-01-02 15:04 MST") }

func (e *accessEditor) editCertificates(edit *adminv1.AccessEdit) error {
	fingerprint := edit.GetAcceptCertificate()
	if edit.GetRevokeCertificate() != nil {
		fingerprint = edit.GetRevokeCertificate().GetFingerprint()
	}
	c := topology.RevokedCertificateFromProto(edit.GetRevokeCertificate())
	if len(fingerprint) != len(c.Fingerprint) {
		return topology.Refuse(topology.Invalid, "BAD_CERTIFICATE", "the certificate must come as the SHA-256 of its DER form")
	}
	i := slices.IndexFunc(e.revoked, func(o topology.RevokedCertificate) bool { return string(o.Fingerprint[:]) == string(fingerprint) })
	switch {
	case edit.GetRevokeCertificate() == nil && i < 0:
		return topology.Refuse(topology.NotFound, "CERTIFICATE_NOT_FOUND", "the certificate was not revoked")
	case edit.GetRevokeCertificate() == nil:
		e.revoked = slices.Delete(e.revoked, i, i+1)
	case i < 0:
		c.AtMillis = e.nowMillis
		e.revoked = append(e.revoked, c)
	}
	return nil
}

// remaining returns warnings about rights that were taken from users who have them for another
// reason, too.
func (e *accessEditor) remaining(next *topology.Access) (warnings []string) {
	for _, g := range e.taken {
		u := next.User(g.user)
		if u == nil {
			continue
		}
		if left := next.RightsOf(g.user).In(g.Namespace) & g.Rights; left != 0 {
			why := "because of a permission for all namespaces"
			for _, name := range u.Roles {
				if role := next.Role(name); role != nil && slices.ContainsFunc(role.Grants, func(r topology.Grant) bool {
					return (r.Namespace == 0 || r.Namespace == g.Namespace) && r.Rights&left != 0
				}) {
					why = "because of role " + name
				}
			}
			warnings = append(warnings, fmt.Sprintf("%s may still %s, %s", g.user, doing(left, e.t, g.Namespace), why))
		}
	}
	return warnings
}

// returned returns a warning about users that a rollback has brought back.
func returned(old *topology.Access, c *topologyv1.AccessChange) []string {
	var names []string
	for _, u := range c.GetUsers() {
		if old.User(u.GetName()) == nil {
			names = append(names, u.GetName())
		}
	}
	if len(names) == 0 {
		return nil
	}
	return []string{fmt.Sprintf("tokens and passwords are not restored: %s can log in only with a certificate until you create new ones", shortList(names, ", "))}
}

// checkUserName returns an error unless a name can be that of a user. Names come from certificates,
// so they may contain almost anything.
func checkUserName(name string) error {
	if len(name) > maxUserNameBytes || !utf8.ValidString(name) || strings.TrimSpace(name) != name || name == topology.AllNamespaces ||
		strings.ContainsFunc(name, func(r rune) bool { return !unicode.IsPrint(r) }) {
		return fmt.Errorf("bad user name %q: want 1 to %d bytes of printable text", name, maxUserNameBytes)
	}
	return nil
}
