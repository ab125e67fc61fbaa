package topology

import (
	"encoding/binary"
	"maps"
	"slices"
)

// UserRights is everything that a user may do, directly or through roles. It is immutable.
type UserRights struct {
	// all are the rights for all namespaces, and Operate. named are those for single namespaces.
	all   Rights
	named map[uint32]Rights
	// viewKey identifies the namespaces that the user sees: see Topology.SeenBy.
	viewKey string
}

var noRights = &UserRights{}

// RightsOf returns the rights of a user, never nil. Users that the cluster does not know have none.
// The rights are worked out once for each Access.
func (a *Access) RightsOf(user string) *UserRights {
	i, ok := findNamed(a.Users(), user)
	if !ok {
		return noRights
	}
	if r := a.rights[i].Load(); r != nil {
		return r
	}
	r := &UserRights{named: map[uint32]Rights{}}
	a.eachGrant(a.users[i], func(g Grant) {
		if g.Namespace == 0 {
			r.all |= g.Rights
		} else {
			r.named[g.Namespace] |= g.Rights
		}
	})
	if r.all != 0 {
		r.viewKey = seesAll
	} else {
		var ids []byte
		for _, id := range r.namespaces() {
			ids = binary.BigEndian.AppendUint32(ids, id)
		}
		r.viewKey = string(ids)
	}
	a.rights[i].Store(r)
	return r
}

// eachGrant calls f for every grant of a user, directly or through roles.
func (a *Access) eachGrant(u *User, f func(Grant)) {
	for _, g := range u.Grants {
		f(g)
	}
	for _, name := range u.Roles {
		if role := a.Role(name); role != nil {
			for _, g := range role.Grants {
				f(g)
			}
		}
	}
}

// In returns the rights for a namespace, with those for all namespaces, and Operate.
func (r *UserRights) In(namespace uint32) Rights { return r.all | r.named[namespace] }

// namespaces returns the identifiers of the namespaces for which there are rights by name, in
// ascending order.
func (r *UserRights) namespaces() []uint32 { return slices.Sorted(maps.Keys(r.named)) }

// HasOperator reports whether any user may operate the cluster.
func (a *Access) HasOperator() bool { return len(a.Operators()) > 0 }

// Operators returns the names of the users who may operate the cluster.
func (a *Access) Operators() (names []string) {
	for _, u := range a.Users() {
		may := false
		a.eachGrant(u, func(g Grant) { may = may || g.Rights&Operate != 0 })
		if may {
			names = append(names, u.Name)
		}
	}
	return names
}
