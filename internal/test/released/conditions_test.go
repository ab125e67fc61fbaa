package released

import (
	"errors"
	"fmt"
	"path/filepath"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/kvasirdb/kvasir/client"
	"github.com/kvasirdb/kvasir/internal/test/harness/loopback"
)

// Applications and kvctl may be upgraded before the cluster. What the release would ignore is not sent to it.
func TestConditionsOnTheRelease(t *testing.T) {
	released, today := buildRelease(t, beforeTTLs), buildToday(t)
	c := newCluster(t, released, filepath.Join(t.TempDir(), "data"))
	port := loopback.Base(t, 10*4) + 10
	c.start("--nodes", "1", "--port", strconv.Itoa(port))
	c.kvctl("put", "k", "first")

	for _, tc := range []struct{ command, says string }{
		{"put k second --if-absent", "not conditional"},
		{"put k second --if-version 1.0@1", "not conditional"},
		{"del k --if-version 1.0@1", "not conditional"},
		{"namespace create locks --conditional", "older version"},
		{"namespace create audited --audit all", "older version"},
		{"namespace set default --audit writes", "older version"},
		{"namespace set default --read-only", "older version"},
		{"namespace create watched --feed 1h", "older version"},
	} {
		if out, err := c.run(today, "", strings.Fields(tc.command)...); err == nil || !strings.Contains(err.Error(), tc.says) {
			t.Errorf("kvctl %s: %q, %v", tc.command, out, err)
		}
	}
	lib, err := client.New(t.Context(), []string{fmt.Sprintf("127.0.0.1:%d", port)})
	if err != nil {
		t.Fatal(err)
	}
	defer lib.Close()
	key, value := []byte("k"), []byte("second")
	_, err = lib.Put(t.Context(), key, value, client.RequestID("once", time.Now()))
	_, batched := lib.Batch(t.Context(), []client.Operation{{Key: key, Value: value, If: client.IfAbsent()}})
	_, locked := lib.TryLock(t.Context(), key, time.Minute)
	for _, err := range []error{err, batched, locked} {
		var e *client.Error
		if !errors.As(err, &e) || e.Reason != "NOT_CONDITIONAL" {
			t.Errorf("the client library: %v", err)
		}
	}
	if got := strings.TrimSpace(c.kvctl("get", "k")); got != "first" {
		t.Errorf("k is %q", got)
	}
	if got := c.kvctl("namespace", "ls", "-o", "json"); strings.Contains(got, "locks") || strings.Contains(got, "audited") || strings.Contains(got, "watched") {
		t.Errorf("a namespace was created without what was asked for: %s", got)
	}
}
