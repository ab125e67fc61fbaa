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

// beforeTTLs is the last release whose nodes know neither values that never expire in a namespace with a default TTL, nor
// changes of a TTL.
const beforeTTLs = "2026-12-21-242c3a7"

// While a cluster is upgraded no node gives the namespace's default to a value that is never to
// expire: those of the release refuse it, and the client library goes to one that knows of it.
func TestNeverExpiresDuringAnUpgrade(t *testing.T) {
	released := buildRelease(t, beforeTTLs)
	bin := t.TempDir()
	replace(t, released, bin)
	c := newCluster(t, bin, filepath.Join(t.TempDir(), "data"))
	port := loopback.Base(t, 10*4) + 10 // the orchestrator's are below
	c.start("--nodes", "3", "--port", strconv.Itoa(port))
	c.kvctl("namespace", "create", "brief", "--ttl", "1h")

	today := buildToday(t)
	if out, err := c.run(today, "", "put", "refused", "v", "-n", "brief", "--ttl", "never"); err == nil || !strings.Contains(err.Error(), "older version") {
		t.Errorf("nodes of the release are asked to store a value for ever: %q, %v", out, err)
	}
	if out := c.export("brief"); out != "" {
		t.Errorf("a refused value is stored: %s", out)
	}

	replace(t, today, bin)
	c.kvctl("dev", "kill", "node1", "--data", c.dir)
	c.kvctl("dev", "start", "node1", "--data", c.dir)
	lib, err := client.New(t.Context(), []string{fmt.Sprintf("127.0.0.1:%d", port)}, client.WithNamespace("brief"))
	if err != nil {
		t.Fatal(err)
	}
	defer lib.Close()
	for i := range 20 {
		key := fmt.Append(nil, "put/", i)
		if _, err := lib.Put(t.Context(), key, []byte("v"), client.TTL(client.Never)); err != nil {
			t.Errorf("put %s: %v", key, err)
		}
		results, err := lib.Batch(t.Context(), []client.Operation{{Key: fmt.Append(nil, "batch/", i), Value: []byte("v"), TTL: client.Never}})
		if err != nil {
			t.Fatal(err)
		}
		if results[0].Err != nil {
			t.Errorf("batch: %v", results[0].Err)
		}
	}
	records := 0
	for rec, err := range lib.Scan(t.Context(), client.Range{}, client.R("all")) {
		if err != nil {
			t.Fatal(err)
		}
		if records++; !rec.ExpiresAt.IsZero() {
			t.Errorf("%s expires at %s, and was to be stored for ever", rec.Key, rec.ExpiresAt)
		}
	}
	if records != 40 {
		t.Errorf("%d records, want 40", records)
	}
}

// When a value expires is changed once all nodes know of such changes. If the cluster then returns to the
// release, that has the values still, and after the next upgrade they expire as they were to.
func TestChangedTTLsOnTheRelease(t *testing.T) {
	released, today := buildRelease(t, beforeTTLs), buildToday(t)
	bin := t.TempDir()
	replace(t, released, bin)
	c := newCluster(t, bin, filepath.Join(t.TempDir(), "data"))
	port := loopback.Base(t, 10*4) + 10
	c.start("--nodes", "3", "--port", strconv.Itoa(port))
	for _, key := range []string{"hour", "never", "brief"} {
		c.kvctl("put", key, "value of "+key, "--ttl", "30m")
	}
	c.kvctl("put", "untouched", "v")
	ofToday := func() *client.Client {
		lib, err := client.New(t.Context(), []string{fmt.Sprintf("127.0.0.1:%d", port)}, client.WithPatience(time.Minute), client.WithTimeout(time.Minute))
		if err != nil {
			t.Fatal(err)
		}
		return lib
	}

	replace(t, today, bin)
	if out, err := c.run(today, "", "ttl", "hour", "1h"); err == nil || !strings.Contains(err.Error(), "older version") {
		t.Errorf("a TTL is changed on nodes of the release: %q, %v", out, err)
	}
	c.kvctl("dev", "kill", "node1", "--data", c.dir)
	c.kvctl("dev", "start", "node1", "--data", c.dir)
	if out, err := c.run(today, "", "ttl", "hour", "1h"); err == nil || !strings.Contains(err.Error(), "older version") {
		t.Errorf("a TTL is changed while nodes of the release are there: %q, %v", out, err)
	}
	c.kvctl("cluster", "roll", "--nodes")
	lib := ofToday() // it tries again until the nodes have heard that all are upgraded
	for key, ttl := range map[string]time.Duration{"hour": time.Hour, "never": client.Never, "brief": time.Millisecond} {
		if _, err := lib.SetTTL(t.Context(), []byte(key), ttl, client.W("all")); err != nil {
			t.Errorf("change the TTL of %s: %v", key, err)
		}
	}
	want, err := lib.Get(t.Context(), []byte("hour"))
	if err != nil || time.Until(want.ExpiresAt) < 50*time.Minute {
		t.Errorf("%+v, %v", want, err)
	}
	lib.Close()

	c.kvctl("dev", "stop", "--data", c.dir)
	replace(t, released, bin)
	c.start()
	for _, key := range []string{"hour", "never"} {
		if got := c.kvctl("get", key, "-r", "all"); got != "value of "+key {
			t.Errorf("%s is %q on the release", key, got)
		}
	}
	c.kvctl("dev", "stop", "--data", c.dir)
	replace(t, today, bin)
	c.start()
	lib = ofToday()
	defer lib.Close()
	if v, err := lib.Get(t.Context(), []byte("hour"), client.R("all")); err != nil || !v.ExpiresAt.Equal(want.ExpiresAt) {
		t.Errorf("after the next upgrade: %+v, %v; want one that expires at %s", v, err, want.ExpiresAt)
	}
	if v, err := lib.Get(t.Context(), []byte("never"), client.R("all")); err != nil || !v.ExpiresAt.IsZero() {
		t.Errorf("after the next upgrade: %+v, %v", v, err)
	}
	if _, err := lib.Get(t.Context(), []byte("brief"), client.R("all")); !errors.Is(err, client.ErrNotFound) {
		t.Errorf("after the next upgrade a value is back that had expired: %v", err)
	}
}
