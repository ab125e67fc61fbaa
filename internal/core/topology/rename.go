package topology

import (
	"cmp"
	"fmt"
	"slices"

	topologyv1 "github.com/kvasirdb/kvasir/proto/kvasir/topology/v1"
)

// RenamedNamespace returns a namespace with another name. With swap, there must be one with that name, which gets the name of
// the first. Limits and standbys are for names, and so are the rights and homes of users: access is the change by which they stay with them, or
// nil. Errors are *Refusal.
func (t *Topology) RenamedNamespace(name, to string, swap bool) (ns, other *Namespace, access *topologyv1.AccessChange, _ error) {
	if err := t.checkLinksKeepState(name, to); err != nil {
		return nil, nil, nil, err
	}
	from, at := t.Namespace(name), t.Namespace(to)
	switch {
	case from == nil:
		return nil, nil, nil, ErrNamespaceNotFound(name)
	case CheckName("namespace", to) != nil:
		return nil, nil, nil, Refuse(Invalid, "BAD_NAME", CheckName("namespace", to).Error(), "name", to)
	case swap && at == nil:
		return nil, nil, nil, ErrNamespaceNotFound(to)
	case !swap && at != nil:
		return nil, nil, nil, ErrNamespaceExists(to)
	case from == at:
		return nil, nil, nil, Refuse(Invalid, "BAD_NAME", "a namespace cannot change places with itself", "name", to)
	case !swap && name == DefaultNamespace:
		return nil, nil, nil, Refuse(Precondition, "DEFAULT_NAMESPACE", "the namespace default keeps its name: let another one change places with it")
	case !swap && name == t.Settings.Database0:
		return nil, nil, nil, errIsDatabase0(name)
	case swap && to == t.Settings.Database0 && !from.Conditional:
		return nil, nil, nil, errDatabase0Needs(to, name)
	case swap && name == t.Settings.Database0 && !at.Conditional:
		return nil, nil, nil, errDatabase0Needs(name, to)
	}
	for _, n := range []*Namespace{from, at} {
		if n != nil && n.AlsoN != 0 {
			return nil, nil, nil, Refuse(Precondition, "NAMESPACE_CHANGING", fmt.Sprintf("N or the quorums of namespace %s are changing: try again when that has ended (see kvctl operation ls)", n.Name), "namespace", n.Name)
		}
	}
	check := t.checkUnpaired
	if swap {
		check = t.CheckNoCopier
	}
	if err := cmp.Or(check(from, "change its name"), check(at, "change its name")); err != nil {
		return nil, nil, nil, err
	}
	first := *from
	if first.Name = to; !swap {
		return &first, nil, nil, nil
	}
	second := *at
	second.Name = name
	first.Limits, second.Limits, first.Standby, second.Standby = at.Limits, from.Limits, at.Standby, from.Standby
	if err := cmp.Or(t.checkLimits(&first), t.checkLimits(&second)); err != nil {
		return nil, nil, nil, err
	}
	return &first, &second, t.Access.exchanged(first.ID, second.ID), nil
}

// errDatabase0Needs refuses to let a namespace that is not conditional replace database 0.
func errDatabase0Needs(database0, by string) *Refusal {
	return Refuse(Precondition, "NAMESPACE_IN_USE", fmt.Sprintf("namespace %s is database 0 for Redis clients, which must be conditional, and %s is not: first run %s", database0, by, ConvertCommand(by)), "namespace", database0)
}

// exchanged returns the change by which the rights for two namespaces change places, or nil if there are none.
func (a *Access) exchanged(x, y uint32) *topologyv1.AccessChange {
	if a == nil {
		return nil
	}
	other := func(id uint32) uint32 {
		switch id {
		case x:
			return y
		case y:
			return x
		}
		return id
	}
	exchange := func(grants []Grant) ([]Grant, bool) {
		out, changed := slices.Clone(grants), false
		for i, g := range grants {
			out[i].Namespace = other(g.Namespace)
			changed = changed || out[i] != g
		}
		return out, changed
	}
	var users []*User
	for _, u := range a.users {
		if grants, changed := exchange(u.Grants); changed || other(u.Home) != u.Home {
			next := *u
			next.Grants, next.Home = grants, other(u.Home)
			users = append(users, newUser(next))
		}
	}
	var roles []*AccessRole
	for _, r := range a.roles {
		if grants, changed := exchange(r.Grants); changed {
			roles = append(roles, newRole(AccessRole{Name: r.Name, Grants: grants}))
		}
	}
	if len(users)+len(roles) == 0 {
		return nil
	}
	return a.ChangeTo(newAccess(a.Version+1, patchNamed(a.users, users, nil), patchNamed(a.roles, roles, nil), a.revoked))
}
