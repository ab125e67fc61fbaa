package backups

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"strings"
	"time"

	"google.golang.org/protobuf/encoding/protojson"

	"github.com/kvasirdb/kvasir/client"
	"github.com/kvasirdb/kvasir/internal/backup"
	"github.com/kvasirdb/kvasir/internal/cli/connect"
	"github.com/kvasirdb/kvasir/internal/cli/database0"
	"github.com/kvasirdb/kvasir/internal/cli/playground"
	"github.com/kvasirdb/kvasir/internal/cli/terminal"
	"github.com/kvasirdb/kvasir/internal/core/topology"
	"github.com/kvasirdb/kvasir/internal/present/display"
	"github.com/kvasirdb/kvasir/internal/present/view"
	adminv1 "github.com/kvasirdb/kvasir/proto/kvasir/admin/v1"
	topologyv1 "github.com/kvasirdb/kvasir/proto/kvasir/topology/v1"
)

// restoreCluster restores all namespaces, settings, users and rights. If it is interrupted, it can be run again. id names the backup, or is empty.
func (r *restore) restoreCluster(ctx context.Context, id string, at time.Time) (err error) {
	if r.selection, err = r.findAll(ctx, id, at); err != nil {
		return err
	}
	m := r.selection.Backup
	state := m.Cluster
	if state == nil {
		return fmt.Errorf("backup %s has no settings and users: restore its namespaces one by one", m.ID)
	}
	t, err := r.cluster.FormedTopology(ctx)
	if err != nil {
		return err
	}
	if t.ClusterID == r.from.Cluster() {
		return fmt.Errorf("this is the cluster that the backup was made of: restore its namespaces one by one")
	}
	if err := checkNew(ctx, r.cluster, t, r.selection, r.timeout); err != nil {
		return fmt.Errorf("%w: --cluster is for a new cluster, whose settings it replaces; restore namespaces one by one into others", err)
	}
	if state.Settings[topology.KeyRequireEncryption] != topology.On.String() { // a restore must not turn it off
		delete(state.Settings, topology.KeyRequireEncryption)
	}
	// The schedule would write to a target that belongs to the old cluster, and rights are checked once people can log in.
	checked := state.Settings["access"]
	delete(state.Settings, "access")
	delete(state.Settings, "backup.target")
	delete(state.Settings, "regions")                                   // they are about the nodes of the old cluster
	oldDatabase0, hasDatabase0 := state.Settings[topology.KeyDatabase0] // it follows its namespace
	delete(state.Settings, topology.KeyDatabase0)
	if _, err := r.cluster.Leader().UpdateSettings(ctx, &adminv1.UpdateSettingsRequest{Values: state.Settings}); err != nil {
		return fmt.Errorf("the settings cannot be restored: %w", err)
	}
	// A database 0 that the old cluster did not have would hide the restored one from users whose home it is.
	if ns := t.NamespaceByID(database0.ID); ns != nil && founded(t, ns) && ns.Name != oldDatabase0 {
		if err := database0.GiveWay(ctx, r.term, r.cluster, t, topology.DefaultNamespace); err != nil {
			return fmt.Errorf("the settings cannot be restored: %w", err)
		}
	}
	for _, text := range r.selection.Shortfalls {
		r.term.Warn("%s", text)
	}
	if err := r.restoreAll(ctx); err != nil {
		return err
	}
	for i, name := range []string{topology.DefaultNamespace, t.Database0()} {
		if err := r.dropReplaced(ctx, topology.FoundingNamespaceID+uint32(i), name); err != nil {
			return err
		}
	}
	if t, err = r.cluster.FormedTopology(ctx); err != nil {
		return err
	}
	if hasDatabase0 && oldDatabase0 != "-" && oldDatabase0 != "" && t.Namespace(oldDatabase0) == nil {
		r.lacks(fmt.Sprintf("namespace %s was Redis database 0: once it exists, run kvctl config set %s %[1]s", oldDatabase0, topology.KeyDatabase0))
	} else if hasDatabase0 {
		values := map[string]string{topology.KeyDatabase0: oldDatabase0}
		if _, err := r.cluster.Leader().UpdateSettings(ctx, &adminv1.UpdateSettingsRequest{Values: values}); err != nil {
			return fmt.Errorf("the settings cannot be restored: %w", err)
		}
	}
	if err := restoreAccess(ctx, r.term, r.cluster, state); err != nil {
		return fmt.Errorf("the users cannot be restored: %w", err)
	}
	if state.NoAccess != "" {
		r.lacks(fmt.Sprintf("the users and their permissions are missing, because backup %s could not read them: %s", m.ID, state.NoAccess))
	} else if len(state.Logins) > 0 {
		r.term.Say("restored the settings, and the users with their permissions, tokens and passwords")
	} else {
		r.term.Say("restored the settings, users and permissions. " +
			"This backup has no tokens and passwords, which only encrypted backups have: give users new ones")
	}
	r.term.Sayf("the settings and users are those of backup %s, which began at %s", m.ID, display.LocalTime(m.Began.UnixMilli()))
	for _, p := range r.selection.Points { // an earlier run may have restored the users without this namespace
		sayMissingRights(ctx, r.term, r.cluster, m, p.Namespace.Name, p.Namespace.Name)
	}
	for _, name := range m.LeftOut() {
		if !r.selection.Has(name) && m.FailureOf(name) == "" {
			r.term.Warn("namespace %s was not restored: the schedule left it out, or it was dropped or renamed during the backup", name)
		}
	}
	for _, l := range state.Links {
		r.term.Warn("namespace %s was linked with %s, and is not now: remove the old link in that cluster, and run kvctl link add", l.Namespace, l.Peer)
	}
	if checked != "" && checked != topology.AccessOff.String() {
		r.term.Sayf("the old cluster had access: %s. Once everybody can log in, set it again: kvctl config set access %s", checked, checked)
	}
	return incomplete("the cluster was restored, but not completely", r.selection.Shortfalls)
}

// lacks notes what the restored cluster lacks. The restore may take hours, so it also says that at once.
func (r *restore) lacks(shortfalls ...string) {
	for _, text := range shortfalls {
		r.term.Warn("%s", text)
	}
	r.selection.Shortfalls = append(r.selection.Shortfalls, shortfalls...)
}

// founded reports whether a cluster has had a namespace from the beginning: default, or database 0 of Redis.
func founded(t *topology.Topology, ns *topology.Namespace) bool {
	return ns.ID == topology.FoundingNamespaceID || (ns.ID == database0.ID && ns.Name == t.Settings.Database0)
}

// checkNew returns an error if a cluster has anything but what an interrupted restore has left.
func checkNew(ctx context.Context, cluster *connect.Connection, t *topology.Topology, s *backup.Selection, timeout time.Duration) error {
	for i := range t.Namespaces {
		ns := &t.Namespaces[i]
		if founded(t, ns) || playground.Original(t, ns) {
			c, err := cluster.OpenClient(ctx, timeout)
			if err != nil {
				return err
			}
			defer c.Close()
			for rec, err := range c.Scan(ctx, client.Range{Limit: 1}, client.Namespace(ns.Name), client.NoSnapshot()) {
				if err != nil {
					return err
				}
				return fmt.Errorf("namespace %s has records, such as %q", ns.Name, rec.Key)
			}
			continue
		}
		if !s.Has(ns.Name) && !s.Has(strings.TrimSuffix(ns.Name, "-restored")) && !backup.Unfinished(ns.Name) {
			return fmt.Errorf("the cluster has namespace %s, which is not in the backup", ns.Name)
		}
	}
	return nil
}

// restoreAll restores all namespaces. default is the first, so that no other one gets the identifier by which founded knows
// database 0. A namespace whose backup is unusable does not stop the others.
func (r *restore) restoreAll(ctx context.Context) error {
	for _, isDefault := range []bool{true, false} {
		for _, r.point = range r.selection.Points {
			ns := r.point.Namespace
			if (ns.Name == topology.DefaultNamespace) != isDefault {
				continue
			}
			if err := r.from.ReadChanges(ctx, r.point); err != nil {
				return err
			}
			r.lacks(r.point.Shortfalls()...)
			err := r.restoreOneOfAll(ctx, ns)
			r.lacks(r.unapplied...)
			r.unapplied = nil
			if unusable(err) {
				r.lacks(fmt.Sprintf("namespace %s was not restored: %s", ns.Name, err))
			} else if err != nil {
				return err
			}
		}
	}
	return nil
}

// restoreOneOfAll restores a namespace unless that was done before. A namespace that the cluster has had from the beginning
// changes places with the restored one.
func (r *restore) restoreOneOfAll(ctx context.Context, ns *backup.Namespace) error {
	t, err := r.cluster.FormedTopology(ctx)
	if err != nil {
		return err
	}
	name, present := ns.Name, t.Namespace(ns.Name)
	founding := present != nil && founded(t, present)
	if present != nil && !founding && !playground.Original(t, present) {
		r.term.Sayf("namespace %s is there already, and stays as it is", name)
		return r.checkRestored(ctx, name)
	}
	r.term.Sayf("restoring namespace %s as it was at %s", name, momentText(r.point.At))
	if founding {
		name = spareName(r.selection, name)
	}
	if !founding || t.Namespace(name) == nil {
		if err := r.restoreNamespace(ctx, name); err != nil || !founding {
			return err
		}
	} else if err := r.checkRestored(ctx, name); err != nil {
		return err
	}
	_, err = r.cluster.Leader().RenameNamespace(ctx, &adminv1.RenameNamespaceRequest{Name: ns.Name, To: name, Swap: true})
	if err == nil {
		r.restoreLimits(ctx, ns.Name) // they have stayed with the other name
		r.term.Sayf("namespace %s now has the restored records", ns.Name)
	}
	return err
}

// dropReplaced drops a namespace that the new cluster had from the beginning under the name was, once it has changed places with
// the restored one. If clients wrote to it in the meantime, it remains.
func (r *restore) dropReplaced(ctx context.Context, id uint32, was string) error {
	cluster, name := r.cluster, spareName(r.selection, was)
	t, err := cluster.FormedTopology(ctx)
	if err != nil {
		return err
	}
	ns := t.NamespaceByID(id)
	if ns == nil || ns.Name != name {
		return nil
	}
	keep := func(why string, args ...any) error {
		r.term.Warn("namespace %s, which was called %s before the restore, was not dropped, because %s", name, was, fmt.Sprintf(why, args...))
		return ctx.Err()
	}
	unless := "if it has no records, run kvctl namespace drop " + name
	// A node that has not applied the change of names may still write to this namespace for a client that means the other one,
	// and would look for records in the other one here.
	behind := func(n *view.Node) bool { return n.Status.GetEpoch() < ns.ChangedEpoch }
	v, err := connect.Await(ctx, cluster, behind)
	if err != nil {
		return keep("the cluster does not answer: %s", unless)
	}
	if late := v.NamesOf(behind); len(late) > 0 {
		return keep("%s does not answer: %s", late[0], unless)
	}
	c, err := cluster.OpenClient(ctx, r.timeout)
	if err != nil {
		return err
	}
	defer c.Close()
	for rec, err := range c.Scan(ctx, client.Range{Limit: 1}, client.Namespace(name), client.R("all"), client.NoSnapshot()) {
		if err != nil {
			return keep("it cannot be read: %s: %s", unless, err)
		}
		return keep("clients wrote to it in the meantime, for example %q", rec.Key)
	}
	_, err = cluster.Leader().DropNamespace(ctx, &adminv1.DropNamespaceRequest{Name: name})
	return err
}

// spareName returns the name under which a namespace is restored before it changes places with the present one. The backup
// may have a namespace default-restored: the restore of a cluster can leave one. To restore default under that name, too,
// would mix up the two.
func spareName(s *backup.Selection, name string) string {
	for name += "-restored"; s.Has(name); {
		name += "-restored"
	}
	return name
}

// restoreAccess creates the users and roles that do not exist yet, and revokes certificates again.
func restoreAccess(ctx context.Context, term *terminal.Terminal, cluster *connect.Connection, s *backup.State) error {
	t, err := cluster.FormedTopology(ctx)
	if err != nil {
		return err
	}
	now, err := cluster.Leader().GetAccess(ctx, &adminv1.GetAccessRequest{})
	if err != nil {
		return err
	}
	users := topology.Convert(now.GetAccess().GetUsers(), (*topologyv1.User).GetName)
	roles := topology.Convert(now.GetAccess().GetRoles(), (*topologyv1.AccessRole).GetName)
	r := &adminv1.ChangeAccessRequest{}
	for _, b := range s.Access {
		e := &adminv1.AccessEdit{}
		if err := (protojson.UnmarshalOptions{DiscardUnknown: true}).Unmarshal(b, e); err != nil {
			return err
		}
		name := e.GetGrant().GetNamespace()
		switch {
		case slices.Contains(users, e.GetUser()) || slices.Contains(roles, e.GetRole()):
			if e.GetAdd() != nil {
				term.Sayf("%s existed before the restore, and keeps the permissions of this cluster", cmp.Or(e.GetUser(), "role "+e.GetRole()))
			}
		case name != "" && name != topology.AllNamespaces && t.Namespace(name) == nil: // it was excluded from the backup, or dropped meanwhile
			term.Sayf("%s does not get the permissions for namespace %s, which is not in the backup", cmp.Or(e.GetUser(), "role "+e.GetRole()), name)
		default:
			r.Edits = append(r.Edits, e)
		}
	}
	for _, b := range s.Logins {
		u := &topologyv1.User{}
		if err := (protojson.UnmarshalOptions{DiscardUnknown: true}).Unmarshal(b, u); err != nil {
			return err
		}
		if !slices.Contains(users, u.GetName()) {
			r.Edits = append(r.Edits, loginEdits(u, time.Now())...)
		}
	}
	if len(r.Edits) == 0 {
		return nil
	}
	_, err = cluster.Leader().ChangeAccess(ctx, r)
	return err
}

// loginEdits returns the changes that give a user the tokens and the password of the backup, without expired tokens.
func loginEdits(u *topologyv1.User, now time.Time) (out []*adminv1.AccessEdit) {
	of := &adminv1.AccessEdit_User{User: u.GetName()}
	for _, t := range u.GetTokens() {
		if t.GetExpiresMs() == 0 || t.GetExpiresMs() > uint64(now.UnixMilli()) {
			out = append(out, &adminv1.AccessEdit{Of: of, Edit: &adminv1.AccessEdit_AddToken{AddToken: t}})
		}
	}
	if hash := u.GetPasswordHash(); hash != "" {
		out = append(out, &adminv1.AccessEdit{Of: of, Edit: &adminv1.AccessEdit_PasswordHash{PasswordHash: hash}})
	}
	return out
}
