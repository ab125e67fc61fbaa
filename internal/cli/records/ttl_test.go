package records_test

import (
	"strings"
	"testing"
	"time"

	"github.com/kvasirdb/kvasir/internal/present/display"
	"github.com/kvasirdb/kvasir/internal/test/clitest"
	"github.com/kvasirdb/kvasir/internal/test/sim"
)

func TestTTL(t *testing.T) {
	clitest.Simulate(t, sim.Config{Nodes: 3}, testTTL)
}

func testTTL(t *testing.T, f *clitest.Cluster) {
	f.Run("put", "k", "v").Want(t, 0)
	if r := f.Run("ttl", "k").Want(t, 0); r.Stdout != "never\n" {
		t.Errorf("a value that never expires has %q left", r.Stdout)
	}
	f.Run("ttl", "k", "2h", "-w", "all").Want(t, 0, "3 of 3 replicas acknowledged")
	left := strings.TrimSpace(f.Run("ttl", "k").Want(t, 0).Stdout)
	if d, err := display.ParseTTL(left); err != nil || d < time.Hour || d > 2*time.Hour {
		t.Errorf("2h after a moment are %q, read as %s, %v", left, d, err)
	}
	doc := clitest.Decode(t, f.Run("ttl", "k", "-o", "json").Want(t, 0).Stdout)
	if ms, _ := doc["ttl_ms"].(float64); ms < 3_600_000 || ms > 7_200_000 || doc["expires_at"] == nil || doc["key"] != "k" {
		t.Errorf("document %v", doc)
	}
	f.Run("ttl", "k", "never").Want(t, 0)
	if doc := clitest.Decode(t, f.Run("ttl", "k", "-o", "json").Want(t, 0).Stdout); doc["ttl_ms"] != nil || doc["expires_at"] != nil {
		t.Errorf("document %v", doc)
	}
	if r := f.Run("get", "k").Want(t, 0); r.Stdout != "v" {
		t.Errorf("the value has become %q", r.Stdout)
	}
	f.Run("ttl", "nothing").Want(t, 3, `there is no key "nothing"`)
	f.Run("ttl", "nothing", "30m").Want(t, 3, `there is no key "nothing"`)
	for _, c := range []struct{ args, want string }{
		{"ttl", "KEY is missing"},
		{"ttl k soon", "or never"},
		{"ttl k 0s", "want 1ms or more"},
		{"ttl k 30", "30s"},
		{"ttl k -w all", "--w"},
		{"ttl k 1h 2h", "2h"},
	} {
		f.Run(strings.Fields(c.args)...).Want(t, 2, c.want)
	}
}
