package access_test

import (
	"encoding/json"
	"os"
	"path/filepath"
	"testing"

	"github.com/kvasirdb/kvasir/internal/cli"
	"github.com/kvasirdb/kvasir/internal/cli/access"
	"github.com/kvasirdb/kvasir/internal/test/clitest"
	"github.com/kvasirdb/kvasir/internal/test/sim"
	"github.com/kvasirdb/kvasir/internal/transport/secure"
)

func TestTLSCommands(t *testing.T) {
	t.Chdir(t.TempDir())
	run := func(args ...string) clitest.Ran {
		t.Helper()
		return clitest.Run(t, func(*cli.App) {}, append([]string{"tls"}, args...)...)
	}
	run("issue", "node", "kv1", "--host", "kv1").Want(t, 1, "there is no certificate authority (CA) in tls: create one with kvctl tls init")
	run("init", "--cluster", "shop").Want(t, 0, "created a certificate authority (CA) for cluster shop", "tls/ca.key secret", "kvctl tls issue node NAME --host HOST\n")
	run("init").Want(t, 1, "there is already a certificate authority (CA) in tls", "never replaced")
	run("issue", "node", "kv1").Want(t, 2, "--host is missing")
	run("issue", "node", "kv1", "--host", "kv1,10.0.0.11").Want(t, 0, "issued the certificate of node kv1 for kv1, localhost, 10.0.0.11, 127.0.0.1, ::1", "tls.cert")
	run("issue", "node", "kv1").Want(t, 0, "renewed the certificate of node kv1 for kv1,", "without a restart")
	run("issue", "client", "alice").Want(t, 0, "tls/client/alice", "kvctl user add alice")
	var d access.CertificateDoc
	if err := json.Unmarshal([]byte(run("issue", "client", "alice", "--valid", "1h", "-o", "json").Want(t, 0).Stdout), &d); err != nil || !d.Renewed || d.URI != "spiffe://shop/client/alice" {
		t.Errorf("as JSON: %+v, %v", d, err)
	}
	if err := (secure.TLSFiles{Cert: d.Cert, Key: d.Key, CA: d.CA}).Verify(); err != nil {
		t.Error(err)
	}
	for _, bad := range [][]string{{"issue", "kv1"}, {"issue", "server", "kv1"}, {"issue", "client", "a", "--host", "h"}, {"issue", "client", "a", "--valid", "0s"}} {
		run(bad...).Want(t, 2)
	}
	run("issue", "node", "kv2", "--host", "kv2:7400").Want(t, 1, "without a port")
}

func TestRevocation(t *testing.T) {
	clitest.Simulate(t, sim.Config{Nodes: 1}, testRevocation)
}

func testRevocation(t *testing.T, f *clitest.Cluster) {
	t.Chdir(t.TempDir())
	f.Run("tls", "init").Want(t, 0)
	f.Run("tls", "issue", "client", "alice").Want(t, 0)
	file := filepath.Join("tls", "client", "alice", "kvasir.pem")
	f.Run("tls", "revoked").Want(t, 0, "no certificate was revoked")
	f.Run("tls", "revoke", "gone.pem").Want(t, 1, "no such file")
	f.Run("tls", "revoke", filepath.Join("tls", "ca.key")).Want(t, 1, "contains no certificate")
	f.Run("tls", "revoke", file).Want(t, 0, "revoked")
	listed := f.Run("tls", "revoked", "-o", "json").Want(t, 0, "spiffe://kvasir/client/alice")
	var docs []struct{ Fingerprint string }
	if err := json.Unmarshal([]byte(listed.Stdout), &docs); err != nil || len(docs) != 1 {
		t.Fatalf("%v in %s", err, listed.Stdout)
	}
	f.Run("tls", "revoke", file, "--undo").Want(t, 0, "accepted again")
	f.Run("tls", "revoke", file).Want(t, 0)
	if err := os.Remove(file); err != nil {
		t.Fatal(err)
	}
	f.Run("tls", "revoke", docs[0].Fingerprint[:8], "--undo").Want(t, 0, "accepted again")
	f.Run("tls", "revoke", docs[0].Fingerprint[:8], "--undo").Want(t, 3)
}
