package clusterstate

import (
	"cmp"
	"fmt"
	"slices"

	"google.golang.org/protobuf/proto"

	"github.com/kvasirdb/kvasir/internal/core/topology"
	topologyv1 "github.com/kvasirdb/kvasir/proto/kvasir/topology/v1"
)

// changesNothing reports whether a change leaves everything except the version as it is.
func changesNothing(c *topologyv1.AccessChange) bool {
	return !c.GetWhole() && c.GetRevoked() == nil && len(c.GetUsers())+len(c.GetRemovedUsers())+len(c.GetRoles())+len(c.GetRemovedRoles()) == 0
}

// AccessVersion is an entry in the history of who may do what.
type AccessVersion struct {
	Version, Epoch uint64
	// AtMillis is milliseconds since 1970.
	AtMillis int64
	// What describes the change to people, and By names the user who made it, if that is known.
	What, By string
	// undo leads to the users, roles and rights of the version before. Tokens, passwords and revoked
	// certificates are not in it, because some of them may have been removed after a theft.
	undo *topologyv1.AccessChange
	// size is that of undo in bytes.
	size int
}

// How much of the history is kept. Every snapshot contains it.
const (
	maxAccessVersions = 1000
	maxUndoBytes      = 4 << 20
)

// changeAccess applies a change of who may do what.
func (d *draft) changeAccess(c *topologyv1.AccessChange, change *topologyv1.Change) {
	d.setAccess(d.Topology.Access.Patched(c), change, change.GetWhat())
}

// setAccess replaces who may do what, and keeps the change in the history.
func (d *draft) setAccess(next *topology.Access, change *topologyv1.Change, what string) {
	old := cmp.Or(d.Topology.Access, topology.Nobody)
	d.Topology.Access = next
	undo := undoing(next, old)
	if next.Version == old.Version && changesNothing(undo) {
		return
	}
	v := AccessVersion{next.Version, d.Topology.Epoch, int64(change.GetAtMs()), what, change.GetBy(), undo, proto.Size(undo)}
	d.AccessVersions = append(slices.Clip(d.AccessVersions), v)
	size := 0
	for i := len(d.AccessVersions) - 1; i >= 0; i-- {
		if size += d.AccessVersions[i].size; size > maxUndoBytes || len(d.AccessVersions)-i > maxAccessVersions {
			d.AccessVersions = slices.Clone(d.AccessVersions[i+1:])
			break
		}
	}
}

// undoing returns the undo of an AccessVersion.
func undoing(next, old *topology.Access) *topologyv1.AccessChange {
	c := next.ChangeTo(old)
	c.Revoked = nil
	c.Users = slices.DeleteFunc(c.Users, func(u *topologyv1.User) bool {
		u.Tokens, u.PasswordHash = nil, ""
		now, was := next.User(u.GetName()), old.User(u.GetName())
		return now != nil && slices.Equal(now.Roles, was.Roles) && slices.Equal(now.Grants, was.Grants)
	})
	return c
}

// dropGrants removes all rights for a dropped namespace.
func (d *draft) dropGrants(ns topology.Namespace, change *topologyv1.Change) {
	a := d.Topology.Access
	if a == nil {
		return
	}
	exists := func(id uint32) bool { return id != ns.ID }
	c := &topologyv1.AccessChange{Version: a.Version + 1}
	for _, u := range a.Users() {
		if grants, fewer := grantsFor(u.Grants, exists); fewer {
			changed := *u
			changed.Grants = grants
			c.Users = append(c.Users, changed.Proto())
		}
	}
	for _, r := range a.Roles() {
		if grants, fewer := grantsFor(r.Grants, exists); fewer {
			changed := topology.AccessRole{Name: r.Name, Grants: grants}
			c.Roles = append(c.Roles, changed.Proto())
		}
	}
	if !changesNothing(c) {
		d.setAccess(a.Patched(c), change, fmt.Sprintf("the rights for namespace %s ended because it was dropped", ns.Name))
	}
}

// grantsFor returns the grants for namespaces that exist, and whether there are fewer of them.
func grantsFor(grants []topology.Grant, exists func(id uint32) bool) (left []topology.Grant, fewer bool) {
	gone := func(g topology.Grant) bool { return g.Namespace != 0 && !exists(g.Namespace) }
	if !slices.ContainsFunc(grants, gone) {
		return grants, false
	}
	return slices.DeleteFunc(slices.Clone(grants), gone), true
}

// accessOf returns the users, roles and rights of an earlier version as a new version, or a refusal.
// Rights for namespaces that were dropped since are gone. Tokens, passwords and revoked certificates
// are those of today.
func (s *State) accessOf(version uint64) (*topology.Access, error) {
	now := cmp.Or(s.Topology.Access, topology.Nobody)
	users, roles := map[string]*topologyv1.User{}, map[string]*topologyv1.AccessRole{} // nil if there was none
	at := now.Version
	for i := len(s.AccessVersions) - 1; i >= 0 && at > version; i-- {
		undo := s.AccessVersions[i].undo
		for _, u := range undo.GetUsers() {
			users[u.GetName()] = u
		}
		for _, name := range undo.GetRemovedUsers() {
			users[name] = nil
		}
		for _, r := range undo.GetRoles() {
			roles[r.GetName()] = r
		}
		for _, name := range undo.GetRemovedRoles() {
			roles[name] = nil
		}
		at = undo.GetVersion()
	}
	if at != version {
		return nil, topology.Refuse(topology.NotFound, "ACCESS_VERSION_NOT_FOUND",
			fmt.Sprintf("version %d of users and permissions is not kept: there are versions %d to %d", version, max(1, s.oldestAccess()), now.Version),
			"version", version, "oldest", s.oldestAccess(), "newest", now.Version)
	}
	exists := func(id uint32) bool { return s.Topology.NamespaceByID(id) != nil }
	e := accessEditor{old: now, users: map[string]*topology.User{}, roles: map[string]*topology.AccessRole{}, revoked: now.RevokedCertificates()}
	for name, pb := range users {
		e.users[name] = nil
		if pb != nil {
			u := topology.UserFromProto(pb)
			u.Grants, _ = grantsFor(u.Grants, exists)
			if today := now.User(name); today != nil {
				u.Tokens, u.PasswordHash, u.Home = today.Tokens, today.PasswordHash, today.Home
			}
			e.users[name] = u
		}
	}
	for name, pb := range roles {
		e.roles[name] = nil
		if pb != nil {
			r := topology.AccessRoleFromProto(pb)
			r.Grants, _ = grantsFor(r.Grants, exists)
			e.roles[name] = r
		}
	}
	return e.apply(nil)
}

// oldestAccess returns the oldest version that can be restored.
func (s *State) oldestAccess() uint64 {
	if len(s.AccessVersions) > 0 {
		return s.AccessVersions[0].undo.GetVersion()
	}
	return cmp.Or(s.Topology.Access, topology.Nobody).Version
}

// Proto converts a version to its wire form.
func (v AccessVersion) Proto() *topologyv1.AccessVersion {
	return &topologyv1.AccessVersion{Version: v.Version, Epoch: v.Epoch, AtMs: uint64(v.AtMillis), What: v.What, By: v.By, Undo: v.undo}
}

// Shown converts a version to its wire form for people: without the change that leads back.
func (v AccessVersion) Shown() *topologyv1.AccessVersion {
	v.undo = nil
	return v.Proto()
}

func accessVersionFromProto(pb *topologyv1.AccessVersion) AccessVersion {
	return AccessVersion{pb.GetVersion(), pb.GetEpoch(), int64(pb.GetAtMs()), pb.GetWhat(), pb.GetBy(), pb.GetUndo(), proto.Size(pb.GetUndo())}
}
