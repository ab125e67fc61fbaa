package prepare_test

import (
	"crypto/sha256"
	"fmt"
	"io/fs"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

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
	run("prepare kv1,kv2").Want(t, 2, "not a host name")
	run("prepare ../kv1").Want(t, 2, "not a host name")
	run("prepare kv1 KV2 10.0.0.3 kv1 --name kv.example.com").Want(t, 0, "for host in kv1 kv2 10.0.0.3;", "/$host kvasir*.deb $host:", "kvctl health --wait", "@kv.example.com:7404/0?ssl_ca_certs=ca.pem")
	if err := os.WriteFile(dir+"/hosts/kv1/kvnode.yaml", []byte("edited"), 0o600); err != nil {
		t.Fatal(err)
	}
	before := filesOf(t, dir)
	run("prepare kv4 --name other").Want(t, 2, "--renew")
	run("prepare kv2 kv4").Want(t, 0, "for host in kv4;", "ring apply --add node4", "mount that directory on each new host")
	run("prepare").Want(t, 0, "for host in kv1 kv2 10.0.0.3 kv4;", strings.TrimSpace(before["app.token"]))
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

	renewal := run("prepare --renew").Want(t, 0, "Renewed the certificates", "for host in kv1 kv2 10.0.0.3 kv4;", "/$host $host:")
	if c, err := authority.Read(dir + "/tls/client/admin/kvasir.pem"); err != nil || !strings.Contains(renewal.Stdout, c.NotAfter.Format(time.DateOnly)) {
		t.Errorf("the renewal does not say until when (%v):\n%s", err, renewal.Stdout)
	}
	if strings.Contains(renewal.Stdout, strings.TrimSpace(before["app.token"])) {
		t.Errorf("the renewal prints the application's token:\n%s", renewal.Stdout)
	}
	for name, content := range filesOf(t, dir) {
		if renewed := slices.Contains([]string{"kvasir.pem", "kvasir.key"}, filepath.Base(name)); (after[name] != content) != renewed {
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
	run("prepare kv6 --replace kv4").Want(t, 0, "each new node:\n  kvctl node replace node4 node6")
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

func TestPrepareForPrometheus(t *testing.T) {
	dir, config := filepath.Join(t.TempDir(), "cluster"), t.TempDir()
	run := func(args string) clitest.Ran {
		return clitest.Run(t, func(a *cli.App) { a.ConfigDir = config }, strings.Fields("cluster prepare --dir "+dir+" "+args)...)
	}
	run("kv1 kv2 kv3").Want(t, 0, dir+"/prometheus")
	files := filesOf(t, dir)
	hash := sha256.Sum256([]byte(strings.TrimSpace(files["prometheus/kvasir.token"])))
	if settings := files["hosts/kv2/kvorch.yaml"]; !strings.Contains(settings, fmt.Sprintf("\n  prometheus_token_sha256: \"%x\"\n", hash)) {
		t.Errorf("the orchestrator does not get the hash of the token:\n%s", settings)
	}
	if files["prometheus/kvasir-ca.pem"] != files["tls/ca.pem"] {
		t.Error("Prometheus gets another CA")
	}

	// A token that was generated now would be unknown to the cluster.
	if err := os.RemoveAll(dir + "/prometheus"); err != nil {
		t.Fatal(err)
	}
	run("kv4 --replace kv1").Want(t, 0, "kvctl user token add prometheus --out "+dir+"/prometheus/kvasir.token", "replace kv1 with kv4")
	files = filesOf(t, dir)
	if files["prometheus/kvasir.token"] != "" || strings.Contains(files["hosts/kv4/kvorch.yaml"], "prometheus") {
		t.Error("a later run has generated a token")
	}
	if text := files["prometheus/prometheus.yml"]; strings.Contains(text, "kv1") || !strings.Contains(text, "https://kv4:7391/targets") {
		t.Errorf("after kv4 has replaced kv1, the configuration is\n%s", text)
	}
}

// The script installs kvctl, too, and says that it upgrades nothing. It runs here with a PATH of its own, in which nothing has an effect.
func TestInstallScript(t *testing.T) {
	dir, bin := t.TempDir(), t.TempDir()
	clitest.Run(t, func(*cli.App) {}, "cluster", "prepare", "--dir", dir, "kv1").Want(t, 0)
	write := func(path, script string) {
		if err := os.WriteFile(path, []byte("#!/bin/sh\n"+script), 0o700); err != nil {
			t.Fatal(err)
		}
	}
	for _, name := range []string{"kvasir_1_amd64.deb", "kvasir-cli_1_amd64.deb", "kvasir_1_arm64.deb"} {
		write(dir+"/hosts/"+name, "")
	}
	for _, name := range []string{"install", "cmp", "runuser", "systemctl"} {
		write(bin+"/"+name, "")
	}
	write(bin+"/dirname", `echo "${1%/*}"`)
	write(bin+"/dpkg", `if [ "$1" = --print-architecture ]; then echo amd64; else echo dpkg "$@" >&2; fi`)
	install := func() string {
		cmd := exec.Command("/bin/sh", dir+"/hosts/kv1/install.sh")
		cmd.Env = []string{"PATH=" + bin}
		out, err := cmd.CombinedOutput()
		if err != nil {
			t.Fatalf("%v\n%s", err, out)
		}
		return string(out)
	}
	if out := install(); !strings.Contains(out, "dpkg --install ../kvasir-cli_1_amd64.deb ../kvasir_1_amd64.deb\n") {
		t.Errorf("on a new host:\n%s", out)
	}
	write(bin+"/kvnode", "")
	if out := install(); strings.Contains(out, "dpkg") || !strings.Contains(out, "does not upgrade") {
		t.Errorf("on a host with Kvasir:\n%s", out)
	}
}

// The scripts of existing hosts install no key, so to run them again would seem to encrypt, and would not.
func TestEncryptionOfPreparedHostsIsNoInstallation(t *testing.T) {
	dir, config := filepath.Join(t.TempDir(), "cluster"), t.TempDir()
	prepare := func(args ...string) clitest.Ran {
		return clitest.Run(t, func(a *cli.App) { a.ConfigDir = config }, append([]string{"cluster", "prepare", "--dir", dir}, args...)...)
	}
	prepare("kv1", "kv2", "kv3").Want(t, 0, "install.sh")
	if out := prepare("--encrypt").Want(t, 0, "An existing cluster").Stdout; strings.Contains(out, "install.sh") {
		t.Errorf("the instructions are:\n%s", out)
	}
}

func TestPrepareWithEncryption(t *testing.T) {
	dir, config := filepath.Join(t.TempDir(), "cluster"), t.TempDir()
	prepare := func(args ...string) clitest.Ran {
		return clitest.Run(t, func(a *cli.App) { a.ConfigDir = config }, append([]string{"cluster", "prepare", "--dir", dir}, args...)...)
	}
	prepare("kv1", "kv2", "kv3", "--encrypt").Want(t, 0, "nobody can read the data")
	prepare("kv4").Want(t, 0)
	files := filesOf(t, dir)
	for _, host := range []string{"hosts/kv1/", "hosts/kv4/"} {
		if key := files[host+"encryption.key"]; key == "" || key != files["encryption.key"] {
			t.Errorf("%s has another key", host)
		}
		if !strings.Contains(files[host+"kvnode.yaml"], "key_file: /etc/kvasir/encryption.key") || !strings.Contains(files[host+"install.sh"], "kvasir encryption.key /etc/kvasir\n") {
			t.Errorf("%s does not use its key", host)
		}
	}
	if settings := files["hosts/kv1/kvorch.yaml"]; !strings.Contains(settings, "key_file:") || !strings.Contains(settings, "require_encryption: on") {
		t.Errorf("kvorch.yaml:\n%s", settings)
	}
	if err := os.Remove(filepath.Join(dir, "encryption.key")); err != nil {
		t.Fatal(err)
	}
	prepare("kv5", "--encrypt").Want(t, 1, "restore it from your copy")
}
