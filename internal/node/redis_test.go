package node_test

import (
	"context"
	"crypto/tls"
	"crypto/x509"
	"io"
	"net"
	"os"
	"strings"
	"testing"
	"time"

	"github.com/kvasirdb/kvasir/internal/test/harness/resp"
	"github.com/kvasirdb/kvasir/internal/test/harness/slow"
	"github.com/kvasirdb/kvasir/internal/transport/secure"
	adminv1 "github.com/kvasirdb/kvasir/proto/kvasir/admin/v1"
	topologyv1 "github.com/kvasirdb/kvasir/proto/kvasir/topology/v1"
)

// Clients of Redis get in with TLS and the passwords, tokens and certificates of everybody else, with the same rights, which
// change at once. A user of one namespace need not name it.
func TestRedisAccess(t *testing.T) {
	slow.Test(t)
	g := startGuarded(t)
	control := adminv1.NewControlServiceClient(g.connect(g.certificate("node/two"), secure.Login{}, g.address))
	ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
	defer cancel()
	n := uint32(1)
	eventually(ctx, t, "a namespace", func() error {
		_, err := control.CreateNamespace(ctx, &adminv1.CreateNamespaceRequest{Name: "orders", Settings: &adminv1.NamespaceSettings{N: &n, Conditional: new(true)}})
		return err
	})
	const password = "correct horse"
	change := func(edits ...*adminv1.AccessEdit) {
		t.Helper()
		eventually(ctx, t, "a change of users", func() error { // on a busy machine the orchestrator may have to be elected again
			_, err := control.ChangeAccess(ctx, &adminv1.ChangeAccessRequest{Edits: edits})
			return err
		})
	}
	change(ofUser("alice", &adminv1.AccessEdit{Edit: &adminv1.AccessEdit_Add{Add: &adminv1.AddEdit{}}}),
		ofUser("alice", &adminv1.AccessEdit{Edit: &adminv1.AccessEdit_PasswordHash{PasswordHash: secure.HashPassword(password)}}),
		granted("alice", "orders", topologyv1.Right_RIGHT_READ), granted("alice", "orders", topologyv1.Right_RIGHT_WRITE))
	eventually(ctx, t, "access=on", func() error {
		_, err := control.UpdateSettings(ctx, &adminv1.UpdateSettingsRequest{Values: map[string]string{"access": "on"}})
		return err
	})

	authority, err := os.ReadFile(g.certificate("x").CA)
	if err != nil {
		t.Fatal(err)
	}
	roots := x509.NewCertPool()
	roots.AppendCertsFromPEM(authority)
	files := g.certificate("client/alice")
	certificate, err := tls.LoadX509KeyPair(files.Cert, files.Key)
	if err != nil {
		t.Fatal(err)
	}
	// begin returns a connection after a login, and the reply to a write.
	begin := func(login []string, secure bool, certificates ...tls.Certificate) (*resp.Conn, string) {
		t.Helper()
		conn, err := net.Dial("tcp", g.redis)
		if err != nil {
			t.Fatal(err)
		}
		t.Cleanup(func() { conn.Close() })
		if secure {
			conn = tls.Client(conn, &tls.Config{RootCAs: roots, ServerName: "127.0.0.1", Certificates: certificates})
		}
		r := resp.New(conn)
		reply := "+OK\r\n"
		if len(login) > 0 {
			reply, err = r.Do(append([]string{"auth"}, login...)...)
		}
		if err == nil && reply == "+OK\r\n" {
			reply, err = r.Do("set", "k", "v")
		}
		if err != nil {
			t.Errorf("after auth %q: %v", login, err)
		}
		return r, reply
	}
	for _, c := range []struct {
		how          string
		login        []string
		secure       bool
		certificates []tls.Certificate
		want         string
	}{
		{"a certificate", nil, true, []tls.Certificate{certificate}, "+OK"},
		{"a wrong password", []string{"alice", "wrong"}, true, nil, "-WRONGPASS"},
		{"a wrong token", []string{"wrong"}, true, nil, "-WRONGPASS"},
		{"nothing", nil, true, nil, "-NOAUTH"},
		{"plain text", nil, false, nil, "-ERR this port wants TLS"},
	} {
		if _, reply := begin(c.login, c.secure, c.certificates...); !strings.HasPrefix(reply, c.want) {
			t.Errorf("with %s: %q, want %s", c.how, reply, c.want)
		}
	}
	alice, reply := begin([]string{"alice", password}, true)
	if reply != "+OK\r\n" {
		t.Fatalf("with a password: %q", reply)
	}
	answers := func(want string, args ...string) {
		t.Helper()
		if reply, err := alice.Do(args...); err != nil || !strings.HasPrefix(reply, want) {
			t.Errorf("%s is answered with %q, %v; want %q", args, reply, err, want)
		}
	}
	answers("$1\r\nv\r\n", "get", "k")
	answers("-ERR there is no namespace", "select", "default")
	answers("-ERR the command was not executed", "get", "k") // it is meant for another namespace
	answers("+OK\r\n", "select", "orders")
	// Users see the clients of the namespaces that they may use. To end those of others takes the right to write there.
	for _, other := range []struct{ user, namespace, killed string }{{"reader", "orders", "-NOPERM"}, {"stranger", "default", ":0"}} {
		change(ofUser(other.user, &adminv1.AccessEdit{Edit: &adminv1.AccessEdit_Add{Add: &adminv1.AddEdit{}}}),
			ofUser(other.user, &adminv1.AccessEdit{Edit: &adminv1.AccessEdit_PasswordHash{PasswordHash: secure.HashPassword(password)}}),
			granted(other.user, other.namespace, topologyv1.Right_RIGHT_READ))
		conn, _ := begin([]string{other.user, password}, true)
		shared := other.namespace == "orders"
		if list, err := conn.Do("client", "list"); err != nil || strings.Contains(list, "user=alice") != shared || !strings.Contains(list, "user="+other.user) {
			t.Errorf("%s sees the clients %q, %v", other.user, list, err)
		}
		if reply, err := conn.Do("client", "kill", "user", "alice"); err != nil || !strings.HasPrefix(reply, other.killed) {
			t.Errorf("%s ends the clients of alice with %q, %v; want %q", other.user, reply, err, other.killed)
		}
		answers(map[bool]string{true: ":1", false: ":0"}[shared], "client", "kill", "user", other.user)
	}
	listener, _ := begin([]string{"alice", password}, true)
	if reply, err := listener.Do("subscribe", "news"); err != nil || !strings.HasSuffix(reply, ":1\r\n") {
		t.Errorf("subscribe is answered with %q, %v", reply, err)
	}
	// A login that fails leaves a subscriber who it was.
	mistaken, _ := begin([]string{"alice", password}, true)
	for _, step := range [][]string{{"%", "hello", "3"}, {">", "subscribe", "other"}, {"-", "auth", ""}, {">", "unsubscribe"}, {"$1", "get", "k"}} {
		if reply, err := mistaken.Do(step[1:]...); err != nil || !strings.HasPrefix(reply, step[0]) {
			t.Errorf("%q is answered with %q, %v", step[1:], reply, err)
		}
	}
	answers("-NOPERM", "subscribe", "__keyevent@default__:set")
	answers(":1\r\n", "publish", "news", "x")
	if heard, err := listener.Receive(); err != nil || !strings.Contains(heard, "message") {
		t.Errorf("the subscriber hears %q, %v", heard, err)
	}
	revoke := granted("alice", "orders", topologyv1.Right_RIGHT_WRITE)
	revoke.Edit = &adminv1.AccessEdit_Revoke{Revoke: revoke.GetGrant()}
	change(revoke)
	answers("-NOPERM", "set", "k", "v")
	answers("-NOPERM", "del", "k", "other")
	answers("-NOPERM", "eval", "return redis.call('del', 'k')", "1", "k")
	answers("$1\r\nv", "eval_ro", "return redis.call('get', 'k')", "1", "k")
	answers("$1\r\nv", "eval", "#!lua flags=no-writes\nreturn redis.call('get', 'k')", "1", "k")
	answers("+OK", "multi")
	answers("+QUEUED", "del", "k")
	answers("-NOPERM", "exec")
	answers("-NOPERM", "publish", "news", "y")
	answers("-NOPERM", "eval", "return redis.call('publish', 'news', 'y')", "0")
	answers("*1\r\n$4\r\nnews", "pubsub", "channels")
	revoke = granted("alice", "orders", topologyv1.Right_RIGHT_READ)
	revoke.Edit = &adminv1.AccessEdit_Revoke{Revoke: revoke.GetGrant()}
	change(revoke)
	if heard, err := listener.Receive(); err != nil || !strings.HasPrefix(heard, "-NOPERM") {
		t.Errorf("without the right to read, the subscriber hears %q, %v", heard, err)
	}
	if heard, err := listener.Receive(); err != io.EOF {
		t.Errorf("after that it hears %q, %v; want the end of the connection", heard, err)
	}
	answers("-NOPERM", "subscribe", "news")
	answers("-NOPERM", "pubsub", "channels")
}
