package node_test

import (
	"crypto/sha256"
	"crypto/tls"
	"crypto/x509"
	"encoding/pem"
	"fmt"
	"io"
	"log/slog"
	"net/http"
	"strings"
	"testing"
	"time"

	"github.com/kvasirdb/kvasir/client"
	"github.com/kvasirdb/kvasir/internal/control/orchestrator"
	"github.com/kvasirdb/kvasir/internal/node"
	"github.com/kvasirdb/kvasir/internal/test/harness/await"
	"github.com/kvasirdb/kvasir/internal/test/harness/loopback"
	"github.com/kvasirdb/kvasir/internal/test/harness/pki"
	"github.com/kvasirdb/kvasir/internal/test/harness/resp"
	"github.com/kvasirdb/kvasir/internal/transport/secure"
	adminv1 "github.com/kvasirdb/kvasir/proto/kvasir/admin/v1"
	kvv1 "github.com/kvasirdb/kvasir/proto/kvasir/kv/v1"
	topologyv1 "github.com/kvasirdb/kvasir/proto/kvasir/topology/v1"
)

// founding is an orchestrator and a node that have TLS, and otherwise the default settings.
type founding struct {
	guarded
	t            *testing.T
	orchestrator orchestrator.Config
	node         node.Config
}

func newFounding(t *testing.T) *founding {
	f := &founding{guarded: guarded{t: t, authority: pki.NewAuthority(t, "authority")}, t: t, orchestrator: orchestrator.Defaults(), node: node.Defaults()}
	a, o, n := loopback.Addresses(t, 9), &f.orchestrator, &f.node
	logger, fatal := slog.New(slog.DiscardHandler), func(err error) { t.Error(err) }
	o.Name, o.DataDir, o.TLS, o.Logger, o.Fatal = "orch1", t.TempDir(), f.certificate("node/orch1"), logger, fatal
	o.Listen, o.AdminListen, o.GossipListen, o.RaftListen = a[0], a[1], a[2], a[3]
	o.Peers = []orchestrator.Peer{{Name: "orch1", Address: a[0], AdminAddress: a[1], GossipAddress: a[2], RaftAddress: a[3]}}
	o.Bootstrap.FoundingNodes, o.Bootstrap.Vnodes, o.ElectionTimeout = 1, 8, 100*time.Millisecond
	n.Name, n.DataDir, n.Orchestrators, n.TLS, n.Logger, n.Fatal = "node1", t.TempDir(), []string{a[0]}, f.certificate("node/node1"), logger, fatal
	n.Listen, n.AdminListen, n.GossipListen, n.RedisListen, n.HTTPListen = a[4], a[5], a[6], a[7], a[8]
	f.secureCluster = &secureCluster{address: n.Listen}
	return f
}

func (f *founding) startOrchestrator() {
	o, err := orchestrator.Start(f.orchestrator)
	if err != nil {
		f.t.Fatal(err)
	}
	f.t.Cleanup(o.Stop)
}

func (f *founding) startNode() {
	n, err := node.Start(f.t.Context(), f.node)
	if err != nil {
		f.t.Fatal(err)
	}
	f.t.Cleanup(n.Stop)
	await.Until(f.t, "the node serves", func() bool { return f.put(f.t.Context(), f.node.TLS) == nil })
}

func (f *founding) change(edits ...*adminv1.AccessEdit) {
	f.t.Helper()
	control := adminv1.NewControlServiceClient(f.connect(f.node.TLS, secure.Login{}, f.orchestrator.Listen))
	await.Until(f.t, "the node has applied a change of users", func() bool {
		reply, err := control.ChangeAccess(f.t.Context(), &adminv1.ChangeAccessRequest{Edits: edits})
		return err == nil && len(reply.GetBehind()) == 0
	})
}

// tlsConfig returns the configuration of a client with some certificates.
func (f *founding) tlsConfig(pairs ...pki.Pair) *tls.Config {
	config := &tls.Config{RootCAs: x509.NewCertPool()}
	config.RootCAs.AppendCertsFromPEM(f.authority.PEM)
	for _, p := range pairs {
		certificate, err := tls.X509KeyPair(p.Cert, p.Key)
		if err != nil {
			f.t.Fatal(err)
		}
		config.Certificates = append(config.Certificates, certificate)
	}
	return config
}

// get returns the status and the body of a page.
func (f *founding) get(url string, pairs ...pki.Pair) string {
	f.t.Helper()
	web := http.Client{Transport: &http.Transport{TLSClientConfig: f.tlsConfig(pairs...), DisableKeepAlives: true}}
	reply, err := web.Get(url)
	if err != nil {
		f.t.Fatal(err)
	}
	defer reply.Body.Close()
	body, err := io.ReadAll(reply.Body)
	if err != nil {
		f.t.Fatal(err)
	}
	return fmt.Sprint(reply.StatusCode, " ", string(body))
}

func (f *founding) dialRedis(p pki.Pair) *resp.Conn {
	f.t.Helper()
	conn, err := tls.Dial("tcp", f.node.RedisListen, f.tlsConfig(p))
	if err != nil {
		f.t.Fatal(err)
	}
	f.t.Cleanup(func() { conn.Close() })
	return resp.New(conn)
}

func TestNewClusterWithTLSChecksPermissions(t *testing.T) {
	f := newFounding(t)
	f.startOrchestrator()
	f.startNode()
	if err := f.put(t.Context(), f.certificate("client/bob")); !strings.Contains(fmt.Sprint(err), "with the certificate of a node, run kvctl user add bob") {
		t.Errorf("a put of a stranger: %v", err)
	}
	for _, at := range []string{f.node.AdminListen, f.orchestrator.AdminListen} {
		for _, c := range []struct{ scheme, path, want string }{
			{"http", "/livez", "200"}, {"http", "/readyz", "200"},
			{"http", "/metrics", "403"}, {"http", "/debug/pprof/", "403"}, {"https", "/metrics", "401"}, {"https", "/debug/pprof/heap", "401"},
		} {
			if got := f.get(c.scheme + "://" + at + c.path); !strings.HasPrefix(got, c.want) {
				t.Errorf("%s://%s%s: %.100s, want %s", c.scheme, at, c.path, got, c.want)
			}
		}
	}
}

// Certificates that do not say whose they are would found a cluster that locks out its own processes.
func TestFoundersNeedNodeCertificates(t *testing.T) {
	f := newFounding(t)
	f.orchestrator.TLS = pki.Write(t, f.authority.Issue(t), f.authority)
	f.startOrchestrator()
	await.Until(t, "the orchestrator says what it needs", func() bool {
		return strings.Contains(f.get("https://"+f.orchestrator.AdminListen+"/readyz", f.issue("client/alice")), "kvctl tls issue node")
	})
	pki.Replace(t, f.orchestrator.TLS, f.issue("node/orch1"), f.authority)
	await.Until(t, "the cluster is founded", func() bool { return f.get("http://"+f.orchestrator.AdminListen+"/readyz") == "200 ok\n" })

	other := f.node
	other.TLS = pki.Write(t, f.authority.Issue(t), f.authority)
	if _, err := node.Start(t.Context(), other); !strings.Contains(fmt.Sprint(err), "kvctl tls issue node") {
		t.Fatalf("a node with the certificate of a user: %v", err)
	}
	f.startNode()
}

// With access off, wrong passwords and revoked certificates are still refused, on every port.
func TestBadCredentialsWithAccessOff(t *testing.T) {
	f := newFounding(t)
	f.orchestrator.Bootstrap.Access = "off"
	f.startOrchestrator()
	f.startNode()
	f.change(ofUser("bob", &adminv1.AccessEdit{Edit: &adminv1.AccessEdit_Add{Add: &adminv1.AddEdit{}}}),
		ofUser("bob", &adminv1.AccessEdit{Edit: &adminv1.AccessEdit_PasswordHash{PasswordHash: secure.HashPassword("right")}}))
	bob := f.issue("client/bob")
	redis := f.dialRedis(bob)
	for _, step := range [][]string{
		{"-WRONGPASS", "auth", "wrong"}, {"-WRONGPASS", "auth", ""}, {"-WRONGPASS", "auth", "default", ""}, {"-WRONGPASS", "auth", "bob", "wrong"},
		{"-WRONGPASS", "hello", "2", "auth", "eve", "right"}, {"+OK", "auth", "bob", "right"}, {"+OK", "set", "k", "v"},
	} {
		if reply, err := redis.Do(step[1:]...); err != nil || !strings.HasPrefix(reply, step[0]) {
			t.Errorf("%q is answered with %q, %v", step[1:], reply, err)
		}
	}
	record := f.node.HTTPListen + "/v1/kv/default/k"
	for login, want := range map[string]string{"bob:right@": "200", "bob:wrong@": "401"} {
		if got := f.get("https://"+login+record, bob); !strings.HasPrefix(got, want) {
			t.Errorf("HTTP with %s: %s", login, got)
		}
	}

	files := pki.Write(t, bob, f.authority)
	open, err := client.New(t.Context(), []string{f.address}, client.WithTLSFiles(files.Cert, files.Key, files.CA))
	if err != nil {
		t.Fatal(err)
	}
	defer open.Close()
	if _, err := open.Get(t.Context(), []byte("k")); err != nil {
		t.Fatal(err)
	}
	block, _ := pem.Decode(bob.Cert)
	fingerprint := sha256.Sum256(block.Bytes)
	f.change(&adminv1.AccessEdit{Edit: &adminv1.AccessEdit_RevokeCertificate{RevokeCertificate: &topologyv1.RevokedCertificate{Fingerprint: fingerprint[:], Name: "bob"}}})

	if _, err := open.Get(t.Context(), []byte("k")); !strings.Contains(fmt.Sprint(err), "revoked") {
		t.Errorf("a client that was connected: %v", err)
	}
	if _, err := kvv1.NewKVServiceClient(f.connect(files, secure.Login{}, f.address)).Get(t.Context(), &kvv1.GetRequest{Key: []byte("k")}); !strings.Contains(fmt.Sprint(err), "revoked") {
		t.Errorf("a unary call: %v", err)
	}
	if reply, err := redis.Do("info"); err == nil {
		t.Errorf("a Redis connection that was open gets %.50q", reply)
	}
	if reply, err := f.dialRedis(bob).Do("get", "k"); !strings.Contains(reply, "revoked") {
		t.Errorf("a new Redis connection gets %q, %v", reply, err)
	}
	for _, page := range []string{record, f.node.AdminListen + "/metrics", f.orchestrator.AdminListen + "/targets"} {
		if got := f.get("https://"+page, bob); !strings.HasPrefix(got, "401") || !strings.Contains(got, "revoked") {
			t.Errorf("%s: %.100s", page, got)
		}
	}
}
