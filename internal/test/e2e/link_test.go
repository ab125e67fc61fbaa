package e2e

import (
	"cmp"
	"context"
	"fmt"
	"math/rand/v2"
	"os"
	"os/exec"
	"path/filepath"
	"reflect"
	"strconv"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/kvasirdb/kvasir/client"
	"github.com/kvasirdb/kvasir/internal/test/harness/loopback"
	"github.com/kvasirdb/kvasir/internal/test/harness/programs"
	"github.com/kvasirdb/kvasir/internal/test/harness/slow"
)

func TestALinkWithUsersAndRights(t *testing.T) {
	t.Parallel()
	bin, err := programs.Today()
	if err != nil {
		t.Fatal(err)
	}
	runPage(t, bin, `kvctl dev --link --secure --nodes 1 --detach
there() { kvctl --context dev-linked "$@"; }
until_says() { text=$1; shift; for i in $(seq 300); do if "$@" 2>&1 | grep "$text"; then return; fi; sleep 0.3; done; "$@"; false; }
kvctl put a first
until_says first there get a
kvctl user revoke "$(kvctl user ls | grep -o 'link-[0-9a-f]*')" read -n default
kvctl put a second
until_says "dev refuses the link's user" there health
until_says "run kvctl link add again" kvctl health
there get a | grep first
kvctl link add dev-linked -n default
until_says second there get a
grep -rlI ChangeLinks .cache
if grep -rI 'kvasir_[A-Z2-7]\{26\}' .cache; then false; fi
kvctl link rm dev-linked
if there user ls | grep link-; then false; fi
`)
}

func TestAStandbyWithUsersAndRights(t *testing.T) {
	t.Parallel()
	bin, err := programs.Today()
	if err != nil {
		t.Fatal(err)
	}
	runPage(t, bin, `kvctl dev --link --secure --nodes 1 --detach
kvctl namespace create orders --redis
kvctl incr n -n orders
kvctl standby add dev-linked -n orders
kvctl incr n -n orders
kvctl standby switch -n orders
[ "$(kvctl --context dev-linked incr n -n orders)" = 3 ]
{ kvctl incr n -n orders 2>&1 || true; } | grep 'read-only standby'
`)
}

// After a switch, clients of Redis must not write to another namespace.
func TestAStandbyOfDatabase0(t *testing.T) {
	t.Parallel()
	bin, err := programs.Today()
	if err != nil {
		t.Fatal(err)
	}
	runPage(t, bin, `kvctl dev --link --nodes 1 --detach
kvctl namespace create jobs --redis --database-0
kvctl standby add dev-linked -n jobs --wait=false
kvctl --context dev-linked config show | grep 'database_0.*jobs'
kvctl namespace create carts --redis --database-0
hint=$(kvctl standby add dev-linked -n carts --wait=false 2>&1 | sed -n 's/.*get namespace jobs, which is in use.*, run //p')
kvctl --context dev-linked config show | grep 'database_0.*jobs'
$hint
kvctl --context dev-linked config show | grep 'database_0.*carts'
`)
}

// linkedWrite is the acknowledged write of a key that has the greatest version.
type linkedWrite struct {
	version client.Version
	deleted bool
	// unsure is set if a deletion has failed, and may have taken effect.
	unsure bool
}

type linkedLoad struct {
	sync.Mutex
	keys           map[string]linkedWrite
	writes, failed int
}

// run writes until a time. Half of the writes go to the newest keys, on which both clusters meet, and the others to any earlier one.
func (l *linkedLoad) run(ctx context.Context, c *client.Client, began time.Time, length time.Duration) {
	for ; time.Since(began) < length && ctx.Err() == nil; time.Sleep(20 * time.Millisecond) {
		keys := 1000 + int(time.Since(began)/(5*time.Millisecond))
		key, deletes := strconv.Itoa(keys-rand.IntN([]int{1000, keys}[rand.IntN(2)])), rand.IntN(3) == 0
		var r client.Receipt
		var err error
		if deletes {
			r, err = c.Delete(ctx, []byte(key))
		} else {
			r, err = c.Put(ctx, []byte(key), fmt.Append(nil, rand.Uint64()))
		}
		l.Lock()
		w := l.keys[key]
		if l.writes++; err != nil {
			w.unsure, l.failed = w.unsure || deletes, l.failed+1
		} else if r.Version.Compare(w.version) > 0 {
			w.version, w.deleted = r.Version, deletes
		}
		l.keys[key] = w
		l.Unlock()
	}
}

// check returns the records of a cluster.
func (l *linkedLoad) check(t *testing.T, c *client.Client) map[string]client.Record {
	records := map[string]client.Record{}
	for r, err := range c.Scan(t.Context(), client.Range{}) {
		if err != nil {
			t.Fatal(err)
		}
		records[string(r.Key)] = r
	}
	for key, w := range l.keys {
		if r, found := records[key]; found && r.Version.Compare(w.version) < 0 || !found && !w.deleted && !w.unsure && !w.version.IsZero() {
			t.Fatalf("key %s is %+v after %+v", key, r, w)
		}
	}
	return records
}

// The link is cut for half of the run. In make e2e-link, the log of one cluster then reaches back far enough, and that of the other does not.
func TestLinkedClusters(t *testing.T) {
	slow.Long(t)
	t.Parallel()
	length, badLength := time.ParseDuration(cmp.Or(os.Getenv("KVASIR_LINK_RUN"), "16s"))
	bin, err := programs.Today()
	if err := cmp.Or(badLength, err); err != nil {
		t.Fatal(err)
	}
	home, port, contexts := t.TempDir(), loopback.Base(t, 250)+10, []string{"dev", "dev-linked"}
	kvctl := func(format string, args ...any) string {
		t.Helper()
		cmd := exec.Command(filepath.Join(bin, "kvctl"), strings.Fields(fmt.Sprintf(format, args...))...)
		cmd.Env = []string{"HOME=" + home}
		out, err := cmd.CombinedOutput()
		if err != nil {
			t.Fatalf("%v: %v\n%s", cmd.Args, err, out)
		}
		return string(out)
	}
	kvctl("dev --link --delay 40ms --playground=false --detach --port %d", port)
	defer kvctl("dev stop")
	kvctl("namespace set default --feed 2m")

	load, began := &linkedLoad{keys: map[string]linkedWrite{}}, time.Now()
	var clients [2]*client.Client
	var writers sync.WaitGroup
	for i := range 32 {
		c, err := client.New(t.Context(), []string{fmt.Sprint("127.0.0.1:", port+i%2*200)})
		if err != nil {
			t.Fatal(err)
		}
		defer c.Close()
		clients[i%2] = c
		writers.Go(func() { load.run(t.Context(), c, began, length) })
	}
	for _, step := range []struct {
		percent time.Duration
		command string
	}{{20, "kill node1"}, {25, "cut link"}, {30, "start node1"}, {70, "kill node2"}, {75, "heal"}, {80, "start node2"}} {
		time.Sleep(time.Until(began.Add(length * step.percent / 100)))
		for _, name := range contexts {
			kvctl("--context %s dev %s", name, step.command)
		}
	}
	writers.Wait()
	for !strings.Contains(kvctl("link ls"), "running") && time.Since(began) < length+3*time.Minute {
		time.Sleep(time.Second)
	}
	t.Log(kvctl("link ls"), kvctl("link rm dev-linked"))
	a, b := load.check(t, clients[0]), load.check(t, clients[1])
	if !reflect.DeepEqual(a, b) || len(a) == 0 {
		t.Errorf("the clusters differ: they have %d and %d records", len(a), len(b))
	}
	t.Logf("%d writes, of which %d failed; both have the same %d records, and %d keys stay deleted", load.writes, load.failed, len(a), len(load.keys)-len(a))
}
