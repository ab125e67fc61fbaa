package prepare_test

import (
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/kvasirdb/kvasir/internal/cli"
	"github.com/kvasirdb/kvasir/internal/test/clitest"
	"github.com/kvasirdb/kvasir/internal/transport/authority"
)

// filesOf returns the contents of all files in a directory. Others must not be able to read any key.
func filesOf(t *testing.T, dir string) map[string]string {
	all := map[string]string{}
	if err := filepath.WalkDir(dir, func(path string, d fs.DirEntry, err error) error {
		if err != nil || d.IsDir() {
			return err
		}
		if info, _ := d.Info(); info.Mode()&0o077 != 0 && filepath.Ext(path) != ".pem" {
			t.Errorf("%s has the mode %s", path, info.Mode())
		}
		b, err := os.ReadFile(path)
		all[strings.TrimPrefix(path, dir+"/")] = string(b)
		return err
	}); err != nil {
		t.Fatal(err)
	}
	return all
}

func TestPrepare(t *testing.T) {
	dir, config := filepath.Join(t.TempDir(), "cluster"), t.TempDir()
	run := func(line string) clitest.Ran {
		return clitest.Run(t, func(a *cli.App) { a.ConfigDir = config }, strings.Fields(strings.Replace(line, "prepare", "cluster prepare --dir "+dir, 1))...)
	}
	run("prepare").Want(t, 2, "name its hosts")
	run("prepare kv1,kv2").Want(t, 2, "no host name")
	run("prepare ../kv1").Want(t, 2, "no host name")
	run("prepare kv1 KV2 10.0.0.3 kv1 --name kv.example.com").Want(t, 0, "for host in kv1 kv2 10.0.0.3;", "@kv.example.com:7404/0?ssl_ca_certs=ca.pem")
	if err := os.WriteFile(dir+"/hosts/kv1/kvnode.yaml", []byte("edited"), 0o600); err != nil {
		t.Fatal(err)
	}
	before := filesOf(t, dir)
	run("prepare kv4 --name other").Want(t, 2, "--renew")
	run("prepare kv2 kv4").Want(t, 0, "for host in kv4;", "ring apply --add node4", strings.TrimSpace(before["app.token"]))
	run("context ls").Want(t, 0, "production", "kv4:7400")
	after := filesOf(t, dir)
	for name, content := range before {
		if after[name] != content && name != "cluster.yaml" {
			t.Errorf("another host has changed %s", name)
		}
	}
	if node := after["hosts/kv4/kvnode.yaml"]; !strings.Contains(node, strings.TrimSpace(before["gossip.key"])) || strings.Contains(node, "kv4:7390") || after["hosts/kv4/kvorch.yaml"] != "" {
		t.Errorf("kv4 has\n%s", node)
	}

	run("prepare --renew").Want(t, 0, "for host in kv1 kv2 10.0.0.3 kv4;")
	for name, content := range filesOf(t, dir) {
		if renewed := strings.HasPrefix(filepath.Base(name), "kvasir."); (after[name] != content) != renewed {
			t.Errorf("%s is renewed: %t", name, !renewed)
		}
	}
	if c, err := authority.Read(dir + "/hosts/kv4/tls/kvasir.pem"); err != nil || !slices.Contains(c.DNSNames, "kv.example.com") || !slices.Contains(c.DNSNames, "kv4") {
		t.Errorf("the certificate of kv4: %v", err)
	}
	if err := os.Remove(dir + "/gossip.key"); err != nil {
		t.Fatal(err)
	}
	run("prepare kv5").Want(t, 1, "gossip.key", "restore it")
}

// A second cluster needs --new, wherever the command is typed and whatever the first cluster's context is called.
func TestNoSecondClusterByAccident(t *testing.T) {
	first, config := filepath.Join(t.TempDir(), "cluster"), t.TempDir()
	run := func(line string) clitest.Ran {
		return clitest.Run(t, func(a *cli.App) { a.ConfigDir = config }, strings.Fields(line)...)
	}
	run("cluster prepare kv1 kv2 kv3 --dir "+first).Want(t, 0, "a new cluster")
	elsewhere := t.TempDir()
	t.Chdir(elsewhere)
	for _, args := range []string{"kv4", "--renew", "kv1 kv2 kv3 --renew", "kv1 kv2 kv3", "kv4 --dir clustr"} {
		run("cluster prepare "+args).Want(t, 2, "nothing was written", "--dir "+first, "--new")
	}
	run("cluster prepare kv4 --new --dir "+first).Want(t, 2, "already has a cluster")
	admin := first + "/tls/client/admin/"
	run("context add shop --endpoints kv1:7400 --tls-cert "+admin+"kvasir.pem --tls-key "+admin+"kvasir.key --tls-ca "+admin+"ca.pem").Want(t, 0)
	run("context rm production").Want(t, 0)
	run("cluster prepare kv4").Want(t, 2, "context shop", "--dir "+first)
	if files := filesOf(t, elsewhere); len(files) > 0 {
		t.Errorf("refused commands have written %d files", len(files))
	}
	run("cluster prepare test1 --new").Want(t, 0, "a new cluster")
	run("cluster prepare test2").Want(t, 0, "ring apply --add node2")
}

// If the directory is lost, a further host must not get the keys of another cluster. To start over with the same hosts is possible.
func TestPrepareAfterTheDirectoryIsLost(t *testing.T) {
	dir, config := filepath.Join(t.TempDir(), "cluster"), t.TempDir()
	run := func(args string) clitest.Ran {
		return clitest.Run(t, func(a *cli.App) { a.ConfigDir = config }, strings.Fields("cluster prepare --dir "+dir+" "+args)...)
	}
	run("kv1 kv2 kv3").Want(t, 0)
	if err := os.RemoveAll(dir); err != nil {
		t.Fatal(err)
	}
	for _, args := range []string{"kv4", "kv1 kv2 kv3 kv4", "kv1 kv2 kv3 --renew"} {
		run(args).Want(t, 2, "context production", "your copy", "--new")
	}
	run("kv1 kv2 kv3").Want(t, 0, "a new cluster")
}

// scp takes everything after the first colon for a path, unless the host is in brackets.
func TestPrepareIPv6(t *testing.T) {
	clitest.Run(t, func(*cli.App) {}, "cluster", "prepare", "--dir", t.TempDir(), "kv1", "2001:db8::2").Want(t, 0, ` "[$host]:" && ssh -t $host `)
}

func TestPrepareReplacesAHost(t *testing.T) {
	dir, config := filepath.Join(t.TempDir(), "cluster"), t.TempDir()
	run := func(line string) clitest.Ran {
		return clitest.Run(t, func(a *cli.App) { a.ConfigDir = config }, strings.Fields(strings.Replace(line, "prepare", "cluster prepare --dir "+dir, 1))...)
	}
	run("prepare kv1 kv2 kv3 kv4").Want(t, 0)
	run("prepare --replace kv1").Want(t, 2, "exactly one new host")
	run("prepare kv5 --replace kv9").Want(t, 2, "no host kv9")
	run("prepare kv4 --replace kv1").Want(t, 2, "not a new host")
	for range 2 {
		run("prepare kv5 --replace kv1").Want(t, 0, "for host in kv5;", "kvctl orchestrator replace orch1 kv5:7390", "kvctl node replace node1 node5")
	}
	run("prepare kv6 --replace kv4").Want(t, 0, "kvctl health\n  kvctl node replace node4 node6")
	run("prepare kv7 --replace kv5").Want(t, 0, "kvctl orchestrator replace orch4 kv7:7390")
	run("prepare kv1").Want(t, 2, "was replaced")
	run("prepare --renew").Want(t, 0, "for host in kv2 kv3 kv6 kv7;")
	files := filesOf(t, dir)
	settings := files["hosts/kv7/kvorch.yaml"]
	if !strings.HasPrefix(settings, "name: orch5\njoin_existing: true\n") || !strings.Contains(settings, `{name: orch2, address: "kv2:7390"`) || strings.Contains(settings, "kv5") {
		t.Errorf("kv7 has\n%s", settings)
	}
	if files["hosts/kv6/kvorch.yaml"] != "" || strings.Contains(files["hosts/kv2/kvorch.yaml"], "join") {
		t.Error("kv6 has an orchestrator, or a founder joins")
	}
}
