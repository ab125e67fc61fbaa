package sim

import (
	"context"
	"fmt"
	"math"
	"math/rand/v2"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/anishathalye/porcupine"

	"github.com/kvasirdb/kvasir/internal/test/invariant"
	"github.com/kvasirdb/kvasir/internal/transport/kverror"
	adminv1 "github.com/kvasirdb/kvasir/proto/kvasir/admin/v1"
	kvv1 "github.com/kvasirdb/kvasir/proto/kvasir/kv/v1"
	topologyv1 "github.com/kvasirdb/kvasir/proto/kvasir/topology/v1"
)

// linearSpace is the conditional namespace of a run. The other namespaces are judged by versions, which order all their
// writes. This one is judged by linearizability.
const linearSpace = "linear"

const (
	linearKeys    = 4
	linearClients = 4
	linearLocks   = 4 // clients, two for each lock
	linearEchoes  = 4
)

// linear is the workload of the conditional namespace. Each write adds a unique name to the value that it found, so every
// value shows the history of its key.
type linear struct {
	r       *run
	stop    atomic.Bool
	running sync.WaitGroup
	// events numbers the beginnings and ends of operations, because several happen at the same virtual time.
	events atomic.Int64
	// counted has the greatest count of the bursts that a client was told.
	counted atomic.Int64
	// hoardDone and hoardAsked count the turns of the hoard that have taken effect, and those that may have.
	hoardDone, hoardAsked atomic.Int64
	inboxes               inboxes
	mu                    struct {
		sync.Mutex
		histories map[string][]porcupine.Operation // by key
		groups    map[string][]porcupine.Operation
		tables    map[string][]porcupine.Operation
		wallets   map[string][]porcupine.Operation
		counts    map[string]int
		// versions has the version of each value that a client was told.
		versions map[Place]*kvv1.Version
		holders  map[string]holder
		// token is the latest timestamp that a client was told. acknowledged has that of the writes of each key.
		token        uint64
		acknowledged map[string]uint64
		// writes are those that were acknowledged.
		writes []acknowledged
		// failedHolds has the key of each write of a hold that was not acknowledged.
		failedHolds []string
		// reported has the values that reports have returned, by key.
		reported map[string][]string
	}
}

func (r *run) startLinear() *linear {
	n, yes := uint32(3), true
	ctx, cancel := context.WithTimeout(context.Background(), 10*time.Second)
	defer cancel()
	settings := &adminv1.NamespaceSettings{N: &n, Conditional: &yes}
	if r.cfg.feeds() {
		settings.FeedMs = new(uint64(linearFeed.Milliseconds()))
	}
	if r.cfg.partitioned() {
		settings.Partition = new(r.cfg.linearRule())
	}
	var err error
	for range 5 { // a process may be about to answer
		if _, err = r.controls["node1"].CreateNamespace(ctx, &adminv1.CreateNamespaceRequest{Name: linearSpace, Settings: settings}); err == nil {
			break
		}
		time.Sleep(time.Second)
	}
	if err != nil {
		r.t.Fatalf("create namespace %s: %v", linearSpace, err)
	}
	l := &linear{r: r}
	r.linear = l
	l.mu.histories, l.mu.counts, l.mu.versions = map[string][]porcupine.Operation{}, map[string]int{}, map[Place]*kvv1.Version{}
	l.mu.holders, l.mu.acknowledged, l.mu.reported = map[string]holder{}, map[string]uint64{}, map[string][]string{}
	if r.cfg.reports() {
		if err := r.setReporting(linearSpace, topologyv1.ReportingPolicy_REPORTING_POLICY_DEGRADE, 1, 500*time.Millisecond); err != nil {
			r.t.Fatal(err)
		}
		rng := rand.New(rand.NewPCG(r.cfg.Seed, 0x4e90))
		l.running.Go(func() { l.report(rng) })
	}
	for i := range linearClients {
		rng := rand.New(rand.NewPCG(r.cfg.Seed, 0x11ea+uint64(i)))
		l.running.Go(func() { l.write(rng, fmt.Sprint(i)) })
	}
	for i := range linearEchoes {
		rng := rand.New(rand.NewPCG(r.cfg.Seed, 0xec40+uint64(i)))
		l.running.Go(func() { l.echo(rng, fmt.Sprint(i)) })
	}
	l.mu.groups = map[string][]porcupine.Operation{}
	for i := range groupClients {
		rng := rand.New(rand.NewPCG(r.cfg.Seed, 0x7a00+uint64(i)))
		l.running.Go(func() { l.transact(rng, fmt.Sprint(i)) })
	}
	l.mu.wallets = map[string][]porcupine.Operation{}
	for i := range walletClients {
		rng := r.w.stream(fmt.Sprint("wallet", i))
		l.running.Go(func() { l.useWallets(rng, fmt.Sprint(i)) })
	}
	if r.cfg.Has(Tables) {
		l.startTableClients()
	}
	if r.cfg.Has(Snapshots) {
		rng := r.w.stream("reader of snapshots")
		l.running.Go(func() { l.readSnapshots(rng) })
	}
	for i := range bankClients {
		rng := rand.New(rand.NewPCG(r.cfg.Seed, 0xba00+uint64(i)))
		l.running.Go(func() { l.bank(rng) })
	}
	for i := range linearLocks {
		rng := rand.New(rand.NewPCG(r.cfg.Seed, 0x10c4+uint64(i)))
		l.running.Go(func() { l.lock(rng, fmt.Sprint("lock", i/2, [...]string{"", "{b}"}[i/2])) })
	}
	for i := 0; i < burstClients && r.cfg.partitioned(); i++ {
		rng := rand.New(rand.NewPCG(r.cfg.Seed, 0xb057+uint64(i)))
		l.running.Go(func() { l.burst(rng, i) })
	}
	for i := 0; i < queueClients && r.cfg.partitioned(); i++ {
		rng := rand.New(rand.NewPCG(r.cfg.Seed, 0x90e0+uint64(i)))
		l.running.Go(func() { l.useQueues(rng, i > 0) })
	}
	if r.cfg.partitioned() {
		l.running.Go(func() { l.useShelf(r.w.stream("shelf")) })
	}
	for i := 0; i < holdClients && r.cfg.feeds(); i++ {
		l.running.Go(func() { l.placeHolds(r.w.stream(fmt.Sprint("holds", i)), i) })
	}
	for i := 0; i < trails && r.cfg.feeds(); i++ {
		l.running.Go(func() { l.leaveTrail(r.w.stream(fmt.Sprint("trail", i)), i) })
	}
	if r.cfg.Has(Shards) {
		l.startShardClients()
	}
	for i := range redisClients {
		l.running.Go(func() { l.useRedis(r.w.stream(fmt.Sprint("Redis", i))) })
	}
	return l
}

func (l *linear) end() {
	l.stop.Store(true)
	l.running.Wait()
	l.mu.Lock()
	defer l.mu.Unlock()
	l.r.mu.Lock()
	defer l.r.mu.Unlock()
	for what, n := range l.mu.counts {
		l.r.report.Linear[what] += n
	}
}

func linearKey(i int) string {
	return fmt.Sprint("key", i, [linearKeys]string{"{a}", "{a}", "{b}", ""}[i])
}

// write makes one operation after the other. Mostly it uses any node, so that several coordinators write a key at the
// same time.
func (l *linear) write(rng *rand.Rand, client string) {
	seen := map[string]linearAnswer{}
	nodes := l.r.linearNodes()
	for n := 0; !l.stop.Load(); n++ {
		time.Sleep(time.Duration(rng.ExpFloat64() * float64(200*time.Millisecond)))
		key := linearKey(rng.IntN(linearKeys))
		w := linearWrite{verb: "get"}
		switch known := seen[key]; rng.IntN(10) {
		case 0, 1, 2:
			w = linearWrite{verb: "append", name: fmt.Sprintf("%s.%d,", client, n)}
		case 3, 4:
			if known.found && len(known.value) < 400 {
				w = linearWrite{verb: "put", name: fmt.Sprintf("%s%s.%d,", known.value, client, n), when: "value", seen: known.value}
			}
		case 5:
			w = linearWrite{verb: "put", name: fmt.Sprintf("%s.%d,", client, n), when: "absent"}
		case 6:
			if w = (linearWrite{verb: "delete"}); known.found && rng.IntN(2) == 0 {
				w.when, w.seen = "value", known.value
			}
		}
		seen[key] = l.do(rng, nodes, key, w)
	}
}

func (r *run) linearNodes() []string { return numbered("node", r.report.Nodes) }

// do makes an operation and records it. While the outcome is unknown, it repeats the request at other nodes.
func (l *linear) do(rng *rand.Rand, nodes []string, key string, w linearWrite) linearAnswer {
	return l.doAs(l.attempt(rng), rng, nodes, key, w)
}

func (l *linear) attempt(rng *rand.Rand) *kvv1.Attempt {
	l.mu.Lock()
	defer l.mu.Unlock()
	return &kvv1.Attempt{RequestId: fmt.Append(nil, rng.Uint64()), Since: max(l.mu.token, 1)}
}

func (l *linear) doAs(at *kvv1.Attempt, rng *rand.Rand, nodes []string, key string, w linearWrite) linearAnswer {
	op := porcupine.Operation{Input: w, Call: l.events.Add(1)}
	a := linearAnswer{verdict: "unknown"}
	var failure *kverror.Error
	for try := range 4 {
		ctx, cancel := context.WithTimeout(context.Background(), opTimeout)
		var err error
		a, err = l.ask(ctx, kvv1.NewKVServiceClient(l.r.conns[nodes[rng.IntN(len(nodes))]]), key, w, at)
		cancel()
		if failure = kverror.AsError(err); failure == nil {
			break
		}
		a.verdict = "unknown"
		if !at.GetAgain() && (w.verb == "get" || failure.NothingDone() || failure.Reason == kverror.ReasonRequestForgotten) {
			a.verdict = "failed"
			break
		}
		at = &kvv1.Attempt{RequestId: at.GetRequestId(), Since: at.GetSince(), Again: true}
		if failure.Details["final"] != "" || l.stop.Load() {
			break
		}
		time.Sleep(time.Duration(rng.IntN(1000<<try)) * time.Millisecond)
	}
	op.Output, op.Return = a, l.events.Add(1)
	if a.verdict == "unknown" {
		op.Return = math.MaxInt64
	}
	l.mu.Lock()
	defer l.mu.Unlock()
	l.mu.counts[w.verb+" "+a.verdict]++
	if a.verdict == "failed" {
		return linearAnswer{}
	}
	if a.verdict == refusedBefore {
		seen := op
		seen.Input, seen.Output = linearWrite{verb: "get"}, linearAnswer{verdict: "done", found: a.found, value: a.value}
		l.mu.histories[key] = append(l.mu.histories[key], seen)
	}
	l.mu.histories[key] = append(l.mu.histories[key], op)
	l.r.history.Note("%s %s [%d-%d]: %s %q when %s %q -> %s %v %q %d bytes %v", linearSpace, key, op.Call, l.events.Load(), w.verb, tail(w.name), w.when, tail(w.seen), a.verdict, a.found, tail(a.value), a.size, failure)
	if a.verdict == "unknown" {
		return linearAnswer{}
	}
	return a
}

func tail(value string) string {
	if i := len(value) - 30; i > 0 {
		return "…" + value[i:]
	}
	return value
}

func (l *linear) ask(ctx context.Context, c kvv1.KVServiceClient, key string, w linearWrite, at *kvv1.Attempt) (a linearAnswer, err error) {
	a.verdict = "done"
	var receipt *kvv1.Receipt
	when := l.condition(key, w)
	switch w.verb {
	case "get":
		if id := at.GetRequestId(); id[len(id)-1] == '0' && strings.HasSuffix(key, "}") && l.r.cfg.partitioned() {
			return l.getByScan(ctx, c, key)
		}
		var r *kvv1.GetResponse
		r, err = c.Get(ctx, &kvv1.GetRequest{Namespace: linearSpace, Key: []byte(key)})
		receipt, a.found, a.value = r.GetReceipt(), r.GetFound(), string(r.GetValue())
	case "put":
		var r *kvv1.PutResponse
		r, err = c.Put(ctx, &kvv1.PutRequest{Namespace: linearSpace, Key: []byte(key), Value: []byte(w.name), Condition: when, Attempt: at})
		receipt, a.found, a.value = r.GetReceipt(), true, w.name
	case "delete":
		var r *kvv1.DeleteResponse
		r, err = c.Delete(ctx, &kvv1.DeleteRequest{Namespace: linearSpace, Key: []byte(key), Condition: when, Attempt: at})
		receipt = r.GetReceipt()
	case "append":
		var r *kvv1.AppendResponse
		r, err = c.Append(ctx, &kvv1.AppendRequest{Namespace: linearSpace, Key: []byte(key), Suffix: []byte(w.name), Attempt: at})
		receipt = r.GetReceipt()
		a.size = int(r.GetSize())
	}
	version := receipt.GetVersion()
	if e := kverror.AsError(err); e != nil && e.Reason == kverror.ReasonConditionFailed {
		p := e.Present
		a, err = linearAnswer{verdict: "refused", found: p.GetFound(), value: string(p.GetValue())}, nil
		if e.Details["repeated"] != "" {
			a.verdict = refusedBefore
		}
		version = &kvv1.Version{Timestamp: p.GetTimestamp(), Incarnation: p.GetIncarnation()}
	}
	if err == nil {
		l.told(key, a, version)
		if w.verb != "get" && a.verdict == "done" {
			l.mu.Lock()
			l.mu.acknowledged[key] = max(l.mu.acknowledged[key], version.GetTimestamp())
			l.mu.writes = append(l.mu.writes, acknowledged{Place{linearSpace, key}, told(version), at.GetAgain(), uint64(time.Now().UnixMilli()) << 16})
			l.mu.Unlock()
		}
	}
	return a, err
}

func (l *linear) condition(key string, w linearWrite) *kvv1.Condition {
	l.mu.Lock()
	defer l.mu.Unlock()
	switch w.when {
	case "absent":
		return &kvv1.Condition{When: &kvv1.Condition_Absent{Absent: true}}
	case "value":
		return &kvv1.Condition{When: &kvv1.Condition_Version{Version: l.mu.versions[Place{key, w.seen}]}}
	}
	return nil
}

// told notes the version of a value, and checks that it has only one.
func (l *linear) told(key string, a linearAnswer, v *kvv1.Version) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.mu.token = max(l.mu.token, v.GetTimestamp())
	if !a.found {
		return
	}
	at := Place{key, a.value}
	if known := l.mu.versions[at]; known == nil {
		l.mu.versions[at] = v
	} else if known.GetTimestamp() != v.GetTimestamp() || known.GetIncarnation() != v.GetIncarnation() {
		l.r.history.violate(invariant.Linearizable, "%s has %q with the versions %v and %v", key, tail(a.value), known, v)
	}
}

// last reads all keys once more after all faults.
func (l *linear) last() {
	rng := rand.New(rand.NewPCG(l.r.cfg.Seed, 0x1a57))
	l.stop.Store(false)
	if l.r.cfg.Has(Shards) {
		l.drainInboxes(rng)
	}
	for i := range linearKeys {
		for range 5 {
			if a := l.do(rng, l.r.linearNodes()[:1], linearKey(i), linearWrite{verb: "get"}); a.verdict == "done" {
				break
			}
			time.Sleep(5 * time.Second)
		}
	}
}
