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
	u, err := s.UpdateAccess(newUser(b.Administrator, topology.AllNamespaces, topology.OfNamespace|topology.Operate), nowMillis)
	if err != nil {
		return nil, err
	}
	cmd := command(s.Topology, subjectAccess, u.Name, u.What)
	cmd.Access = u.Change
	return cmd, nil
}

// addApp lets the command that forms the ring also add the application of the bootstrap settings.
func addApp(forming *topologyv1.Command, s *clusterstate.State, b *Bootstrap, nowMillis int64) error {
	hash, _ := hex.DecodeString(b.AppTokenSHA256) // it was checked
	if len(hash) == 0 || s.Topology.Access.User(firstApp) != nil {
		return nil
	}
	formed, _, err := s.Apply(forming)
	if err != nil {
		return err
	}
	r := newUser(firstApp, topology.DefaultNamespace, topology.Read|topology.Write)
	r.Edits = append(r.Edits, &adminv1.AccessEdit{Of: r.Edits[0].Of, Edit: &adminv1.AccessEdit_AddToken{AddToken: &topologyv1.Token{Id: "first", Hash: hash}}})
	u, err := formed.UpdateAccess(r, nowMillis)
	forming.Access = u.Change
	return err
}

func newUser(name, namespace string, rights topology.Rights) *adminv1.ChangeAccessRequest {
	of, grant := &adminv1.AccessEdit_User{User: name}, &adminv1.NamedGrant{Namespace: namespace, Rights: rights.Proto()}
	return &adminv1.ChangeAccessRequest{Edits: []*adminv1.AccessEdit{
		{Of: of, Edit: &adminv1.AccessEdit_Add{Add: &adminv1.AddEdit{}}}, {Of: of, Edit: &adminv1.AccessEdit_Grant{Grant: grant}},
	}}
}
