package sim

import (
	"context"
	"fmt"
	"math/rand/v2"
	"slices"
	"strings"
	"time"

	"github.com/kvasirdb/kvasir/client"
	"github.com/kvasirdb/kvasir/internal/core/topology"
	"github.com/kvasirdb/kvasir/internal/test/invariant"
)

// startClients starts the clients of a tenant. Each waits while the kind of the namespace lacks what it needs.
func (t *tenant) startClients(rng *rand.Rand) {
	fork := func() *rand.Rand { return rand.New(rand.NewPCG(rng.Uint64(), 0)) }
	for i := range scribes {
		var own *site
		if t.purpose == mail {
			own = t.r.sites[i%len(t.r.sites)]
		}
		t.startScribe(fork(), i, own)
	}
	if t.purpose == mail {
		for _, s := range t.r.sites {
			t.startRival(fork(), s)
		}
	}
	if t.purpose == scratch || (t.purpose == cache && t.r.cfg.Has(Flushes)) {
		t.startFlusher(fork())
		t.startCounter(fork())
	}
	if len(t.sessions()) > 0 {
		t.startUsher(fork())
	}
	if t.purpose != shop {
		return
	}
	t.startTeller(fork())
	t.startRenamer(fork())
	if t.hasLocalReads() {
		t.startDresser(fork())
		t.startPasserBy(fork())
	}
	for i := 0; i < movers && t.hasLists; i++ {
		t.startMover(fork(), i)
	}
}

// write makes a write of a key, and enters it in the ledger. It reports whether the write was acknowledged.
func (t *tenant) write(at *site, by protocolName, key, value string, send func() result) bool {
	frozen := t.frozen.Load()
	w := t.ledger.begin(key, value)
	r := send()
	t.ledger.end(w, r)
	t.r.history.Note("%s in %s: %s writes %s = %s, since %s: %s %s", t.name, at.name, by, key, short(value), w.sent.Sub(t.r.history.began), r.outcome, r.problem)
	t.r.count(t.r.report.Tenants, fmt.Sprint(by, " write ", r.outcome))
	hasWritten := r.outcome == OK && value != "" // DEL writes nothing if there is no key
	if hasWritten && frozen != nil && frozen.site == at && t.frozen.Load() == frozen {
		t.r.history.violate(invariant.RefusalChangesNothing, "%s is read-only in %s, and has taken a write of %s", t.name, at.name, key)
	}
	return r.outcome == OK
}

// Scribes put, delete and read keys of their own. Half of their steps are for one busy key. Any other key rests for long, so that no
// later write repairs what a copy has missed of it.
const (
	scribes      = 3
	scribeKeys   = 120
	maxFillBytes = 1600
	// notePart is in the keys of scribes, and is followed by the scribe's number.
	notePart = "/note"
)

func (t *tenant) startScribe(rng *rand.Rand, scribe int, own *site) {
	name := t.protocols[scribe%len(t.protocols)]
	p := t.newProtocol(name, rng)
	keyOf := func(i int) string { return fmt.Sprintf("{g%d}%s%d.%d", i%5, notePart, scribe, i) }
	written := 0
	nextValue := func() string {
		written++
		return fmt.Sprintf("%d.%d %s", scribe, written, strings.Repeat("v", rng.IntN(maxFillBytes)))
	}
	t.startClient(fmt.Sprint("scribe", scribe, " by ", name), rng, own, thinkTime{200 * time.Millisecond, 50 * time.Millisecond, topology.Closing}, func(at *site) bool {
		if written == 0 {
			t.fill(at, scribeKeys, keyOf, nextValue)
			if scribe == 0 && t.purpose == shop && !t.namespace().Conditional {
				t.fillArchive(at)
			}
		}
		key := keyOf(rng.IntN(2) * rng.IntN(scribeKeys))
		if !t.read(at, p, key) {
			return false
		}
		value := nextValue()
		if rng.IntN(8) == 0 {
			value = ""
		}
		return t.write(at, name, key, value, func() result { return p.put(at, key, value) })
	}, p.close)
}

// fillArchive writes large values that never change, behind all other keys. So a slow scan outlasts the delay of the feed.
func (t *tenant) fillArchive(at *site) {
	keyOf := func(i int) string { return fmt.Sprintf("{g9}%s0.archive%d", notePart, i) }
	t.fill(at, 32, keyOf, func() string { return "archive " + strings.Repeat("a", 16<<10) })
}

// fill writes some keys in one batch.
func (t *tenant) fill(at *site, keys int, keyOf func(int) string, nextValue func() string) {
	var batch []client.Operation
	var writes []*write
	for i := range keys {
		key, value := keyOf(i), nextValue()
		batch = append(batch, client.Operation{Key: []byte(key), Value: []byte(value)})
		writes = append(writes, t.ledger.begin(key, value))
	}
	results, err := at.client.Batch(context.Background(), batch, client.Namespace(t.name))
	for i, w := range writes {
		if err != nil {
			t.ledger.end(w, resultOf(err))
		} else {
			t.ledger.end(w, resultOf(results[i].Err))
		}
	}
}

// read has the writer of a key read it, and judges the value. It reports whether there was an answer.
func (t *tenant) read(at *site, p protocol, key string) bool {
	began, metPrimary := time.Now(), t.beginRead()
	value, err := p.get(at, key)
	if err != nil || !metPrimary() {
		return err == nil
	}
	if wrong := t.ledger.wrong(key, value, since(began.Add(-t.staleness(p)))); wrong != "" {
		t.r.history.violate(invariant.StrongReads, "in %s of %s, %s", t.name, at.name, wrong)
	}
	if value == "" && t.ledger.evicts {
		t.ledger.noteEviction(key)
	}
	return true
}

// The teller moves money between accounts that begin with nothing, and counts each transfer in the same transaction.
const transfersKey = "{g0}/transfers"

var tenantAccounts = []string{"{g0}/account0", "{g0}/account1", "{g1}/account2", "{g2}/account3"}

func (t *tenant) startTeller(rng *rand.Rand) {
	name := oneOf(rng, t.protocols...)
	p := t.newProtocol(name, rng)
	t.startClient("teller by "+string(name), rng, nil, thinkTime{500 * time.Millisecond, 50 * time.Millisecond, topology.Closing}, func(at *site) bool {
		if !t.namespace().Conditional {
			return true
		}
		pair := rng.Perm(len(tenantAccounts))
		keys := []string{tenantAccounts[pair[0]], tenantAccounts[pair[1]], transfersKey}
		return t.write(at, name, transfersKey, "+1", func() result { return p.add(at, keys, []int64{-1, 1, 1}) }) && t.auditAccounts(at)
	}, p.close)
}

func (t *tenant) auditAccounts(at *site) bool {
	keys := append([]string{transfersKey}, tenantAccounts...)
	began, metPrimary := time.Now(), t.beginRead()
	values, err := at.client.GetAll(context.Background(), topology.Convert(keys, func(key string) []byte { return []byte(key) }), client.Namespace(t.name))
	if err != nil || !metPrimary() {
		return err == nil
	}
	found := state{}
	for i, v := range values {
		found[keys[i]] = string(v.Value)
	}
	t.judgeAccounts("in "+at.name, found, since(began))
	return true
}

// The renamer prepares a value under another key, and then gives it its name, as programs publish files.
const publishedKey = "{g3}/published"

func (t *tenant) startRenamer(rng *rand.Rand) {
	p := &respProtocol{t: t, namespace: t.name, rng: rng}
	drafts := 0
	t.startClient("renamer", rng, nil, lightLoad, func(at *site) bool {
		if !t.namespace().Conditional || !slices.Contains(t.protocols, byRESP) {
			return true
		}
		drafts++
		draft, value := fmt.Sprint("{g3}/draft", drafts), fmt.Sprint("edition", drafts)
		if !t.read(at, p, publishedKey) || p.put(at, draft, value).outcome != OK {
			return false
		}
		return t.write(at, byRESP, publishedKey, value, func() result {
			_, r := p.do(at, []string{"rename", draft, publishedKey})
			return r
		})
	}, p.close)
}

// Each mover has two lists of several pages, in different groups. Together they have each number below jobs once.
const (
	movers     = 3
	jobs       = 60
	jobsScript = `
if redis.call('setnx', KEYS[3], 1) == 1 then
  for i = 0, ARGV[1] - 1 do redis.call('rpush', KEYS[1 + i % 2], i .. string.rep(' ', 200)) end
end`
)

// listsOf returns the keys of a mover's lists, and the key that says that these were filled.
func listsOf(mover int) (first, second, filled string) {
	return fmt.Sprint("{g1}/todo", mover), fmt.Sprint("{g2}/doing", mover), fmt.Sprint("{g1}/filled", mover)
}

func (t *tenant) startMover(rng *rand.Rand, mover int) {
	p := &respProtocol{t: t, namespace: t.name, rng: rng}
	from, to, filled := listsOf(mover)
	t.startClient(fmt.Sprint("mover", mover), rng, nil, thinkTime{500 * time.Millisecond, 2 * time.Millisecond, topology.Closing}, func(at *site) bool {
		if !t.namespace().HasHeads() {
			return true
		}
		from, to = to, from
		reply, r := p.do(at, []string{"lmove", from, to, "left", "right"})
		if strings.HasPrefix(reply, "$-1") {
			_, r = p.do(at, []string{"eval", jobsScript, "3", from, to, filled, fmt.Sprint(jobs)})
		}
		t.r.count(t.r.report.Tenants, fmt.Sprint("LMOVE ", r.outcome))
		if r.outcome == OK && rng.IntN(10) == 0 {
			return t.auditLists(at, p, mover)
		}
		return r.outcome == OK
	}, p.close)
}

// auditLists checks the lists of a mover in the namespace of p. It reports whether they could be read.
func (t *tenant) auditLists(at *site, p *respProtocol, mover int) bool {
	first, second, filled := listsOf(mover)
	metPrimary := t.beginRead()
	reply, r := p.do(at, []string{"multi"}, []string{"exists", filled}, []string{"lrange", first, "0", "-1"}, []string{"lrange", second, "0", "-1"}, []string{"exec"})
	if r.outcome != OK || !metPrimary() {
		return r.outcome == OK
	}
	found := numbers(reply)
	want := found[0] * jobs
	distinct := slices.Compact(slices.Sorted(slices.Values(found[1:])))
	if len(found[1:]) != want || len(distinct) != want {
		t.r.history.violate(invariant.Serializable, "in %s of %s, %s and %s have the jobs %v, and must have %d", p.namespace, at.name, first, second, found[1:], want)
	}
	return true
}
