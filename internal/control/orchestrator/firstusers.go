package orchestrator

import (
	"crypto/sha256"
	"encoding/hex"
	"errors"
	"slices"

	"github.com/kvasirdb/kvasir/internal/control/clusterstate"
	"github.com/kvasirdb/kvasir/internal/core/topology"
	adminv1 "github.com/kvasirdb/kvasir/proto/kvasir/admin/v1"
	topologyv1 "github.com/kvasirdb/kvasir/proto/kvasir/topology/v1"
)

// The users that the bootstrap settings can add, besides the administrator.
const (
	firstApp       = "app"
	prometheusUser = "prometheus"
)

func (b *Bootstrap) checkUsers() error {
	switch {
	case b.Administrator == "" && b.AppTokenSHA256 == "" && b.PrometheusTokenSHA256 == "":
		return nil
	case b.Administrator == "" || b.Administrator == firstApp:
		return errors.New("administrator: want the name of a user other than app")
	case b.Administrator == prometheusUser && b.PrometheusTokenSHA256 != "":
		return errors.New("administrator: want the name of a user other than prometheus")
	case !isHashOrEmpty(b.AppTokenSHA256):
		return errors.New("app_token_sha256: want 64 hexadecimal digits")
	case !isHashOrEmpty(b.PrometheusTokenSHA256):
		return errors.New("prometheus_token_sha256: want 64 hexadecimal digits")
	}
	return topology.CheckName("administrator", b.Administrator)
}

func isHashOrEmpty(text string) bool {
	hash, err := hex.DecodeString(text)
	return err == nil && (len(hash) == 0 || len(hash) == sha256.Size)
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

// settleUsers lets the command that forms the ring also add the other users of the bootstrap settings, and make database 0 the home of
// the users who are older than the namespaces. Without a home, an administrator's Redis clients would get the namespace default.
func settleUsers(forming *topologyv1.Command, s *clusterstate.State, b *Bootstrap, nowMillis int64) error {
	formed, _, err := s.Apply(forming)
	if err != nil {
		return err
	}
	t := formed.Topology
	names := topology.Convert(t.Namespaces, func(ns topology.Namespace) string { return ns.Name })
	r := &adminv1.ChangeAccessRequest{Edits: slices.Concat(
		tokenUserEdits(t, firstApp, b.AppTokenSHA256, names...),
		tokenUserEdits(t, prometheusUser, b.PrometheusTokenSHA256),
	)}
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

// tokenUserEdits returns the changes that add a user with a token, who may read and write the given namespaces. It returns none if
// tokenSHA256 is "", or if the user exists.
func tokenUserEdits(t *topology.Topology, name, tokenSHA256 string, namespaces ...string) []*adminv1.AccessEdit {
	hash, _ := hex.DecodeString(tokenSHA256) // it was checked
	if len(hash) == 0 || t.Access.User(name) != nil {
		return nil
	}
	edits := newUser(name, topology.Read|topology.Write, namespaces...).Edits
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
