package node_test

import (
	"context"
	"crypto/tls"
	"crypto/x509"
	"errors"
	"io"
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

// Functions and MONITOR name no keys, and need permissions all the same, with and without partitions.
func TestPermissionsOfRedisFunctionsAndMonitor(t *testing.T) {
	slow.Test(t)
	g := startGuarded(t)
	control := adminv1.NewControlServiceClient(g.connect(g.certificate("node/two"), secure.Login{}, g.address))
	ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
	defer cancel()
	rules := []string{"none", "key"}
	const read, write, manage = topologyv1.Right_RIGHT_READ, topologyv1.Right_RIGHT_WRITE, topologyv1.Right_RIGHT_MANAGE
	edits := []*adminv1.AccessEdit{ofUser("alice", &adminv1.AccessEdit{Edit: &adminv1.AccessEdit_Add{Add: &adminv1.AddEdit{}}})}
	for _, rule := range rules {
		eventually(ctx, t, "a namespace", func() error {
			_, err := control.CreateNamespace(ctx, &adminv1.CreateNamespaceRequest{Name: rule, Settings: &adminv1.NamespaceSettings{N: new(uint32(1)), Conditional: new(true), Partition: &rule}})
			return err
		})
		edits = append(edits, granted("alice", rule, read), granted("alice", rule, write), granted("alice", rule, manage))
	}
	change := func(edits ...*adminv1.AccessEdit) {
		eventually(ctx, t, "a change of users", func() error {
			_, err := control.ChangeAccess(ctx, &adminv1.ChangeAccessRequest{Edits: edits})
			return err
		})
	}
	revoke := func(namespace string, right topologyv1.Right) {
		edit := granted("alice", namespace, right)
		edit.Edit = &adminv1.AccessEdit_Revoke{Revoke: edit.GetGrant()}
		change(edit)
	}
	change(edits...)
	eventually(ctx, t, "access=on", func() error {
		_, err := control.UpdateSettings(ctx, &adminv1.UpdateSettingsRequest{Values: map[string]string{"access": "on"}})
		return err
	})
	files, roots := g.certificate("client/alice"), x509.NewCertPool()
	authority, readErr := os.ReadFile(files.CA)
	roots.AppendCertsFromPEM(authority)
	certificate, loadErr := tls.LoadX509KeyPair(files.Cert, files.Key)
	if err := errors.Join(readErr, loadErr); err != nil {
		t.Fatal(err)
	}
	dial := func() *resp.Conn {
		conn, err := tls.Dial("tcp", g.redis, &tls.Config{RootCAs: roots, ServerName: "127.0.0.1", Certificates: []tls.Certificate{certificate}})
		if err != nil {
			t.Fatal(err)
		}
		t.Cleanup(func() { conn.Close() })
		return resp.New(conn)
	}
	answers := func(c *resp.Conn, want string, args ...string) {
		t.Helper()
		if reply, err := c.Do(args...); err != nil || !strings.HasPrefix(reply, want) {
			t.Errorf("%.30q is answered with %q, %v; want %q", args, reply, err, want)
		}
	}
	const library = `#!lua name=lib
		redis.register_function('write', function() return 1 end)
		redis.register_function{function_name = 'read', callback = function() return 2 end, flags = {'no-writes'}}`
	for _, rule := range rules {
		alice, monitor := dial(), dial()
		answers(alice, "+OK", "select", rule)
		answers(alice, "$5\r\nalice", "acl", "whoami")
		answers(alice, "-NOPERM", "acl", "users")
		answers(alice, "-NOPERM", "config", "resetstat")
		answers(alice, "$3\r\nlib", "function", "load", library)
		answers(alice, ":1", "fcall", "write", "0")

		answers(monitor, "+OK", "select", rule)
		answers(monitor, "+OK", "monitor")
		revoke(rule, manage)
		if heard, err := monitor.Receive(); err != nil || !strings.HasPrefix(heard, "-NOPERM") {
			t.Errorf("without the permission manage, the monitor hears %q, %v", heard, err)
		}
		if heard, err := monitor.Receive(); err != io.EOF {
			t.Errorf("after that it hears %q, %v; want the end of the connection", heard, err)
		}
		answers(alice, "-NOPERM", "monitor")

		revoke(rule, write)
		for _, command := range [][]string{{"function", "load", "replace", library}, {"function", "delete", "lib"}, {"function", "flush"}, {"function", "kill"}, {"fcall", "write", "0"}} {
			answers(alice, "-NOPERM", command...)
		}
		answers(alice, "+OK", "multi")
		answers(alice, "+QUEUED", "function", "flush")
		answers(alice, "-NOPERM", "exec")
		answers(alice, ":2", "fcall", "read", "0")
		answers(alice, ":2", "fcall", "read", "1", "k")
		answers(alice, "*1", "function", "list")

		revoke(rule, read)
		for _, command := range [][]string{{"function", "list"}, {"function", "dump"}, {"fcall_ro", "read", "0"}, {"fcall", "read", "0"}, {"script", "show", "x"}} {
			answers(alice, "-NOPERM", command...)
		}
	}
}
