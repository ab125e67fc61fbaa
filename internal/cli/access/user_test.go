package access_test

import (
	"context"
	"crypto/sha256"
	"encoding/json"
	"fmt"
	"io"
	"net"
	"net/http"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"testing"

	"github.com/kvasirdb/kvasir/internal/cli"
	"github.com/kvasirdb/kvasir/internal/cli/access"
	"github.com/kvasirdb/kvasir/internal/cli/connect"
	"github.com/kvasirdb/kvasir/internal/test/clitest"
	"github.com/kvasirdb/kvasir/internal/test/harness/pki"
	"github.com/kvasirdb/kvasir/internal/test/harness/slow"
	"github.com/kvasirdb/kvasir/internal/test/sim"
	"github.com/kvasirdb/kvasir/internal/transport/secure"
)

func TestUsersAndRoles(t *testing.T) {
	clitest.Simulate(t, sim.Config{Nodes: 3}, testUsersAndRoles)
}

func testUsersAndRoles(t *testing.T, f *clitest.Cluster) {
	f.Run("user", "ls").Want(t, 0, "there are no users yet")
	f.Run("role", "ls").Want(t, 0, "there are no roles yet")
	f.Run("namespace", "create", "shop").Want(t, 0)
	f.Run("user", "add", "alice").Want(t, 0, "user alice added", "kvctl user grant alice", "kvctl tls issue client alice", "kvctl user token add alice")
	f.Run("user", "add", "alice").Want(t, 1, "exists already")
	f.Run("user", "show", "alice").Want(t, 0, "alice has no permissions yet: kvctl user grant alice read")
	f.Run("user", "grant", "alice", "read,write", "-n", "shop", "--dry-run").Want(t, 0, "alice may read and write shop", "nothing was changed: this would be version 2")
	f.Run("user", "grant", "alice", "read,write", "-n", "shop").Want(t, 0, "alice may read and write shop")
	f.Run("user", "grant", "alice", "report,operate").Want(t, 0, "report on default", "operate the cluster")
	f.Run("role", "add", "readers").Want(t, 0, "role readers added", "kvctl user role give USER readers")
	f.Run("role", "grant", "readers", "read", "-n", "*").Want(t, 0, "read all namespaces")
	f.Run("user", "role", "give", "alice", "readers").Want(t, 0, "alice has role readers")
	f.Run("user", "add", "bob@example.com").Want(t, 0)
	f.Golden("user-ls", f.Run("user", "ls").Want(t, 0).Stdout)
	f.Golden("user-ls-json", f.Run("user", "ls", "-o", "json").Want(t, 0).Stdout)
	f.Golden("user-show", f.Run("user", "show", "alice").Want(t, 0).Stdout)
	f.Golden("role-ls", f.Run("role", "ls").Want(t, 0).Stdout)
	f.Run("role", "show", "readers").Want(t, 0, "read on *", "alice")
	f.Golden("user-history", f.Run("user", "history").Want(t, 0).Stdout)

	f.Run("user", "revoke", "alice", "read", "-n", "shop").Want(t, 0, "alice may still read shop, because of role readers")
	f.Run("user", "revoke", "alice", "operate").Want(t, 0, "alice may no longer operate")
	f.Run("user", "grant", "alice", "operate", "--if-version", "1").Want(t, 5)
	f.Crash("node3", sim.Kill)
	f.Run("user", "role", "take", "alice", "readers").Want(t, 0, "node3 could not be reached")

	f.Run("role", "rm", "readers").Want(t, 2, "--yes is missing", "which nobody has")
	f.Run("role", "rm", "writers").Want(t, 3, `there is no role "writers"`)
	f.Run("role", "rm", "readers", "--yes").Want(t, 0, "role readers removed")
	f.Run("user", "rm", "alice").Want(t, 2, "--yes is missing")
	f.Run("user", "rm", "alice", "--yes").Want(t, 0, "user alice removed")
	f.Run("user", "show", "alice").Want(t, 3, `there is no user "alice"`)
	f.Run("user", "grant", "alice", "read").Want(t, 3, "kvctl user add")
	for _, bad := range []string{"user grant alice", "user grant alice fly", "user grant alice operate -n shop", "user grant alice read -n a/b", "user rollback x", "user add", "user token rm a kvasir_SECRET"} {
		f.Run(strings.Fields(bad)...).Want(t, 2)
	}
	f.Run("user", "grant", "bob@example.com", "read", "-n", "shopp").Want(t, 3, `did you mean "shop"?`)
}

// A token is shown once or stored for its owner alone, and the cluster only gets its hash. Then it lets the user in.
func TestTokens(t *testing.T) {
	slow.Test(t)
	authority := pki.NewAuthority(t, "authority")
	files := pki.Write(t, authority.Issue(t), authority)
	endpoint := clitest.Secure(t, files)
	dir := t.TempDir()
	clitest.SaveContext(t, dir, "operator", connect.Context{Endpoints: []string{endpoint}, TLS: files})
	operator := func(args ...string) clitest.Ran {
		t.Helper()
		return clitest.Run(t, func(a *cli.App) { a.ConfigDir = dir }, args...)
	}
	operator("user", "token", "add", "shop").Want(t, 3, "there is no user shop")
	operator("user", "add", "shop").Want(t, 0)
	secret := strings.TrimSpace(operator("user", "token", "add", "shop", "--id", "ci", "--expires", "90d").Want(t, 0, "kvctl user token rm shop ci").Stdout)
	if !strings.HasPrefix(secret, connect.TokenPrefix) || strings.ContainsAny(secret, " \n") {
		t.Errorf("stdout is not a token alone: %q", secret)
	}
	stored := clitest.TopologyAt(t, endpoint, files).Access.User("shop").Tokens[0]
	if stored.Hash != sha256.Sum256([]byte(secret)) || stored.ExpiresMillis == 0 || strings.Contains(fmt.Sprint(stored), secret) {
		t.Errorf("stored is %v", stored)
	}
	file := filepath.Join(t.TempDir(), "token")
	if r := operator("user", "token", "add", "shop", "--out", file).Want(t, 0); r.Stdout != "" {
		t.Errorf("a token that was stored is also shown: %s", r.Stdout)
	}
	if info, err := os.Stat(file); err != nil || info.Mode() != 0o600 {
		t.Errorf("the file of the token: %v, %v", info, err)
	}
	operator("user", "token", "add", "shop", "--out", file).Want(t, 1, "file exists")
	refused := filepath.Join(t.TempDir(), "token")
	operator("user", "token", "add", "nobody", "--out", refused).Want(t, 3)
	if _, err := os.Stat(refused); !os.IsNotExist(err) {
		t.Errorf("a token that was refused has left a file: %v", err)
	}
	var added access.NewTokenDoc
	if err := json.Unmarshal([]byte(operator("user", "token", "add", "shop", "-o", "json").Want(t, 0).Stdout), &added); err != nil || added.Token == "" || added.ID == "" || added.ExpiresAt != nil {
		t.Errorf("as JSON: %+v, %v", added, err)
	}

	alone := []string{"--endpoints", endpoint, "--tls-ca", files.CA}
	clitest.Run(t, func(*cli.App) {}, slices.Concat([]string{"user", "whoami", "--token", secret}, alone)...).Want(t, 0, "shop", "none: an operator can grant some")
	operator("user", "grant", "shop", "read,write,operate").Want(t, 0)
	for _, token := range []string{secret, "@" + file} {
		for _, command := range []string{"user whoami", "put k v", "get k", "health"} {
			clitest.Run(t, func(*cli.App) {}, slices.Concat(strings.Fields(command), alone, []string{"--token", token})...).Want(t, 0)
		}
		byEnv := func(a *cli.App) {
			a.Getenv = func(name string) string { return map[string]string{"KVASIR_TOKEN": token}[name] }
		}
		clitest.Run(t, byEnv, append([]string{"user", "whoami"}, alone...)...).Want(t, 0, "shop", "read,write on default")
		clitest.Run(t, byEnv, "get", "k", "--endpoints", "127.0.0.1:1", "--timeout", "50ms").Want(t, 4) // it is not for plain text
	}
	clitest.Run(t, func(*cli.App) {}, slices.Concat([]string{"user", "whoami"}, alone, []string{"--token", secret[:20]})...).Want(t, 6, "token")

	// As a context, the file is read again each time. The contexts are for their owner alone.
	t.Chdir(filepath.Dir(file))
	operator(append([]string{"context", "add", "shop", "--token", "@token"}, alone...)...).Want(t, 0)
	operator("user", "whoami", "--context", "shop").Want(t, 0, "shop")
	operator("user", "whoami", "--context", "shop", "--tls-cert", files.Cert, "--tls-key", files.Key).Want(t, 0, "process")
	operator("user", "whoami", "--token", secret).Want(t, 0, "shop")
	if info, err := os.Stat(filepath.Join(dir, "contexts.yaml")); err != nil || info.Mode() != 0o600 {
		t.Errorf("the contexts: %v, %v", info, err)
	}
	if all, err := connect.ConfigDir(dir).LoadContexts(); err != nil || all.ByName["shop"].Token != "@"+file {
		t.Errorf("the context is %+v, %v", all.ByName["shop"], err)
	}
	operator("user", "token", "rm", "shop", "ci").Want(t, 0, "no longer has token ci")
	operator("user", "whoami", "--token", secret).Want(t, 6)
	for _, tc := range []struct {
		args []string
		want string
	}{
		{append([]string{"--token", secret, "--tls-cert", files.Cert, "--tls-key", files.Key}, alone...), "cannot be combined"},
		{[]string{"--token", secret, "--endpoints", endpoint}, "a token needs TLS"},
		{alone, "would not know who you are"},
	} {
		clitest.Run(t, func(*cli.App) {}, append([]string{"get", "k"}, tc.args...)...).Want(t, 2, tc.want)
	}
	clitest.Run(t, func(*cli.App) {}, slices.Concat([]string{"get", "k", "--token", "@/gone"}, alone)...).Want(t, 1, "cannot read the token")
}

func TestPassword(t *testing.T) {
	clitest.Simulate(t, sim.Config{Nodes: 1}, testPassword)
}

func testPassword(t *testing.T, f *clitest.Cluster) {
	f.Run("user", "add", "alice").Want(t, 0)
	is := func(password string) {
		t.Helper()
		if err := secure.NewPasswords().Check(t.Context(), "h:1", "alice", password, f.Topology().Access.User("alice").PasswordHash); err != nil {
			t.Errorf("%q is not the password: %v", password, err)
		}
	}
	given := func(in string) func(*cli.App) {
		return func(a *cli.App) { a.Stdin = strings.NewReader(in) }
	}
	f.RunWith(given("correct horse\n"), "user", "password", "alice").Want(t, 0, "alice has a new password")
	is("correct horse")
	f.Run("user", "ls").Want(t, 0, "yes")
	for _, bad := range []string{"", "short\n", "two\nlines of text\n", strings.Repeat("x", 2000), "\xff\xff\xff\xff\xff\xff\xff\xff"} {
		f.RunWith(given(bad), "user", "password", "alice").Want(t, 2, "the password")
	}
	typed := func(in string) func(*cli.App) {
		return func(a *cli.App) {
			a.Stdin, a.InTerminal, a.ErrTerminal = strings.NewReader(in), true, true
			a.RawTerminal = func() (func(), error) { return func() {}, nil }
		}
	}
	if r := f.RunWith(typed("batterxé\x7f\x7fy staple\rbattery staple\r"), "user", "password", "alice").Want(t, 0); strings.Contains(r.Stdout+r.Stderr, "staple") {
		t.Errorf("the password is shown: %s%s", r.Stdout, r.Stderr)
	}
	is("battery staple")
	f.RunWith(typed("battery staple\rbattery stable\r"), "user", "password", "alice").Want(t, 1, "differ")
	f.RunWith(typed("battery\x03"), "user", "password", "alice").Want(t, 1, "interrupted")
	is("battery staple")
	f.Run("user", "password", "alice", "--rm").Want(t, 0, "no longer has a password")
}

// What a user may not do has an exit code of its own, and is not tried again.
func TestRefusals(t *testing.T) {
	clitest.Simulate(t, sim.Config{Nodes: 3}, func(t *testing.T, f *clitest.Cluster) {
		f.Run("user", "add", sim.Operator).Want(t, 0)
		f.Run("user", "grant", sim.Operator, "operate").Want(t, 0)
		f.Run("config", "set", "access", "on").Want(t, 0)
		f.Run("user", "add", "eve").Want(t, 0)
		eve := clitest.As(f.World, "eve")
		for _, command := range []string{"get k", "put k v", "del k", "scan", "namespace create x", "user ls", "config set max_hints 5"} {
			before := refusals(t, f)
			f.RunWith(eve, strings.Fields(command)...).Want(t, 6, "user eve may not ")
			if asked := refusals(t, f) - before; asked != 1 {
				t.Errorf("%s asks %d times", command, asked)
			}
		}
		f.RunWith(eve, "put", "k", "v", "-o", "json").Want(t, 6, `"code":"PermissionDenied"`, `"reason":"NOT_ALLOWED"`)
	})
}

// refusals returns how many calls the nodes have refused because of the user.
func refusals(t *testing.T, f *clitest.Cluster) (n int) {
	t.Helper()
	dial := f.Dialer(sim.Operator)
	web := http.Client{Transport: &http.Transport{
		DisableKeepAlives: true,
		DialContext:       func(ctx context.Context, _, address string) (net.Conn, error) { return dial(ctx, address) },
	}}
	for _, node := range f.Topology().Nodes {
		resp, err := web.Get("http://" + node.AdminAddress + "/metrics")
		if err != nil {
			t.Fatal(err)
		}
		metrics, err := io.ReadAll(resp.Body)
		resp.Body.Close()
		if err != nil {
			t.Fatal(err)
		}
		for line := range strings.Lines(string(metrics)) {
			if count, ok := strings.CutPrefix(line, `kvasir_access_refused_total{`); ok {
				_, count, _ = strings.Cut(strings.TrimSpace(count), " ")
				refused, err := strconv.Atoi(count)
				if err != nil {
					t.Fatal(err)
				}
				n += refused
			}
		}
	}
	return n
}
