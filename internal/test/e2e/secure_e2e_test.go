package e2e

import (
	"os"
	"os/exec"
	"path/filepath"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/kvasirdb/kvasir/internal/test/harness/await"
	"github.com/kvasirdb/kvasir/internal/tools/devcluster"
)

// kvctl dev --secure makes a cluster in which the user admin may do everything, and others what they were granted. It
// stays so when it is started again, and nodes that are added or launched belong to it.
func TestE2ESecureCluster(t *testing.T) {
	besideOthers(t)
	bin, err := binaries()
	if err != nil {
		t.Fatal(err)
	}
	home, dir := t.TempDir(), filepath.Join(t.TempDir(), "cluster")
	kvctl := func(args ...string) (out string, code int) {
		t.Helper()
		cmd := exec.Command(filepath.Join(bin, "kvctl"), args...)
		cmd.Env = []string{"HOME=" + home}
		b, err := cmd.CombinedOutput()
		if cmd.ProcessState == nil {
			t.Fatal(err)
		}
		return strings.TrimSpace(string(b)), cmd.ProcessState.ExitCode()
	}
	want := func(code int, text string, args ...string) string {
		t.Helper()
		out, got := kvctl(args...)
		if got != code || !strings.Contains(out, text) {
			t.Fatalf("kvctl %s: exit code %d, want %d and %q\n%s", strings.Join(args, " "), got, code, text, out)
		}
		return out
	}
	t.Cleanup(func() {
		if cluster, err := devcluster.Open(dir, devcluster.Options{}); err == nil {
			_ = cluster.Kill(t.Context()) // what a failed test has left running
		}
	})
	base := freePorts(t, 100) + 10
	want(0, "secure", "dev", "--secure", "--autonomy", "--detach", "--data", dir, "--nodes", "3", "--port", strconv.Itoa(base))
	want(0, "admin", "user", "whoami")
	want(0, "", "put", "greeting", "hello")

	want(0, "", "user", "add", "alice")
	want(0, "alice may read default", "user", "grant", "alice", "read")
	file := filepath.Join(home, "token")
	want(0, "", "user", "token", "add", "alice", "--out", file)
	want(0, "hello", "--token", "@"+file, "get", "greeting")
	want(6, "may not write", "--token", "@"+file, "put", "greeting", "bye")
	want(6, "may not operate", "--token", "@"+file, "user", "ls")

	// A job that has connected once, and a node, have certificates that expire soon.
	tls := filepath.Join(dir, "tls")
	want(0, "", "tls", "issue", "client", "alice", "--dir", tls, "--valid", "5d")
	want(0, "hello", "--tls-cert", tls+"/client/alice/kvasir.pem", "--tls-key", tls+"/client/alice/kvasir.key", "--tls-ca", tls+"/ca.pem", "get", "greeting")
	want(0, "a certificate of user alice expires at", "health")
	want(0, "", "tls", "issue", "node", "node1", "--dir", tls, "--valid", "5d")
	await.Until(t, "health names the certificate of node1", func() bool {
		out, _ := kvctl("health")
		return strings.Contains(out, "the certificate of node1 expires at")
	})

	want(0, "", "config", "set", "auto_scaling_group.min_capacity=4")
	for end := time.Now().Add(time.Minute); ; time.Sleep(250 * time.Millisecond) {
		out, _ := kvctl("dev", "status")
		ready, _ := kvctl("health")
		if strings.Contains(out, "node4") && strings.HasPrefix(ready, "ok") {
			break
		}
		if time.Now().After(end) {
			t.Fatalf("no node was launched:\n%s\n%s", out, ready)
		}
	}
	want(0, "hello", "--endpoints", "127.0.0.1:"+strconv.Itoa(base+30), "--context", "dev", "get", "greeting")

	want(0, "stopped", "dev", "stop")
	logs, err := filepath.Glob(filepath.Join(dir, "*", "audit.log"))
	if err != nil {
		t.Fatal(err)
	}
	var audit strings.Builder
	for _, path := range logs {
		b, err := os.ReadFile(path)
		if err != nil {
			t.Fatal(err)
		}
		audit.Write(b)
	}
	for _, event := range []string{`"event":"refusal","user":"alice","by":"token"`, `"event":"change","user":"admin","by":"certificate"`} {
		if !strings.Contains(audit.String(), event) {
			t.Errorf("the audit logs lack %s:\n%s", event, audit.String())
		}
	}
	want(0, "secure", "dev", "--data", dir, "--detach")
	want(0, "hello", "--token", "@"+file, "get", "greeting")
	want(0, "alice removed", "user", "rm", "alice", "--yes")
	want(6, "", "--token", "@"+file, "get", "greeting")
	want(0, "stopped", "dev", "stop")
}
