package e2e

import (
	"cmp"
	"context"
	"fmt"
	"iter"
	"maps"
	"math/rand/v2"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/kvasirdb/kvasir/internal/test/harness/await"
	"github.com/kvasirdb/kvasir/internal/test/harness/slow"
	"github.com/kvasirdb/kvasir/internal/tools/devcluster"
)

// smallNodeBytes is the least memory that the documentation asks for.
const smallNodeBytes = 512 << 20

// No mix of requests gets a node of the least size killed, and a small client is served during each of them. At full size, mixes are
// drawn for 30 minutes, or for KVASIR_FLOOD_TIME. KVASIR_FLOODS=a,b draws only among those floods.
func TestE2EMemoryFloods(t *testing.T) {
	slow.Test(t)
	r := start(t, 3, 1)
	groups := r.confineNodes()
	r.kvctl("namespace", "create", floodedNamespace, "--redis")
	r.kvctl("namespace", "create", "small", "--redis")
	var nodes []devcluster.Status
	for _, p := range r.status() {
		if p.Role == devcluster.RoleData {
			nodes = append(nodes, p)
		}
	}
	if slow.FullSize() { // the short mixes only write
		r.storeFloodValues(nodes[0])
	}
	for mix := range r.mixes() {
		target := nodes[r.rng.IntN(len(nodes))]
		outcomes, small := r.flood(target, mix, groups)
		t.Logf("%s: %v: %s; small client: %s; most anonymous memory: %d MiB", target.Name, mix, outcomes, small, groups.takePeak()>>20)
		if killed := groups.killed(); len(killed) > 0 {
			t.Fatalf("killed for memory: %v", killed)
		}
	}
}

// shortMixes each kill a node that has no budget.
var shortMixes = [][]flood{
	{{"multi", 100, 7 << 20}},
	{{"set", 2000, 200 << 10}, {"grpc-put", 300, 1 << 20}},
}

// mixes yields the floods that run together.
func (r *rig) mixes() iter.Seq[[]flood] {
	if !slow.FullSize() {
		return slices.Values(shortMixes)
	}
	length, err := time.ParseDuration(cmp.Or(os.Getenv("KVASIR_FLOOD_TIME"), "30m"))
	if err != nil {
		r.t.Fatal(err)
	}
	return func(yield func([]flood) bool) {
		for end := time.Now().Add(length); time.Now().Before(end); {
			if !yield(drawMix(r.rng, 5000)) {
				return
			}
		}
	}
}

// mostCopiedBytes bounds the values of a flood of Go clients. Each client copies its value, and the machine has to hold all the copies.
const mostCopiedBytes = 1 << 30

// drawMix returns one to three floods, which have at most so many clients together.
func drawMix(rng *rand.Rand, clients int) (mix []flood) {
	names := slices.Sorted(maps.Keys(floodKinds))
	if only := os.Getenv("KVASIR_FLOODS"); only != "" {
		names = strings.Split(only, ",")
	}
	count := 1 + rng.IntN(3)
	for range count {
		name := names[rng.IntN(len(names))]
		kind := floodKinds[name]
		f := flood{name, min(clients/count, kind.mostClients), kind.sizes[rng.IntN(len(kind.sizes))]}
		if name == "go-put" {
			f.clients = min(f.clients, mostCopiedBytes/f.size)
		}
		f.clients = max(f.clients>>(rng.IntN(3)*rng.IntN(3)), 1)
		mix = append(mix, f)
	}
	return mix
}

// floodTime is how long the clients of a mix go on at least.
const floodTime = 6 * time.Second

// flood runs a mix against a node, until a small client has been served ten times in the second half of it.
func (r *rig) flood(target devcluster.Status, mix []flood, groups *memoryGroups) (outcomes, small *tally) {
	outcomes, small = new(tally), new(tally)
	ctx, cancel := context.WithCancel(r.t.Context())
	var clients sync.WaitGroup
	defer clients.Wait()
	defer cancel()
	var served atomic.Int64
	clients.Go(func() { runSmallClient(ctx, target, small, &served) })
	for _, f := range mix {
		request := floodKinds[f.kind].prepare(f.size)
		for i := range f.clients {
			clients.Go(func() {
				c := &floodClient{ctx: ctx, target: target, number: i}
				defer c.close()
				for ctx.Err() == nil {
					outcome := request(c)
					if ctx.Err() == nil {
						outcomes.add(f.kind + " " + outcome)
					}
					if outcome != "served" {
						c.close()
						sleep(ctx, time.Second+rand.N(time.Second))
					}
				}
			})
		}
	}
	began, servedAtHalf := time.Now(), int64(0)
	await.Until(r.t, "the small client is served", func() bool {
		time.Sleep(50 * time.Millisecond)
		groups.sample()
		if time.Since(began) < floodTime/2 {
			servedAtHalf = served.Load()
		}
		return (time.Since(began) >= floodTime && served.Load() >= servedAtHalf+10) || len(groups.killed()) > 0
	})
	return outcomes, small
}

func sleep(ctx context.Context, d time.Duration) {
	select {
	case <-ctx.Done():
	case <-time.After(d):
	}
}

// tally counts outcomes.
type tally struct {
	mu     sync.Mutex
	counts map[string]int
}

func (t *tally) add(outcome string) {
	t.mu.Lock()
	defer t.mu.Unlock()
	if t.counts == nil {
		t.counts = map[string]int{}
	}
	t.counts[outcome]++
}

func (t *tally) String() string {
	t.mu.Lock()
	defer t.mu.Unlock()
	return strings.TrimPrefix(fmt.Sprint(t.counts), "map")
}

// memoryGroups are the control groups of the nodes, of version 1 or 2.
type memoryGroups struct {
	dirs []string
	// events is the file that counts kills, and anonymous the line of memory.stat with the memory that cannot be reclaimed.
	events, anonymous string
	peak              int
}

// confineNodes starts each node again in a control group with smallNodeBytes.
func (r *rig) confineNodes() *memoryGroups {
	own, _ := os.ReadFile("/proc/self/cgroup") // without it, no group can be made either
	groups, parent, limit := &memoryGroups{events: "memory.events", anonymous: "anon"}, "/sys/fs/cgroup", "memory.max"
	if path := regexp.MustCompile(`:memory:(.*)`).FindSubmatch(own); path != nil {
		groups, limit = &memoryGroups{events: "memory.oom_control", anonymous: "rss"}, "memory.limit_in_bytes"
		parent = filepath.Join(parent, "memory", string(path[1]))
	}
	bin, _ := binaries() // the cluster has started with them
	for _, name := range r.named(devcluster.RoleData) {
		dir := filepath.Join(parent, fmt.Sprintf("kvasir-test-%d-%s", os.Getpid(), name))
		if err := os.Mkdir(dir, 0o755); err != nil {
			r.t.Skipf("it takes a control group, and so root: %v", err)
		}
		r.t.Cleanup(func() {
			_ = r.cluster.Kill(context.Background(), name) // it may be dead already
			await.Until(r.t, "the control group is removed", func() bool { return os.Remove(dir) == nil })
		})
		if err := os.WriteFile(filepath.Join(dir, limit), []byte(strconv.Itoa(smallNodeBytes)), 0o644); err != nil {
			r.t.Skipf("it takes the memory controller: %v", err)
		}
		r.kill(name)
		start := exec.Command("sh", "-c", `echo $$ >"$0" && exec "$@"`, filepath.Join(dir, "cgroup.procs"),
			filepath.Join(bin, "kvctl"), "dev", "start", name, "--data", r.cluster.Dir())
		if out, err := start.CombinedOutput(); err != nil {
			r.t.Fatalf("%v: %s", err, out)
		}
		groups.dirs = append(groups.dirs, dir)
	}
	r.up()
	return groups
}

// figure returns the number behind a name in a file of a group.
func figure(dir, file, name string) int {
	text, _ := os.ReadFile(filepath.Join(dir, file))
	fields := strings.Fields(string(text))
	n, _ := strconv.Atoi(fields[slices.Index(fields, name)+1])
	return n
}

func (g *memoryGroups) killed() (names []string) {
	for _, dir := range g.dirs {
		if figure(dir, g.events, "oom_kill") > 0 {
			names = append(names, filepath.Base(dir))
		}
	}
	return names
}

func (g *memoryGroups) sample() {
	for _, dir := range g.dirs {
		g.peak = max(g.peak, figure(dir, "memory.stat", g.anonymous))
	}
}

// takePeak returns the greatest sample since its last call.
func (g *memoryGroups) takePeak() int {
	peak := g.peak
	g.peak = 0
	return peak
}
