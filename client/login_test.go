package client_test

import (
	"context"
	"crypto/sha256"
	"errors"
	"log/slog"
	"path/filepath"
	"testing"
	"time"

	"github.com/kvasirdb/kvasir/client"
	"github.com/kvasirdb/kvasir/internal/test/harness/slow"
	"github.com/kvasirdb/kvasir/internal/transport/authority"
	"github.com/kvasirdb/kvasir/internal/transport/rpc"
	"github.com/kvasirdb/kvasir/internal/transport/secure"
	adminv1 "github.com/kvasirdb/kvasir/proto/kvasir/admin/v1"
	topologyv1 "github.com/kvasirdb/kvasir/proto/kvasir/topology/v1"
)

// A client with a token or a password needs only the authority of the cluster. What its user may not do fails at once.
func TestLogin(t *testing.T) {
	slow.Test(t)
	ca, err := authority.Create(filepath.Join(t.TempDir(), "tls"), "test")
	if err != nil {
		t.Fatal(err)
	}
	issued, err := ca.Issue(authority.Node, "node1", []string{"127.0.0.1"}, time.Hour)
	if err != nil {
		t.Fatal(err)
	}
	files := issued.Files
	defer clusterWith(files)()
	security, err := files.Open(slog.New(slog.DiscardHandler))
	if err != nil {
		t.Fatal(err)
	}
	cc, err := rpc.Transport{Dial: rpc.NetDialer, Security: security}.NewConn(endpoints[0])
	if err != nil {
		t.Fatal(err)
	}
	defer cc.Close()
	hash := sha256.Sum256([]byte("secret"))
	shop := func() *adminv1.AccessEdit { return &adminv1.AccessEdit{Of: &adminv1.AccessEdit_User{User: "shop"}} }
	edits := []*adminv1.AccessEdit{shop(), shop(), shop(), shop()}
	edits[0].Edit = &adminv1.AccessEdit_Add{Add: &adminv1.AddEdit{}}
	edits[1].Edit = &adminv1.AccessEdit_Grant{Grant: &adminv1.NamedGrant{Namespace: "default", Rights: []topologyv1.Right{topologyv1.Right_RIGHT_READ}}}
	edits[2].Edit = &adminv1.AccessEdit_AddToken{AddToken: &topologyv1.Token{Id: "t", Hash: hash[:]}}
	edits[3].Edit = &adminv1.AccessEdit_PasswordHash{PasswordHash: secure.HashPassword("correct horse")}
	if _, err := adminv1.NewControlServiceClient(cc).ChangeAccess(t.Context(), &adminv1.ChangeAccessRequest{Edits: edits}); err != nil {
		t.Fatal(err)
	}

	ctx, key := context.Background(), []byte("k")
	withCA := client.WithTLSFiles("", "", files.CA)
	for name, login := range map[string]client.Option{"token": client.WithToken("secret"), "password": client.WithPassword("shop", "correct horse")} {
		c, err := client.New(ctx, endpoints, withCA, login)
		if err != nil {
			t.Fatalf("%s: %v", name, err)
		}
		if _, err := c.Get(ctx, key); !errors.Is(err, client.ErrNotFound) {
			t.Errorf("%s: a read: %v", name, err)
		}
		began := time.Now()
		if _, err := c.Put(ctx, key, key); !errors.Is(err, client.ErrNotAllowed) || errors.Is(err, client.ErrOutcomeUnknown) {
			t.Errorf("%s: a write: %v", name, err)
		}
		if _, err := c.Batch(ctx, []client.Operation{{Key: key, Value: key}}); !errors.Is(err, client.ErrNotAllowed) {
			t.Errorf("%s: a batch: %v", name, err)
		}
		if took := time.Since(began); took > 4*time.Second {
			t.Errorf("%s: refusals took %s: they were tried again", name, took)
		}
		c.Close()
	}
	for name, login := range map[string]client.Option{
		"wrong token": client.WithToken("secre"), "wrong password": client.WithPassword("shop", "incorrect"), "unknown user": client.WithPassword("eve", "correct horse"), "nobody": client.WithToken(""),
	} {
		if c, err := client.New(ctx, endpoints, withCA, login); !errors.Is(err, client.ErrNotAllowed) {
			t.Errorf("%s: %v, %v", name, c, err)
		}
	}
	if _, err := client.New(ctx, endpoints, client.WithToken("secret")); !errors.Is(err, client.ErrInvalidArgument) {
		t.Errorf("a token without TLS: %v", err)
	}
}
