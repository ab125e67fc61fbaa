package e2e

import (
	"context"
	"crypto/rand"
	"crypto/sha256"
	"errors"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"sync/atomic"
	"testing"
	"time"

	"github.com/kvasirdb/kvasir/client"
	"github.com/kvasirdb/kvasir/internal/core/topology"
	"github.com/kvasirdb/kvasir/internal/sys/atomicfile"
	"github.com/kvasirdb/kvasir/internal/tools/devcluster"
	"github.com/kvasirdb/kvasir/internal/transport/authority"
	"github.com/kvasirdb/kvasir/internal/transport/secure"
	adminv1 "github.com/kvasirdb/kvasir/proto/kvasir/admin/v1"
	kvv1 "github.com/kvasirdb/kvasir/proto/kvasir/kv/v1"
	topologyv1 "github.com/kvasirdb/kvasir/proto/kvasir/topology/v1"
)

// untilRead is more than it takes until a changed file with a certificate is read again.
const untilRead = 2 * time.Second

// Users who have their rights notice nothing while access is turned on step by step, while all certificates and then
// their authority are renewed, and while access is turned off again.
func TestE2EAccessIsTurnedOnUnderLoad(t *testing.T) {
	besideOthers(t)
	g := startGuarded(t, devcluster.Settings{Nodes: 3, Orchestrators: 1, Zones: 3})
	g.turn(topology.AccessOff)
	alice := g.withCertificate("alice")
	bob := g.withoutCertificate("bob", secure.Login{Token: rand.Text()})
	for _, namespace := range []string{"alice", "bob"} {
		if _, err := g.control("node1").CreateNamespace(context.Background(), &adminv1.CreateNamespaceRequest{Name: namespace}); err != nil {
			t.Fatal(err)
		}
	}
	g.change(addUser("operator"), grantTo("operator", topology.AllNamespaces, topology.Operate),
		addUser("alice"), grantTo("alice", "alice", topology.Read|topology.Write),
		addUser("bob"), grantTo("bob", "bob", topology.Read|topology.Write), tokenFor(bob))

	certificates := g.load(alice)
	g.turn(topology.AccessWarn)
	tokens := g.load(bob) // while access is off, they need a certificate
	g.turn(topology.AccessOn)
	g.renewCertificates()
	g.replaceAuthority()
	g.kill("node2") // so that all connect to it again
	g.up("node2")
	g.turn(topology.AccessWarn)
	tokens()
	g.turn(topology.AccessOff)
	certificates()
}

// load has a caller read and write in the namespace of its name, over connections that stay open and over new ones. end
// ends that. Any failure fails the test.
func (g *guarded) load(c caller) (end func()) {
	g.t.Helper()
	opts := slices.Concat(steady, g.options(c, client.WithNamespace(c.name)))
	lasting := loadOn(g.t, g.client(opts...), 100)
	stop, ended := make(chan struct{}), make(chan struct{})
	var connected atomic.Int64
	endpoints := g.endpoints()
	go func() {
		defer close(ended)
		for {
			select {
			case <-stop:
				return
			case <-time.After(100 * time.Millisecond):
			}
			ctx, cancel := context.WithTimeout(context.Background(), 5*time.Second)
			fresh, err := client.New(ctx, endpoints, opts...)
			if err == nil {
				_, err = fresh.Put(ctx, []byte("fresh"), nil)
				err = errors.Join(err, fresh.Close())
			}
			cancel()
			if err != nil {
				g.t.Errorf("a new client of %s: %v", c.name, err)
			}
			connected.Add(1)
		}
	}()
	return func() {
		close(stop)
		<-ended
		lasting.end()
		if connected.Load() == 0 {
			g.t.Errorf("no new client of %s has connected", c.name)
		}
	}
}

// tokenFor gives a user the token of a caller.
func tokenFor(c caller) *adminv1.AccessEdit {
	hash := sha256.Sum256([]byte(c.login.Token))
	return &adminv1.AccessEdit{Of: &adminv1.AccessEdit_User{User: c.name}, Edit: &adminv1.AccessEdit_AddToken{AddToken: &topologyv1.Token{Id: "test", Hash: hash[:]}}}
}

// renewCertificates replaces the certificates of all processes and users.
func (g *guarded) renewCertificates() {
	g.t.Helper()
	a, err := authority.Open(g.authorityDir())
	if err != nil {
		g.t.Fatal(err)
	}
	for _, kind := range []authority.Kind{authority.Node, authority.Client} {
		issued, err := os.ReadDir(filepath.Join(g.authorityDir(), string(kind)))
		if err != nil {
			g.t.Fatal(err)
		}
		for _, name := range issued {
			if c, err := a.Issue(kind, name.Name(), nil, time.Hour); err != nil || !c.Renewed {
				g.t.Fatalf("%+v, %v", c, err)
			}
		}
	}
	time.Sleep(untilRead)
}

// replaceAuthority replaces the authority: first everybody trusts both, then there are new certificates, and then nobody
// trusts the old one.
func (g *guarded) replaceAuthority() {
	g.t.Helper()
	next, err := authority.Create(filepath.Join(g.t.TempDir(), "tls"), "dev")
	if err != nil {
		g.t.Fatal(err)
	}
	read := func(path string) []byte {
		b, err := os.ReadFile(path)
		if err != nil {
			g.t.Fatal(err)
		}
		return b
	}
	trust := func(authorities []byte) {
		err := filepath.WalkDir(g.authorityDir(), func(path string, _ fs.DirEntry, err error) error {
			if err != nil || filepath.Base(path) != "ca.pem" {
				return err
			}
			return atomicfile.Write(path, authorities, 0o644)
		})
		if err != nil {
			g.t.Fatal(err)
		}
		time.Sleep(untilRead)
	}
	trust(append(read(next.CertFile()), read(filepath.Join(g.authorityDir(), "ca.pem"))...))
	if err := atomicfile.Write(filepath.Join(g.authorityDir(), "ca.key"), read(next.KeyFile()), 0o600); err != nil {
		g.t.Fatal(err)
	}
	g.renewCertificates()
	trust(read(next.CertFile()))
}

// When the response to a change has come, no node does any longer what it forbids, also on streams that were open before.
func TestE2ERevokedRightsEndAtOnce(t *testing.T) {
	besideOthers(t)
	g := startGuarded(t, devcluster.Settings{Nodes: 3, Orchestrators: 1, Zones: 3})
	carol := g.withoutCertificate("carol", secure.Login{Token: rand.Text()})
	g.change(addUser("carol"), tokenFor(carol))
	ctx, cancel := context.WithTimeout(context.Background(), time.Minute)
	defer cancel()
	call := callOf("put", &kvv1.PutRequest{Key: []byte("k"), Value: []byte("v")})
	sessions := map[string]kvv1.KVService_SessionClient{}
	for _, node := range g.named(devcluster.RoleData) {
		session, err := kvv1.NewKVServiceClient(g.connection(carol, node)).Session(ctx)
		if err != nil {
			t.Fatal(err)
		}
		sessions[node] = session
	}
	put := func(node string) answer {
		if err := sessions[node].Send(&kvv1.SessionRequest{Calls: []*kvv1.SessionCall{call}}); err != nil {
			t.Fatal(err)
		}
		return g.answerOf(replyIn(sessions[node].Recv()))
	}
	for range scale(10, 100) {
		for _, change := range []struct {
			edit    *adminv1.AccessEdit
			refused bool
		}{{grantTo("carol", "default", topology.Write), false}, {revokeFrom("carol", "default", topology.Write), true}} {
			g.change(change.edit)
			for node := range sessions {
				if a := put(node); a.refused != change.refused {
					t.Errorf("%s at %s: %+v", change.edit, node, a)
				}
			}
		}
	}
	// Without the token, the streams themselves end.
	g.change(&adminv1.AccessEdit{Of: &adminv1.AccessEdit_User{User: "carol"}, Edit: &adminv1.AccessEdit_RemoveToken{RemoveToken: "test"}})
	for node, session := range sessions {
		if a := g.answerOf(replyIn(session.Recv())); !a.refused {
			t.Errorf("the stream to %s ends with %+v", node, a)
		}
	}

	// A revoked certificate of a process gets in nowhere.
	a, err := authority.Open(g.authorityDir())
	if err != nil {
		t.Fatal(err)
	}
	stolen, err := a.Issue(authority.Node, "node9", []string{devcluster.Host}, time.Hour)
	if err != nil {
		t.Fatal(err)
	}
	x, err := authority.Read(stolen.Files.Cert)
	if err != nil {
		t.Fatal(err)
	}
	thief, fingerprint := caller{name: "thief", files: stolen.Files}, authority.Fingerprint(x)
	if !g.reachesRaft(ctx, thief) || g.attempt(thief, "ReplicaService/Link").refused {
		t.Error("a certificate of a process is refused")
	}
	g.change(&adminv1.AccessEdit{Edit: &adminv1.AccessEdit_RevokeCertificate{RevokeCertificate: &topologyv1.RevokedCertificate{Fingerprint: fingerprint[:], Name: "node9"}}})
	if !g.attempt(thief, "ReplicaService/Link").refused {
		t.Error("a revoked certificate is not refused")
	}
	g.eventually(10*time.Second, func() string { // the orchestrators do not wait for each other
		if g.reachesRaft(ctx, thief) {
			return "Raft listens to a revoked certificate"
		}
		return ""
	})
}
