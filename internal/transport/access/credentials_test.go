package access_test

import (
	"context"
	"fmt"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"google.golang.org/grpc/metadata"

	"github.com/kvasirdb/kvasir/internal/core/topology"
	"github.com/kvasirdb/kvasir/internal/transport/access"
	"github.com/kvasirdb/kvasir/internal/transport/kverror"
	"github.com/kvasirdb/kvasir/internal/transport/secure"
	adminv1 "github.com/kvasirdb/kvasir/proto/kvasir/admin/v1"
	kvv1 "github.com/kvasirdb/kvasir/proto/kvasir/kv/v1"
	topologyv1 "github.com/kvasirdb/kvasir/proto/kvasir/topology/v1"
)

var getInShop = &kvv1.SessionCall{Request: &kvv1.SessionCall_Get{Get: &kvv1.GetRequest{Namespace: "shop"}}}

// A caller that is already connected loses everything with its certificate, whatever the setting access is.
func TestRevocationAppliesInEveryMode(t *testing.T) {
	for _, mode := range []topologyv1.AccessMode{off, warn, on} {
		for _, process := range []bool{false, true} {
			c, peer := newCluster(t, mode), certified("reader")
			peer.Process = process
			caller := c.identify(peer, secure.Login{})
			if _, err := caller.Begin(c.now.Load(), getInShop); err != nil {
				t.Fatal(err)
			}
			c.pb.Access.Revoked = []*topologyv1.RevokedCertificate{{Fingerprint: peer.Certificate[:], Name: "reader"}}
			c.publish()
			now := c.now.Load()
			_, err := caller.Begin(now, getInShop)
			if reasonOf(err) != kverror.ReasonBadCredentials || caller.Free(now) || caller.Uses(now, "shop") || caller.Keeps(now, "Watch", "shop", topology.Read) == nil {
				t.Errorf("%s: %s is not refused everything: %v", mode, caller.Who(), err)
			}
			if other := c.identify(certified("writer"), secure.Login{}); other.Free(now) != (mode == off) {
				t.Errorf("%s: another certificate is free of checks: %t", mode, other.Free(now))
			}
		}
	}
}

// A token or password is checked even if the caller would get in without it.
func TestWrongLoginsAreRefusedInEveryMode(t *testing.T) {
	process := certified("node1")
	process.Process = true
	for _, mode := range []topologyv1.AccessMode{off, warn} {
		c := newCluster(t, mode)
		for _, peer := range []secure.Peer{certified("reader"), process, {Address: "10.0.0.8:1"}} {
			for login, right := range map[secure.Login]bool{
				{Token: "t1"}: true, {User: "operator", Password: "right"}: true,
				{Token: "wrong"}: false, {User: "operator", Password: "wrong"}: false, {User: "nobody", Password: "right"}: false,
			} {
				caller := c.identify(peer, login)
				err := caller.May(c.now.Load(), "shop", topology.Read)
				switch {
				case right && (err != nil || caller.Who().Process != peer.Process):
					t.Errorf("%s: %q with %+v is %s: %v", mode, peer.Name, login, caller.Who(), err)
				case !right && (!strings.Contains(fmt.Sprint(err), "remove it from the client") || caller.Free(c.now.Load())):
					t.Errorf("%s: %q with %+v: %v", mode, peer.Name, login, err)
				}
			}
		}
	}
}

func TestUnaryCallWithWrongTokenWhileAccessIsOff(t *testing.T) {
	cc, _ := newCluster(t, off).serve(as(""))
	ctx := metadata.AppendToOutgoingContext(context.Background(), secure.MDAuthorization, "Bearer wrong")
	if _, err := kvv1.NewKVServiceClient(cc).Put(ctx, &kvv1.PutRequest{}); reasonOf(err) != kverror.ReasonBadCredentials {
		t.Errorf("got %v", err)
	}
}

// Redis and HTTP connections are no streams, so no timer ends them when their token expires.
func TestTokenExpiresBetweenRequests(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newCluster(t, on)
		c.user("reader").Tokens = []*topologyv1.Token{token("short", time.Minute)}
		c.publish()
		caller := c.identify(secure.Peer{Encrypted: true}, secure.Login{Token: "short"})
		if _, err := caller.Begin(c.now.Load(), getInShop); err != nil {
			t.Fatal(err)
		}
		time.Sleep(2 * time.Minute)
		if _, err := caller.Begin(c.now.Load(), getInShop); reasonOf(err) != kverror.ReasonBadCredentials {
			t.Errorf("after the token has expired: %v", err)
		}
	})
}

// curl -u TOKEN: sends a token as the name of a user.
func TestSecretInThePlaceOfAUserIsNotNoted(t *testing.T) {
	c := newCluster(t, on)
	for range 8 { // the last ones are refused without a check, and with another message
		_ = c.identify(secure.Peer{Encrypted: true}, secure.Login{User: "kvasir_SECRET"}).May(c.now.Load(), "shop", topology.Read)
	}
	if noted := fmt.Sprintf("%+v", c.notes.all); len(c.notes.all) != 8 || strings.Contains(noted, "SECRET") {
		t.Errorf("noted: %s", noted)
	}
}

func TestAuditLogHidesPasswordsOfURLs(t *testing.T) {
	const target = "s3://KEY:SECRET@bucket"
	dir := t.TempDir()
	log := auditIn(dir)
	log.Note(access.Event{
		Kind: access.Change, Method: "UpdateSettings", Err: fmt.Errorf("%s is refused", target),
		Request: &adminv1.UpdateSettingsRequest{Values: map[string]string{"backup.target": target}},
	})
	log.Close()
	if lines := fmt.Sprint(linesIn(t, dir)); strings.Contains(lines, "SECRET") || strings.Count(lines, "@bucket") != 2 {
		t.Errorf("the log has %s", lines)
	}
}
