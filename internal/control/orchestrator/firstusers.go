package orchestrator

import (
	"crypto/sha256"
	"encoding/hex"
	"errors"

	"github.com/kvasirdb/kvasir/internal/control/clusterstate"
	"github.com/kvasirdb/kvasir/internal/core/topology"
	adminv1 "github.com/kvasirdb/kvasir/proto/kvasir/admin/v1"
	topologyv1 "github.com/kvasirdb/kvasir/proto/kvasir/topology/v1"
)

const firstApp = "app"

func (b *Bootstrap) checkUsers() error {
	hash, err := hex.DecodeString(b.AppTokenSHA256)
	switch {
	case b.Administrator == "" && b.AppTokenSHA256 == "":
		return nil
	case b.Administrator == "" || b.Administrator == firstApp:
		return errors.New("administrator: want the name of a user other than app")
	case err != nil || len(hash) != 0 && len(hash) != sha256.Size:
		return errors.New("app_token_sha256: want 64 hexadecimal digits")
	}
	return topology.CheckName("administrator", b.Administrator)
}

// addAdministrator returns the command for that of the bootstrap settings. It precedes the ring, since somebody may have to ask why none forms.
func addAdministrator(s *clusterstate.State, b *Bootstrap, nowMillis int64) (*topologyv1.Command, error) {
	u, err := s.UpdateAccess(newUser(b.Administrator, topology.OfNamespace|topology.Operate, topology.AllNamespaces), nowMillis)
	if err != nil {
		return nil, err
	}
	cmd := command(s.Topology, subjectAccess, u.Name, u.What)
	cmd.Access = u.Change
	return cmd, nil
}

// settleUsers lets the command that forms the ring also add the application of the bootstrap settings, and make database 0 the home of
// the users who are older than the namespaces. Without a home, an administrator's Redis clients would get the namespace default.
func settleUsers(forming *topologyv1.Command, s *clusterstate.State, b *Bootstrap, nowMillis int64) error {
	formed, _, err := s.Apply(forming)
	if err != nil {
		return err
	}
	t := formed.Topology
	r := &adminv1.ChangeAccessRequest{Edits: appEdits(t, b)}
	for _, u := range t.Access.Users() {
		if t.Settings.Database0 != "" && t.HomeID(u.Name) != 0 {
			r.Edits = append(r.Edits, &adminv1.AccessEdit{Of: &adminv1.AccessEdit_User{User: u.Name}, Edit: &adminv1.AccessEdit_Home{Home: t.Database0()}})
		}
	}
	if len(r.Edits) == 0 {
		return nil
	}
	u, err := formed.UpdateAccess(r, nowMillis)
	forming.Access = u.Change
	return err
}

// appEdits returns the changes that add the application of the bootstrap settings, if there is one. It may use all first namespaces.
func appEdits(t *topology.Topology, b *Bootstrap) []*adminv1.AccessEdit {
	hash, _ := hex.DecodeString(b.AppTokenSHA256) // it was checked
	if len(hash) == 0 || t.Access.User(firstApp) != nil {
		return nil
	}
	names := topology.Convert(t.Namespaces, func(ns topology.Namespace) string { return ns.Name })
	edits := newUser(firstApp, topology.Read|topology.Write, names...).Edits
	return append(edits, &adminv1.AccessEdit{Of: edits[0].Of, Edit: &adminv1.AccessEdit_AddToken{AddToken: &topologyv1.Token{Id: "first", Hash: hash}}})
}

func newUser(name string, rights topology.Rights, namespaces ...string) *adminv1.ChangeAccessRequest {
	of := &adminv1.AccessEdit_User{User: name}
	edits := []*adminv1.AccessEdit{{Of: of, Edit: &adminv1.AccessEdit_Add{Add: &adminv1.AddEdit{}}}}
	for _, namespace := range namespaces {
		grant := &adminv1.NamedGrant{Namespace: namespace, Rights: rights.Proto()}
		edits = append(edits, &adminv1.AccessEdit{Of: of, Edit: &adminv1.AccessEdit_Grant{Grant: grant}})
	}
	return &adminv1.ChangeAccessRequest{Edits: edits}
}
