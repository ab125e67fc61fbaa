package e2e

import (
	"bytes"
	"context"
	"fmt"
	"math/rand/v2"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/kvasirdb/kvasir/client"
	"github.com/kvasirdb/kvasir/internal/tools/devcluster"
)

// vaulted are records of mixed sizes. Each value names its key and how often that was written.
type vaulted struct {
	records int
	// written[i] is how often record i was written, as far as that was acknowledged.
	written []atomic.Int64
}

func (v *vaulted) key(i int) []byte { return fmt.Appendf(nil, "vault/%07d", i) }

func (v *vaulted) value(i int, times int64) []byte {
	size := 1 << (uint(i*7919) % 13) // up to 4 KiB
	return append(fmt.Appendf(nil, "%d %d ", i, times), bytes.Repeat([]byte{byte('a' + i%26)}, size)...)
}

// fill writes each record once.
func (v *vaulted) fill(t *testing.T, c *client.Client) {
	t.Helper()
	const together = 200
	l := large{r: &rig{t: t}}
	l.each(v.records/together, func(lot int) error {
		ops := make([]client.Operation, together)
		for j := range ops {
			i := lot*together + j
			ops[j] = client.Operation{Key: v.key(i), Value: v.value(i, 1)}
			v.written[i].Store(1)
		}
		return insist(func(ctx context.Context) error {
			results, err := c.Batch(ctx, ops)
			for _, r := range results {
				if err == nil {
					err = r.Err
				}
			}
			return err
		})
	})
}

// rewrite writes some of the records again until stop is closed. Each caller has its own.
func (v *vaulted) rewrite(c *client.Client, stop <-chan struct{}) {
	const callers = 8
	var wg sync.WaitGroup
	for w := range callers {
		wg.Go(func() {
			rng := rand.New(rand.NewPCG(uint64(w), 2))
			for {
				select {
				case <-stop:
					return
				default:
				}
				i := rng.IntN(v.records/callers)*callers + w
				next := v.written[i].Load() + 1
				if insist(func(ctx context.Context) error {
					_, err := c.Put(ctx, v.key(i), v.value(i, next))
					return err
				}) == nil {
					v.written[i].Store(next)
				}
				time.Sleep(time.Millisecond)
			}
		})
	}
	wg.Wait()
}

// A backup is made while clients write, a node dies, and slots move. It has every write that was acknowledged before it began,
// and is restored into a cluster of another size.
func TestE2EBackup(t *testing.T) {
	besideOthers(t)
	r := start(t, 4, 1)
	c := r.steadyClient()
	v := &vaulted{records: scale(20_000, 1_000_000)}
	v.written = make([]atomic.Int64, v.records)
	v.fill(t, c)
	target, stop := t.TempDir(), make(chan struct{})
	var writing sync.WaitGroup
	writing.Go(func() { v.rewrite(c, stop) })
	time.Sleep(500 * time.Millisecond)
	before := make([]int64, v.records)
	for i := range before {
		before[i] = v.written[i].Load()
	}
	r.kvctl("node", "drain", "node4", "--yes")
	ended := make(chan time.Duration, 1)
	began := time.Now()
	go func() {
		r.kvctl("backup", "create", target, "--rate", scale("8MiB", "64MiB"))
		ended <- time.Since(began)
	}()
	time.Sleep(300 * time.Millisecond)
	r.kill("node2")
	took := <-ended
	close(stop)
	writing.Wait()
	r.up("node2")
	t.Logf("a backup of %d records took %s", v.records, took)
	if out := string(r.kvctl("backup", "verify", target)); !strings.Contains(out, "is whole") {
		t.Errorf("verify says %q", out)
	}

	other := startWith(t, devcluster.Settings{Nodes: 2, Orchestrators: 1, Zones: 2, Vnodes: 64})
	if vnodes := other.topology().Vnodes; vnodes != 64 {
		t.Errorf("the other cluster has %d vnodes, want 64", vnodes)
	}
	other.kvctl("restore", target, "--as", "vault", "--n", "2")
	found := 0
	for rec, err := range other.steadyClient().Scan(context.Background(), client.Range{}, client.Namespace("vault")) {
		if err != nil {
			t.Fatal(err)
		}
		var i int
		var times int64
		if _, err := fmt.Sscanf(string(rec.Value[:min(len(rec.Value), 40)]), "%d %d ", &i, &times); err != nil || i != found || !bytes.Equal(rec.Value, v.value(i, times)) {
			t.Fatalf("record %d is %s with the value %.40q: %v", found, rec.Key, rec.Value, err)
		}
		if times < before[i] {
			t.Errorf("%s was written %d times before the backup began, and it has number %d", rec.Key, before[i], times)
		}
		found++
	}
	if found != v.records {
		t.Errorf("%d of %d records are there", found, v.records)
	}
}

// The nodes make backups by the schedule, also after the orchestrators' leader has died, and a backup has what a new cluster
// needs.
func TestE2EScheduledBackups(t *testing.T) {
	besideOthers(t)
	r := start(t, 3, 3)
	r.kvctl("put", "greeting", "hello")
	r.kvctl("namespace", "create", "orders", "--conditional")
	r.kvctl("put", "1", "a book", "-n", "orders")
	r.kvctl("user", "add", "alice")
	r.kvctl("user", "grant", "alice", "read", "-n", "orders")
	target, leader := t.TempDir(), r.leader()
	r.kvctl("backup", "create", target)
	damageManifests(t, target)                          // the schedule continues nevertheless
	r.kvctl("backup", "create", target, "-n", "orders") // this does not count as a backup of the cluster
	r.kvctl("backup", "schedule", target, "--keep", "2")
	r.disturb(leader)
	r.eventually(time.Minute, func() string {
		if out := string(r.kvctl("backup", "schedule")); !strings.Contains(out, "the newest one began") {
			return out
		}
		return ""
	})
	r.kill("node3")
	r.kvctl("backup", "restore", target, "-n", "orders", "--as", "orders-restored") // a node that is down does not matter

	other := start(t, 1, 1)
	other.kvctl("restore", target, "--as", "default-restored", "--n", "1") // a restore that is interrupted now leaves this
	other.kvctl("put", "greeting", "good morning")
	if _, code := other.kvctlCode("backup", "restore", target, "--cluster", "--n", "1"); code == 0 {
		t.Error("a backup of everything was restored into a cluster with records")
	}
	other.kvctl("del", "greeting")
	other.kvctl("restore", target, "--cluster", "--n", "1")
	for args, want := range map[string]string{"get greeting": "hello", "get 1 -n orders": "a book", "user show alice": "orders"} {
		if out := string(other.kvctl(strings.Fields(args)...)); !strings.Contains(out, want) {
			t.Errorf("kvctl %s in the new cluster says %q, want %q", args, out, want)
		}
	}
	if out := string(other.kvctl("namespace", "ls")); strings.Contains(out, "default-restored") {
		t.Errorf("the restore has left an empty namespace:\n%s", out)
	}

	// A restore must not take a namespace of the backup for its own.
	other.kvctl("namespace", "create", "default-restored")
	next, third := t.TempDir(), start(t, 1, 1)
	other.kvctl("backup", "create", next)
	third.kvctl("restore", next, "--cluster")
	if out := string(third.kvctl("get", "greeting")); !strings.Contains(out, "hello") {
		t.Errorf("the greeting is %q after a second restore", out)
	}
}

// damageManifests cuts the manifests of all backups short.
func damageManifests(t *testing.T, target string) {
	t.Helper()
	files, err := filepath.Glob(filepath.Join(target, "backups", "*"))
	if err != nil || len(files) == 0 {
		t.Fatal(files, err)
	}
	for _, f := range files {
		if err := os.Truncate(f, 10); err != nil {
			t.Fatal(err)
		}
	}
}
