package e2e

import (
	"bytes"
	"context"
	"log/slog"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"google.golang.org/grpc"

	"github.com/kvasirdb/kvasir/client"
	"github.com/kvasirdb/kvasir/internal/cli"
	"github.com/kvasirdb/kvasir/internal/core/topology"
	"github.com/kvasirdb/kvasir/internal/tools/devcluster"
	"github.com/kvasirdb/kvasir/internal/transport/authority"
	"github.com/kvasirdb/kvasir/internal/transport/rpc"
	"github.com/kvasirdb/kvasir/internal/transport/secure"
	adminv1 "github.com/kvasirdb/kvasir/proto/kvasir/admin/v1"
)

// guarded is a secure cluster. The test itself has the certificate of an orchestrator.
type guarded struct {
	*rig
	node caller
	// opened are the connections of callers, by their names and processes.
	opened map[string]*grpc.ClientConn
}

// startGuarded starts a cluster with TLS and with access on.
func startGuarded(t *testing.T, settings devcluster.Settings) *guarded {
	t.Helper()
	settings.Secure, settings.ReplaceAfter = true, 10*time.Minute
	g := &guarded{rig: startWith(t, settings), opened: map[string]*grpc.ClientConn{}}
	_, files, err := g.cluster.Credentials()
	if err != nil {
		t.Fatal(err)
	}
	g.node = caller{name: "node", files: files}
	g.transport = g.node.transport(t)
	return g
}

// caller is somebody who calls the cluster, and how it shows who it is.
type caller struct {
	name  string
	files secure.TLSFiles
	login secure.Login
}

// authorityDir is where the cluster has its authority, and all certificates that it has issued.
func (g *guarded) authorityDir() string { return filepath.Join(g.cluster.Dir(), "tls") }

// withCertificate returns a client with a certificate.
func (g *guarded) withCertificate(name string) caller {
	g.t.Helper()
	a, err := authority.Open(g.authorityDir())
	if err != nil {
		g.t.Fatal(err)
	}
	c, err := a.Issue(authority.Client, name, nil, time.Hour)
	if err != nil {
		g.t.Fatal(err)
	}
	return caller{name: name, files: c.Files}
}

// withoutCertificate returns a client with a token or a password, or with nothing.
func (g *guarded) withoutCertificate(name string, login secure.Login) caller {
	return caller{name: name, files: secure.TLSFiles{CA: g.node.files.CA}, login: login}
}

func (c caller) transport(t *testing.T) rpc.Transport {
	t.Helper()
	security, err := c.files.Open(slog.New(slog.DiscardHandler))
	if err != nil {
		t.Fatal(err)
	}
	return rpc.Transport{Dial: rpc.NetDialer, Security: security, Login: c.login}
}

// connection returns the connection of a caller to a process.
func (g *guarded) connection(c caller, process string) *grpc.ClientConn {
	g.t.Helper()
	key := c.name + " " + process
	if g.opened[key] == nil {
		cc, err := c.transport(g.t).NewConn(g.address(process))
		if err != nil {
			g.t.Fatal(err)
		}
		g.t.Cleanup(func() { cc.Close() })
		g.opened[key] = cc
	}
	return g.opened[key]
}

// options are those with which the client library is a caller.
func (g *guarded) options(c caller, more ...client.Option) []client.Option {
	if c.login.Token != "" {
		more = append(more, client.WithToken(c.login.Token))
	}
	return append(more, client.WithTLSFiles(c.files.Cert, c.files.Key, c.files.CA))
}

// library returns the client library of a caller.
func (g *guarded) library(c caller, opts ...client.Option) *client.Client {
	g.t.Helper()
	return g.client(g.options(c, opts...)...)
}

// kvctlAs runs a command of kvctl in this process, and returns all that it wrote. kvctl knows no passwords, so a user with
// one gets a certificate.
func (g *guarded) kvctlAs(c caller, args ...string) (exit int, wrote string) {
	g.t.Helper()
	if c.login.Password != "" {
		c = g.withCertificate(c.name)
	}
	all := []string{"--endpoints", strings.Join(g.endpoints(), ","), "--tls-ca", c.files.CA}
	if c.files.Cert != "" {
		all = append(all, "--tls-cert", c.files.Cert, "--tls-key", c.files.Key)
	}
	if c.login.Token != "" {
		all = append(all, "--token", c.login.Token)
	}
	var out bytes.Buffer
	app := &cli.App{Stdin: strings.NewReader(""), Stdout: &out, Stderr: &out, Getenv: func(string) string { return "" }, ConfigDir: g.cluster.Dir()}
	exit = app.Run(context.Background(), append(all, args...))
	return exit, out.String()
}

// change changes who may do what, and fails the test if a node could not be reached.
func (g *guarded) change(edits ...*adminv1.AccessEdit) {
	g.t.Helper()
	resp, err := g.control("node1").ChangeAccess(context.Background(), &adminv1.ChangeAccessRequest{Edits: edits})
	if err != nil || len(resp.GetBehind()) > 0 {
		g.t.Fatalf("%v, %v", resp, err)
	}
}

// turn changes the setting access.
func (g *guarded) turn(mode topology.AccessMode) {
	g.t.Helper()
	resp, err := g.control("node1").UpdateSettings(context.Background(), &adminv1.UpdateSettingsRequest{Values: map[string]string{"access": mode.String()}})
	if err != nil {
		g.t.Fatalf("access=%s: %v", mode, err)
	}
	if len(resp.GetWarnings()) > 0 {
		g.t.Errorf("access=%s: %v", mode, resp.GetWarnings())
	}
}

func addUser(name string) *adminv1.AccessEdit {
	return &adminv1.AccessEdit{Of: &adminv1.AccessEdit_User{User: name}, Edit: &adminv1.AccessEdit_Add{Add: &adminv1.AddEdit{}}}
}

func grantTo(name, namespace string, rights topology.Rights) *adminv1.AccessEdit {
	return &adminv1.AccessEdit{Of: &adminv1.AccessEdit_User{User: name}, Edit: &adminv1.AccessEdit_Grant{Grant: &adminv1.NamedGrant{Namespace: namespace, Rights: rights.Proto()}}}
}

func revokeFrom(name, namespace string, rights topology.Rights) *adminv1.AccessEdit {
	return &adminv1.AccessEdit{Of: &adminv1.AccessEdit_User{User: name}, Edit: &adminv1.AccessEdit_Revoke{Revoke: &adminv1.NamedGrant{Namespace: namespace, Rights: rights.Proto()}}}
}
