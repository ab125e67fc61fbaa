package sim

import (
	"fmt"
	"math/rand/v2"
	"regexp"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/kvasirdb/kvasir/client"
	"github.com/kvasirdb/kvasir/internal/core/topology"
)

// A tenant is a namespace of a drawn kind, with the clients of an application. The operators of a run convert it, hand it to another
// site, restore it, and limit it, while the clients continue. So its judge, the ledger, relies on nothing that these operations change.
type tenant struct {
	r       *run
	name    string
	purpose purpose
	// protocols are those that its clients speak.
	protocols []protocolName
	// hasLists is set if it keeps lists while its kind has collections.
	hasLists bool
	ledger   *ledger
	// primary is the site that its clients use. Those of a linked tenant each have a site of their own.
	primary atomic.Pointer[site]
	// handovers rises when a handover to another site begins, and when it ends. While it is odd, reads may meet a standby.
	handovers atomic.Int64
	// paired is set once an operator has begun to give it a standby.
	paired atomic.Bool
	// frozen is the time for which a site is known to be read-only, or nil.
	frozen atomic.Pointer[freeze]
	// While halted is set, no request begins. requests counts those under way.
	halted   atomic.Bool
	requests atomic.Int64
	closed   atomic.Bool
	clients  sync.WaitGroup
	// lastSuccess has the time of each client's last step that has succeeded, by its name.
	lastSuccess sync.Map
	// mirror, if there is one, is a watch that has run all the time.
	mirror *client.Mirror
	rivals rivals
}

// purpose says what a tenant is for. It is the beginning of its name.
type purpose string

const (
	shop purpose = "shop"
	// cache evicts records, so it has no accounts and no lists.
	cache purpose = "cache"
	// scratch is flushed from time to time, so it has no accounts and no lists either.
	scratch purpose = "scratch"
	// mail is plain, and linked between all sites.
	mail purpose = "mail"
)

var tenantName = regexp.MustCompile(`^(shop|cache|scratch|mail)\d+$`)

func isTenant(namespace string) bool { return tenantName.MatchString(namespace) }

// partitionRules are those of tenants. A tenant's keys have the form {GROUP}/NAME, so tag and the prefix give the same partitions.
var partitionRules = []string{"key", "none", "none", "none", "tag", "tag", "prefix:/:1"}

// shardedRules take the place of most other rules in a run with shards.
var shardedRules = []string{"shards:2", "shards:3", "shards:8"}

// mostlySharded returns the rule that was drawn for a conditional namespace. In a run with shards, it mostly returns a sharded one instead.
func (r *run) mostlySharded(rng *rand.Rand, rule string) string {
	if r.cfg.Has(Shards) && rng.IntN(3) > 0 {
		return oneOf(rng, shardedRules...)
	}
	return rule
}

// cacheBytes is less than the clients of a tenant write.
const cacheBytes = 120_000

// tenants are those of a run, oldest first.
type tenants struct {
	mu  sync.Mutex
	all []*tenant
}

func (ts *tenants) list() []*tenant {
	ts.mu.Lock()
	defer ts.mu.Unlock()
	return slices.Clone(ts.all)
}

// pick draws a tenant whose clients work, and which has one of some purposes. A run always has such a shop.
func (ts *tenants) pick(rng *rand.Rand, purposes ...purpose) *tenant {
	open := slices.DeleteFunc(ts.list(), func(t *tenant) bool { return t.closed.Load() || !slices.Contains(purposes, t.purpose) })
	return oneOf(rng, open...)
}

// startTenants opens the first tenants of a run.
func (r *run) startTenants() {
	rng := r.w.stream("tenants")
	r.openTenant(rng, shop)
	if r.cfg.Has(Eviction) {
		r.openTenant(rng, cache)
	}
	if r.cfg.Has(Flushes) {
		r.openTenant(rng, scratch)
	}
	if r.cfg.Has(Links) {
		r.openTenant(rng, mail)
	}
}

// openTenant creates a namespace of a drawn kind, and starts its clients. It reports whether that has succeeded.
func (r *run) openTenant(rng *rand.Rand, p purpose) bool {
	t := &tenant{r: r, name: fmt.Sprint(p, len(r.tenants.list())+1), purpose: p, protocols: drawProtocols(rng), hasLists: p == shop && rng.IntN(4) > 0}
	t.ledger = newLedger(r.checker.Slack, p == cache)
	t.primary.Store(r.home())
	rule := oneOf(rng, partitionRules...)
	conditional := p != mail && (rng.IntN(5) < 2 || (r.cfg.Has(Shards) && rng.IntN(3) > 0))
	if p == scratch && rng.IntN(4) > 0 {
		rule, conditional = "none", true
	}
	if t.hasLocalReads() && rng.IntN(4) > 0 {
		conditional = true
	}
	flags := "--n 3 --partition " + rule
	if conditional {
		flags = "--n 3 --conditional --partition " + r.mostlySharded(rng, rule)
	}
	hasFeed := p == mail || rng.IntN(3) > 0
	if hasFeed {
		flags += " --feed " + oneOf(rng, "1m", "10m")
	}
	if t.hasLocalReads() {
		flags += " --reads local"
	}
	if p == cache {
		flags += fmt.Sprint(" --when-full evict --max-bytes ", cacheBytes)
	}
	created := r.await(func() string {
		if r.home().topology().Namespace(t.name) != nil {
			return ""
		}
		output, _ := r.home().kvctl("namespace create %s %s", t.name, flags)
		return "a namespace cannot be created: " + output
	})
	if !created || (p == mail && !r.link(t)) {
		return false
	}
	if hasFeed {
		t.startMirror()
	}
	r.history.Note("tenant %s speaks %v, lists: %t", t.name, t.protocols, t.hasLists)
	t.startClients(rng)
	r.tenants.mu.Lock()
	defer r.tenants.mu.Unlock()
	r.tenants.all = append(r.tenants.all, t)
	return true
}

// namespace returns the tenant's namespace at its primary site.
func (t *tenant) namespace() *topology.Namespace {
	return t.primary.Load().topology().Namespace(t.name)
}

// step is what a client does once, at a site. It reports whether it has succeeded, or had nothing to do.
type step func(at *site) (ok bool)

// thinkTime is the mean pause of a client between two steps. It hurries just before a switch, so that the hold meets requests in all their phases.
type thinkTime struct {
	usual, hurried time.Duration
	// hurriesFrom is a stage of a cutover.
	hurriesFrom topology.Cutover
}

// startClient repeats a step until the tenant closes. Without a site of its own, the client uses the primary.
func (t *tenant) startClient(name string, rng *rand.Rand, own *site, think thinkTime, do step, end func()) {
	t.lastSuccess.Store(name, time.Now())
	t.clients.Go(func() {
		defer end()
		for !t.closed.Load() && !isClosed(t.r.history.violated) {
			t.think(rng, think)
			t.requests.Add(1)
			at := own
			if at == nil {
				at = t.primary.Load()
			}
			ok := !t.halted.Load() && do(at)
			t.requests.Add(-1)
			if ok {
				t.lastSuccess.Store(name, time.Now())
			} else {
				time.Sleep(think.usual)
			}
		}
	})
}

// stagePoll is how often a client that pauses during a cutover looks at its stage. The last stages are much shorter than a usual pause.
const stagePoll = 10 * time.Millisecond

// think makes the pause between two steps of a client.
func (t *tenant) think(rng *rand.Rand, think thinkTime) {
	for left := time.Duration(rng.ExpFloat64() * float64(think.usual)); left > 0; {
		if t.hurries(think) {
			time.Sleep(time.Duration(rng.Float64() * 2 * float64(think.hurried)))
			return
		}
		pause := left
		if t.namespace().Cutover != topology.NoCutover {
			pause = min(left, stagePoll)
		}
		time.Sleep(pause)
		left -= pause
	}
}

// lightLoad is that of a client with small writes which cannot outrun a copier, but leaves no gap as long as the delay of the feed.
var lightLoad = thinkTime{time.Second, 200 * time.Millisecond, topology.Announced}

// hurries reports whether a hold is near. While a node is broken, a namespace may stay in a stage for long. After the last fault, a standby
// cannot take over from clients that outrun its copier at every attempt. So only lightLoad continues then, and must not prevent a switch.
func (t *tenant) hurries(think thinkTime) bool {
	if t.namespace().Cutover < think.hurriesFrom {
		return false
	}
	return think == lightLoad || (t.r.faults.spareAllNodes() && t.r.faults.endedAt.Load() == nil)
}

// halt returns when no client has a request under way. None begins until resume is called.
func (t *tenant) halt() (resume func()) {
	t.halted.Store(true)
	for t.requests.Load() > 0 {
		time.Sleep(50 * time.Millisecond)
	}
	return func() { t.halted.Store(false) }
}

// beginRead returns a function that reports whether no handover has been under way since. Only then has a read met the primary.
func (t *tenant) beginRead() (metPrimary func() bool) {
	handovers := t.handovers.Load()
	return func() bool { return handovers%2 == 0 && t.handovers.Load() == handovers }
}

// stalledClients names the clients that have had no success since a time.
func (t *tenant) stalledClients(since time.Time) string {
	var stalled []string
	t.lastSuccess.Range(func(name, at any) bool {
		if at.(time.Time).Before(since) {
			stalled = append(stalled, name.(string))
		}
		return true
	})
	slices.Sort(stalled)
	return strings.Join(stalled, ", ")
}

// closeTenants checks that all clients make progress once faults and operations have ended, and then stops them.
func (r *run) closeTenants() {
	if r.pair != nil {
		r.pair.awaitFollowing()
	}
	if p := r.pair; p != nil && p.purpose == shop && r.cfg.Has(Limits) { // a standby may have been promoted with a limit
		p.liftLimits(p.from)
	}
	since := time.Now()
	for _, t := range r.tenants.list() {
		r.await(func() string {
			if stalled := t.stalledClients(since); stalled != "" && !t.closed.Load() {
				return fmt.Sprintf("these clients of %s have no success: %s", t.name, stalled)
			}
			return ""
		})
		t.closed.Store(true)
	}
	for _, t := range r.tenants.list() {
		t.clients.Wait()
	}
}
