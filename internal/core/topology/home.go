package topology

import (
	"cmp"
	"fmt"
	"github.com/kvasirdb/kvasir/internal/core/parse"
)

// The home of a user is the namespace for clients that name none, which are those of Redis without SELECT. It is chosen by
// the first right to records, and stays. If it followed from the rights of the moment, an operator who grants a second
// namespace would move a running application away from its records.

// Home returns the name of a user's home. If that was dropped, no namespace has the name: the user must not get into
// another one unasked.
func (t *Topology) Home(user string) string {
	id := t.HomeID(user)
	if ns := t.NamespaceByID(id); ns != nil {
		return ns.Name
	} else if id != 0 {
		return fmt.Sprintf("#%d", id)
	}
	return t.Database0()
}

// RedisNamespace is database 0 of a new cluster, unless its bootstrap settings name another one.
const RedisNamespace = "redis"

// Database0 returns the namespace that clients of Redis use as database 0 if they have no user, or if the user has no home. It is
// also the home of users whose first right is for several namespaces.
func (t *Topology) Database0() string { return cmp.Or(t.Settings.Database0, DefaultNamespace) }

// checkDatabase0 returns an error if a namespace cannot be database 0. Before the ring has formed, the namespace need not exist.
func (t *Topology) checkDatabase0(name string) error {
	if !t.Formed() {
		if name == DefaultNamespace {
			return fmt.Errorf("namespace %s is not conditional: write another name, or - for %[1]s", name)
		}
		return CheckName("namespace", name)
	}
	if ns := t.Namespace(name); ns == nil {
		return fmt.Errorf("there is no conditional namespace %q: create it with kvctl namespace create %s --redis", name, parse.ShellWord(name))
	} else if !ns.Conditional {
		return fmt.Errorf("there is no conditional namespace %q: convert it with %s", name, ConvertCommand(name))
	}
	return nil
}

// HomeID returns the identifier of a user's home, or 0 if the user has none yet.
func (t *Topology) HomeID(user string) uint32 {
	if u := t.Access.User(user); u != nil && u.Home != 0 {
		return u.Home
	}
	return t.earlierHome(t.Access.RightsOf(user))
}

// earlierHome returns the home that rights led to before it was chosen once: default also for everybody who may operate the
// cluster. It is 0 if they allow no use of records.
func (t *Topology) earlierHome(rights *UserRights) uint32 {
	home := t.chooseHome(rights, noRights, DefaultNamespace)
	if home != 0 && rights.all != 0 {
		return t.Namespace(DefaultNamespace).ID
	}
	return home
}

// chooseHome returns the only namespace whose records a user may use by some rights and not by earlier ones. If there are
// several, or if the rights are for all, it is the usual one; if there is none, or before the ring has formed, 0.
func (t *Topology) chooseHome(rights, earlier *UserRights, usual string) uint32 {
	const records = Read | Write
	home := uint32(0)
	switch {
	case earlier.all&records != 0 || t.Namespace(usual) == nil:
		return 0
	case rights.all&records != 0:
		return t.Namespace(usual).ID
	}
	for id, r := range rights.named {
		if r&records == 0 || earlier.named[id]&records != 0 || t.NamespaceByID(id) == nil {
			continue
		}
		if home != 0 {
			return t.Namespace(usual).ID
		}
		home = id
	}
	return home
}

// WithHomes returns a, which follows old, with a home for everybody who may use records. Users from before there were homes
// keep the namespace that their clients have used. A home that was dropped is replaced with the next right.
func (a *Access) WithHomes(t *Topology, old *Access) *Access {
	var settled []*User
	for _, u := range a.users {
		if t.NamespaceByID(u.Home) != nil {
			continue
		}
		home, had := uint32(0), old.RightsOf(u.Name)
		if u.Home == 0 {
			home = t.earlierHome(had)
		}
		if home == 0 {
			home = t.chooseHome(a.RightsOf(u.Name), had, t.Database0())
		}
		if home != 0 {
			next := *u
			next.Home = home
			settled = append(settled, newUser(next))
		}
	}
	if len(settled) == 0 {
		return a
	}
	return newAccess(a.Version, patchNamed(a.users, settled, nil), a.roles, a.revoked)
}
