package connect_test

import (
	"slices"
	"strings"
	"testing"

	"github.com/kvasirdb/kvasir/internal/cli"
	"github.com/kvasirdb/kvasir/internal/cli/connect"
	"github.com/kvasirdb/kvasir/internal/test/clitest"
	"github.com/kvasirdb/kvasir/internal/test/harness/pki"
	"github.com/kvasirdb/kvasir/internal/test/harness/slow"
	"github.com/kvasirdb/kvasir/internal/test/sim"
)

// TestTLS: a context with certificates reaches a cluster that wants them.
func TestTLS(t *testing.T) {
	slow.Test(t)
	authority := pki.NewAuthority(t, "authority")
	files := pki.Write(t, authority.Issue(t), authority)
	endpoint := clitest.Secure(t, files)
	dir := t.TempDir()
	at := func(a *cli.App) { a.ConfigDir = dir }
	clitest.SaveContext(t, dir, "secret", connect.Context{Endpoints: []string{endpoint}, TLS: files})
	clitest.Run(t, at, "put", "k", "v").Want(t, 0)
	clitest.Run(t, at, "namespace", "ls").Want(t, 0, "default")
	clitest.Run(t, at, "health").Want(t, 0, "ok", "every client with a certificate may do everything")
	clitest.Run(t, at, "put", "k", "v", "--endpoints", endpoint, "--timeout", "1s").Want(t, 4, endpoint+" wants TLS", "--tls-cert")
	clitest.Run(t, at, "put", "k", "v", "--endpoints", endpoint, "--context", "secret").Want(t, 0)

	// Without a context, by flags and by the environment, one of which may stand in for a flag.
	alone := []string{"--endpoints", endpoint, "--tls-cert", files.Cert, "--tls-key", files.Key}
	for _, command := range [][]string{{"get", "k"}, {"namespace", "ls"}, {"health"}} {
		clitest.Run(t, func(*cli.App) {}, slices.Concat(command, alone, []string{"--tls-ca", files.CA})...).Want(t, 0)
	}
	env := map[string]string{"KVCTL_ENDPOINTS": endpoint, "KVCTL_TLS_CERT": "/gone", "KVCTL_TLS_KEY": "/gone", "KVCTL_TLS_CA": files.CA}
	byEnv := func(a *cli.App) { a.Getenv = func(name string) string { return env[name] } }
	clitest.Run(t, byEnv, append([]string{"get", "k"}, alone...)...).Want(t, 0)
	clitest.Run(t, byEnv, "get", "k").Want(t, 2, "$KVCTL_TLS_CERT", "open /gone")
	env["KVCTL_TLS_CERT"], env["KVCTL_TLS_KEY"] = files.Cert, files.Key
	clitest.Run(t, byEnv, "get", "k").Want(t, 0)
	// They are not for contexts, which say themselves whether a cluster has TLS.
	delete(env, "KVCTL_ENDPOINTS")
	clitest.Simulate(t, sim.Config{Nodes: 1}, func(t *testing.T, f *clitest.Cluster) {
		clitest.SaveContext(t, dir, "plain", connect.Context{Endpoints: f.Endpoints()})
		f.RunWith(func(a *cli.App) { byEnv(a); at(a) }, "namespace", "ls").Want(t, 0)
	})
}

// Where nobody answers, the error says of each endpoint what it did, and where the endpoints
// come from.
func TestNoClusterIsExplained(t *testing.T) {
	slow.Test(t)
	dir := t.TempDir()
	at := func(a *cli.App) { a.ConfigDir = dir }
	// A cluster may be running at the default endpoint while tests do.
	advice := func(want string) {
		t.Helper()
		cluster := &connect.Connection{Config: connect.ConfigDir(dir), Getenv: func(string) string { return "" }}
		if got := cluster.EndpointAdvice(); !strings.Contains(got, want) {
			t.Errorf("the advice is %q, want %q", got, want)
		}
	}
	advice("Start a cluster with `kvctl dev`")
	for _, name := range []string{"shop", connect.DevContext} {
		clitest.SaveContext(t, dir, name, connect.Context{Endpoints: []string{"127.0.0.1:1", "127.0.0.1:2"}})
	}
	clitest.Run(t, at, "get", "k").Want(t, 4, "127.0.0.1:1 refuses connections", "127.0.0.1:2 refuses connections", "context dev, a cluster of `kvctl dev`: start it again with `kvctl dev --data` and its directory")
	clitest.Run(t, at, "namespace", "ls", "--context", "shop").Want(t, 4, "127.0.0.1:1 refuses connections", "127.0.0.1:2 refuses connections", "come from context shop")
	clitest.Run(t, at, "context", "rm", connect.DevContext).Want(t, 0)
	advice("There is no current context")
	advice("(shop)")
}
