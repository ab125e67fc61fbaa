package released

import (
	"io"
	"net/http"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/kvasirdb/kvasir/internal/test/harness/slow"
)

// Clients that know nothing of read-only namespaces read them, and learn that a write was refused: exit code 4 would leave that open.
func TestReadOnlyForReleasedClients(t *testing.T) {
	slow.Test(t)
	s := startSite(t, 1)
	s.kvctl("namespace", "create", "counters", "--conditional")
	s.kvctl("put", "k", "7", "-n", "counters")
	s.kvctl("namespace", "set", "counters", "--read-only")
	for _, release := range releases(t, "config.json") {
		bin := buildRelease(t, filepath.Base(release))
		_, err := s.run(bin, "", "put", "k", "8", "-n", "counters")
		retries := filepath.Base(release) == beforeTTLs // until its deadline, because it knows no rights
		if err == nil || !strings.Contains(err.Error(), "is read-only") || strings.Contains(err.Error(), "exit status 4") != retries {
			t.Errorf("put by %s: %v", release, err)
		}
		if got, err := s.run(bin, "", "get", "k", "-n", "counters"); strings.TrimSpace(got) != "7" {
			t.Errorf("get by %s: %q, %v", release, got, err)
		}
	}
	resp, err := (&http.Client{Timeout: time.Minute}).Post("http://"+s.address(5)+"/v1/incr/counters/k", "", nil)
	if err != nil {
		t.Fatal(err)
	}
	defer resp.Body.Close()
	if body, _ := io.ReadAll(resp.Body); resp.StatusCode != http.StatusForbidden || !strings.Contains(string(body), "READ_ONLY") {
		t.Errorf("HTTP: %s %s", resp.Status, body)
	}
}
