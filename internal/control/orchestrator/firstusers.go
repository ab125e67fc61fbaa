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

// firstUsers returns the command that adds those of the bootstrap settings.
func firstUsers(s *clusterstate.State, b *Bootstrap, nowMillis int64) (*topologyv1.Command, error) {
	r := &adminv1.ChangeAccessRequest{}
	add := func(user, namespace string, rights topology.Rights) {
		of, grant := &adminv1.AccessEdit_User{User: user}, &adminv1.NamedGrant{Namespace: namespace, Rights: rights.Proto()}
		r.Edits = append(r.Edits, &adminv1.AccessEdit{Of: of, Edit: &adminv1.AccessEdit_Add{Add: &adminv1.AddEdit{}}}, &adminv1.AccessEdit{Of: of, Edit: &adminv1.AccessEdit_Grant{Grant: grant}})
	}
	add(b.Administrator, topology.AllNamespaces, topology.OfNamespace|topology.Operate)
	if hash, _ := hex.DecodeString(b.AppTokenSHA256); len(hash) > 0 { // it was checked
		add(firstApp, topology.DefaultNamespace, topology.Read|topology.Write)
		token := &adminv1.AccessEdit_AddToken{AddToken: &topologyv1.Token{Id: "first", Hash: hash}}
		r.Edits = append(r.Edits, &adminv1.AccessEdit{Of: &adminv1.AccessEdit_User{User: firstApp}, Edit: token})
	}
	u, err := s.UpdateAccess(r, nowMillis)
	if err != nil {
		return nil, err
	}
	cmd := command(s.Topology, subjectAccess, u.Name, u.What)
	cmd.Access = u.Change
	return cmd, nil
}
