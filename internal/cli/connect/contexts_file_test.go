package connect_test

import (
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"testing"

	"github.com/google/go-cmp/cmp"

	"github.com/kvasirdb/kvasir/internal/cli"
	"github.com/kvasirdb/kvasir/internal/cli/connect"
	"github.com/kvasirdb/kvasir/internal/cli/terminal"
	"github.com/kvasirdb/kvasir/internal/test/clitest"
	"github.com/kvasirdb/kvasir/internal/test/harness/pki"
	"github.com/kvasirdb/kvasir/internal/transport/secure"
)

func TestResolve(t *testing.T) {
	dir := t.TempDir()
	tls := secure.TLSFiles{Cert: "c", Key: "k", CA: "a"}
	clitest.SaveContext(t, dir, "prod", connect.Context{Endpoints: []string{"prod:7400"}, TLS: tls})
	clitest.SaveContext(t, dir, "dev", connect.Context{Endpoints: []string{"dev1:7400", "dev2:7400"}})
	for name, c := range map[string]struct {
		at    connect.Connection
		env   string
		dir   string
		want  connect.Context
		fails string
	}{
		"flag first":               {at: connect.Connection{Endpoints: []string{"x:1"}, Context: "dev"}, env: "y:1", want: connect.Context{Endpoints: []string{"x:1"}}},
		"then the environment":     {at: connect.Connection{Context: "dev"}, env: " y:1 ,z:2,", want: connect.Context{Endpoints: []string{"y:1", "z:2"}}},
		"then the named context":   {at: connect.Connection{Context: "prod"}, want: connect.Context{Endpoints: []string{"prod:7400"}, TLS: tls}},
		"then the current one":     {want: connect.Context{Endpoints: []string{"dev1:7400", "dev2:7400"}}},
		"the current one at first": {at: connect.Connection{Current: "prod"}, want: connect.Context{Endpoints: []string{"prod:7400"}, TLS: tls}},
		"then this machine":        {dir: t.TempDir(), want: connect.Context{Endpoints: []string{connect.DefaultEndpoint}}},
		"no home":                  {dir: "-", want: connect.Context{Endpoints: []string{connect.DefaultEndpoint}}},
		"TLS of the named context": {at: connect.Connection{Endpoints: []string{"x:1"}, Context: "prod"}, want: connect.Context{Endpoints: []string{"x:1"}, TLS: tls}},
		"unknown context":          {at: connect.Connection{Context: "nope"}, fails: "--context"},
		"bad flag":                 {at: connect.Connection{Endpoints: []string{"x"}}, fails: "--endpoints"},
		"bad port":                 {at: connect.Connection{Endpoints: []string{"x:0"}}, fails: "--endpoints"},
		"bad environment":          {env: "x", fails: "$KVCTL_ENDPOINTS"},
	} {
		t.Run(name, func(t *testing.T) {
			cluster := c.at
			cluster.Getenv = func(name string) string { return map[string]string{"KVCTL_ENDPOINTS": c.env}[name] }
			switch c.dir {
			case "":
				cluster.Config = connect.ConfigDir(dir)
			case "-":
			default:
				cluster.Config = connect.ConfigDir(c.dir)
			}
			got, err := cluster.Resolve()
			if c.fails != "" {
				if err == nil || !strings.Contains(err.Error(), c.fails) || terminal.ExitCode(err) != terminal.ExitUsage {
					t.Errorf("got %v, want a usage error with %q", err, c.fails)
				}
				return
			}
			if err != nil {
				t.Fatal(err)
			}
			if diff := cmp.Diff(c.want, got); diff != "" {
				t.Errorf("-want +got:\n%s", diff)
			}
		})
	}
}

func TestContextCommands(t *testing.T) {
	dir := filepath.Join(t.TempDir(), "kvasir")
	at := func(a *cli.App) { a.ConfigDir = dir }
	if r := clitest.Run(t, at, "context", "ls", "-o", "json").Want(t, 0); r.Stdout != "[]\n" {
		t.Errorf("no contexts are %q", r.Stdout)
	}
	clitest.Run(t, at, "context", "use", "dev").Want(t, 3, "there is no context \"dev\": list them with kvctl context ls")
	for _, name := range []string{"one", "two"} {
		clitest.SaveContext(t, dir, name, connect.Context{Endpoints: []string{name + ":7400", name + ":7410"}})
	}
	clitest.Golden(t, "context-ls", clitest.Run(t, at, "context", "ls").Want(t, 0).Stdout)
	clitest.Run(t, at, "context", "use", "one").Want(t, 0)
	clitest.Golden(t, "context-ls-json", clitest.Run(t, at, "context", "ls", "-o", "json").Want(t, 0).Stdout)
	clitest.Run(t, at, "context", "rm", "one").Want(t, 0)
	clitest.Run(t, at, "context", "rm", "one").Want(t, 3)
	all, err := connect.ConfigDir(dir).LoadContexts()
	if err != nil || all.Current != "" || len(all.ByName) != 1 {
		t.Errorf("left are %+v, %v", all, err)
	}
	entries, err := os.ReadDir(dir)
	if err != nil || len(entries) != 1 {
		t.Errorf("the directory holds %v, %v", entries, err)
	}
}

func TestContextsFile(t *testing.T) {
	dir := t.TempDir()
	file := filepath.Join(dir, "contexts.yaml")
	for content, want := range map[string]string{
		"current: [":                        file,
		"currrent: dev":                     "currrent",
		"contexts: {dev: {endpoints: []}}":  "context dev: no endpoints",
		"contexts: {dev: {endpoints: [x]}}": `context dev: "x" is not host:port`,
		"current: gone\ncontexts: {}":       `the current context "gone" is not in`,
		"contexts: {d: {tls: {cert: x}, endpoints: [h:1]}}\ncurrent: d": "name all three files or none",
	} {
		if err := os.WriteFile(file, []byte(content), 0o600); err != nil {
			t.Fatal(err)
		}
		clitest.Run(t, func(a *cli.App) { a.ConfigDir = dir }, "get", "k").Want(t, 1, want)
	}
	// Who says where the cluster is does not need the file.
	clitest.Run(t, func(a *cli.App) { a.ConfigDir = dir }, "get", "k", "--endpoints", "127.0.0.1:1", "--timeout", "50ms").Want(t, 4)
	clitest.Run(t, func(a *cli.App) { a.ConfigDir = "" }, "context", "add", "x", "--endpoints", "h:1").Want(t, 1, "HOME")
}

func TestContextAdd(t *testing.T) {
	dir := filepath.Join(t.TempDir(), "kvasir")
	at := func(a *cli.App) { a.ConfigDir = dir }
	authority := pki.NewAuthority(t, "authority")
	files := pki.Write(t, authority.Issue(t), authority)
	stranger := pki.Write(t, pki.NewAuthority(t, "stranger").Issue(t), authority)
	with := func(f secure.TLSFiles, args ...string) []string {
		return append(args, "--tls-cert", f.Cert, "--tls-key", f.Key, "--tls-ca", f.CA)
	}
	clitest.Run(t, at, "context", "add", "shop", "--endpoints", "h:1,h:2").Want(t, 0)
	clitest.Run(t, at, with(files, "context", "add", "bank", "--endpoints", "b:1", "--use")...).Want(t, 0)
	all, err := connect.ConfigDir(dir).LoadContexts()
	if err != nil {
		t.Fatal(err)
	}
	want := &connect.Contexts{Current: "bank", ByName: map[string]connect.Context{"shop": {Endpoints: []string{"h:1", "h:2"}}, "bank": {Endpoints: []string{"b:1"}, TLS: files}}}
	if diff := cmp.Diff(want, all); diff != "" {
		t.Errorf("contexts (-want +got):\n%s", diff)
	}
	for _, tc := range []struct {
		code int
		args []string
		want string
	}{
		{1, []string{"shop", "--endpoints", "h:3"}, "--replace"},
		{2, []string{"a/b", "--endpoints", "h:3"}, `bad context name "a/b"`},
		{2, []string{"new"}, "--endpoints is missing"},
		{2, []string{"new", "--endpoints", "h"}, `"h" is not host:port`},
		{2, []string{"new", "--endpoints", "h:1", "--tls-cert", files.Cert}, "name all three files or none"},
		{2, with(secure.TLSFiles{Cert: files.Cert, Key: files.Key, CA: "/gone"}, "new", "--endpoints", "h:1"), "cannot read the TLS certificate authority (CA): open /gone"},
		{2, with(secure.TLSFiles{Cert: files.Cert, Key: stranger.Key, CA: files.CA}, "new", "--endpoints", "h:1"), "does not go with the certificate"},
		{2, with(stranger, "new", "--endpoints", "h:1"), "not signed by a valid certificate authority (CA)"},
	} {
		clitest.Run(t, at, append([]string{"context", "add"}, tc.args...)...).Want(t, tc.code, tc.want)
	}
	if now, err := connect.ConfigDir(dir).LoadContexts(); err != nil || !cmp.Equal(now, all) {
		t.Errorf("refusals changed the contexts to %v, %v", now, err)
	}
	// With --context its TLS files stay. Paths are relative to where the command was run.
	t.Chdir(filepath.Dir(files.CA))
	clitest.Run(t, at, "context", "add", "bank", "--endpoints", "b:2", "--context", "bank", "--tls-ca", filepath.Base(files.CA), "--replace").Want(t, 0)
	if all, err = connect.ConfigDir(dir).LoadContexts(); err != nil || !cmp.Equal(all.ByName["bank"], connect.Context{Endpoints: []string{"b:2"}, TLS: files}) {
		t.Errorf("replaced by %v, %v", all.ByName["bank"], err)
	}
}

// Who changes contexts at the same time as others loses none of theirs.
func TestContextsAtOnce(t *testing.T) {
	dir := t.TempDir()
	var adding sync.WaitGroup
	for i := range 20 {
		adding.Go(func() {
			clitest.Run(t, func(a *cli.App) { a.ConfigDir = dir }, "context", "add", fmt.Sprint("c", i), "--endpoints", "h:1").Want(t, 0)
		})
	}
	adding.Wait()
	if all, err := connect.ConfigDir(dir).LoadContexts(); err != nil || len(all.ByName) != 20 {
		t.Errorf("%d contexts are left of 20, %v", len(all.ByName), err)
	}
}

func TestDefaultConfigDir(t *testing.T) {
	t.Setenv("XDG_CONFIG_HOME", "/config")
	if dir, err := connect.DefaultConfigDir(); err != nil || dir != filepath.Join("/config", "kvasir") {
		t.Errorf("got %q, %v", dir, err)
	}
}
