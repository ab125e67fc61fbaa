package node_test

import (
	"context"
	"crypto/x509"
	"fmt"
	"net/url"
	"strings"
	"testing"
	"time"

	"github.com/kvasirdb/kvasir/internal/core/topology"
	"github.com/kvasirdb/kvasir/internal/test/harness/pki"
	"github.com/kvasirdb/kvasir/internal/test/harness/slow"
	"github.com/kvasirdb/kvasir/internal/transport/rpc"
	"github.com/kvasirdb/kvasir/internal/transport/secure"
	adminv1 "github.com/kvasirdb/kvasir/proto/kvasir/admin/v1"
)

// named puts a URI into a certificate.
func named(uri string) func(*x509.Certificate) {
	return func(c *x509.Certificate) {
		parsed, err := url.Parse(uri)
		if err != nil {
			panic(err)
		}
		c.URIs = []*url.URL{parsed}
	}
}

// control returns a client that sends requests to the first orchestrator.
func (c *secureCluster) control(t *testing.T, files secure.TLSFiles) adminv1.ControlServiceClient {
	t.Helper()
	security, err := files.Open(nil)
	if err != nil {
		t.Fatal(err)
	}
	cc, err := rpc.Transport{Dial: rpc.NetDialer, Security: security}.NewConn(c.configs[0].Peers[0].Address)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { cc.Close() })
	return adminv1.NewControlServiceClient(cc)
}

// A cluster goes over to checking rights: only when all its processes have certificates that say so, and
// only for somebody who can undo it.
func TestAccessIsTurnedOn(t *testing.T) {
	slow.Test(t)
	authority := pki.NewAuthority(t, "authority")
	files := pki.Write(t, authority.Issue(t), authority)
	alice := pki.Write(t, authority.Issue(t, named("spiffe://c/client/alice")), authority)
	c := startSecureCluster(t, files, 1)
	ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
	defer cancel()
	var ctl adminv1.ControlServiceClient
	edit := func(rights topology.Rights, namespace string) *adminv1.AccessEdit {
		return &adminv1.AccessEdit{Of: &adminv1.AccessEdit_User{User: "alice"}, Edit: &adminv1.AccessEdit_Grant{Grant: &adminv1.NamedGrant{Namespace: namespace, Rights: rights.Proto()}}}
	}
	change := func(edits ...*adminv1.AccessEdit) *adminv1.ChangeAccessResponse {
		t.Helper()
		resp, err := ctl.ChangeAccess(ctx, &adminv1.ChangeAccessRequest{Edits: edits})
		if err != nil || len(resp.GetBehind()) > 0 {
			t.Fatalf("%v, %v", resp, err)
		}
		return resp
	}
	// on turns access on over a new connection, and returns the error if it says something.
	on := func(says ...string) error {
		ctl = c.control(t, alice)
		_, err := ctl.UpdateSettings(ctx, &adminv1.UpdateSettingsRequest{Values: map[string]string{"access": "on"}})
		for _, s := range says {
			if err == nil || !strings.Contains(err.Error(), s) {
				return fmt.Errorf("%v does not say %q", err, s)
			}
		}
		if len(says) > 0 {
			return nil
		}
		return err
	}
	eventually(ctx, t, "put", func() error { return c.put(ctx, files) })
	if err := on("node node1 would be taken for a user", "orchestrator orch1 would", "orchestrator orch3 would", "kvctl tls issue node"); err != nil {
		t.Fatal(err)
	}
	pki.Replace(t, files, authority.Issue(t, named("spiffe://c/node/all")), authority)
	eventually(ctx, t, "an error that names alice", func() error { return on("user alice may not operate the cluster") })
	change(&adminv1.AccessEdit{Of: &adminv1.AccessEdit_User{User: "alice"}, Edit: &adminv1.AccessEdit_Add{Add: &adminv1.AddEdit{}}}, edit(topology.Operate, ""))
	eventually(ctx, t, "turn access on", func() error { return on() })

	if err := c.put(ctx, alice); err == nil || !strings.Contains(err.Error(), "user alice may not write to namespace default") {
		t.Errorf("alice writes without the right to: %v", err)
	}
	if what := change(edit(topology.Read|topology.Write, "default")).GetWhat(); what != "alice may read and write default" {
		t.Errorf("the change is described as %q", what)
	}
	if err := c.put(ctx, alice); err != nil {
		t.Errorf("alice cannot write after the change is acknowledged: %v", err)
	}
	history, err := ctl.ListChanges(ctx, &adminv1.ListChangesRequest{Subject: "access", Limit: 1})
	if err != nil || len(history.GetChanges()) != 1 || history.Changes[0].By != "alice" || history.Changes[0].Name != "alice" {
		t.Errorf("the history says %v, %v", history, err)
	}
	who, err := ctl.GetAccess(ctx, &adminv1.GetAccessRequest{})
	if err != nil || len(who.GetAccess().GetUsers()) != 1 || len(who.GetVersions()) != 2 || who.Versions[0].By != "alice" || who.Versions[0].Undo != nil {
		t.Errorf("users and rights are %v, %v", who, err)
	}
}
