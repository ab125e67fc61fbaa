package sim

import (
	"context"
	"fmt"
	"math/rand/v2"
	"strings"
	"time"

	"github.com/kvasirdb/kvasir/client"
	"github.com/kvasirdb/kvasir/internal/core/topology"
	"github.com/kvasirdb/kvasir/internal/test/invariant"
	"github.com/kvasirdb/kvasir/internal/tools/dump"
)

// readWholeStates reads a conditional tenant in the ways that have to show whole transactions.
func (r *run) readWholeStates(rng *rand.Rand) {
	t := r.tenants.pick(rng, shop, cache, scratch)
	if t.paired.Load() {
		t.readStandby(rng)
	} else if t.mirror != nil {
		oneOf(rng, t.readMirror, t.watchUntil)(rng)
	}
	t.readSnapshot(rng)
}

// readSnapshot takes a snapshot, and judges it some time later.
func (t *tenant) readSnapshot(rng *rand.Rand) {
	r := t.r
	at, metPrimary, era, began := t.primary.Load(), t.beginRead(), t.ledger.era(), time.Now()
	if !t.namespace().Conditional {
		return
	}
	ctx, cancel := context.WithTimeout(context.Background(), time.Minute)
	defer cancel()
	taken, err := at.client.Snapshot(ctx, 0, client.Namespace(t.name))
	within, hasHeads := since(began), t.namespace().HasHeads()
	if err != nil || !metPrimary() {
		return
	}
	defer r.timeline.begin(Snapshots)()
	pause(rng, 15)
	found, err := collect(at.client.Scan(ctx, client.Range{}, client.Namespace(t.name), client.At(taken)), func() {})
	r.history.Note("snapshot %s of %s in %s: %v", taken, t.name, at.name, err)
	if err != nil || t.ledger.era() != era {
		return
	}
	where := fmt.Sprint("in the snapshot ", taken)
	t.judgeKeys(where, found, within, t.keysWrittenAt(at))
	t.judgeAccounts(where, found, within)
	for mover := 0; mover < movers && hasHeads; mover++ {
		t.judgeListsAt(ctx, at, taken, mover, found)
	}
	r.did("snapshot")
}

// judgeListsAt checks that the lists of a mover have each job once in a snapshot, as an export reads them.
func (t *tenant) judgeListsAt(ctx context.Context, at *site, taken client.Snapshot, mover int, found state) {
	first, second, filled := listsOf(mover)
	if found[filled] == "" {
		return
	}
	seen, all := map[string]bool{}, 0
	for _, list := range []string{first, second} {
		key, err := dump.Open(ctx, at.client, t.name, []byte(list), taken)
		var members any
		if err == nil {
			members, err = key.Do("lrange", list, "0", "-1")
		}
		if _, isDamaged := err.(dump.Refusal); isDamaged {
			t.r.history.violate(invariant.Serializable, "in the snapshot %s of %s, %s: %v", taken, t.name, list, err)
		}
		if err != nil {
			return
		}
		for _, job := range members.([]any) {
			seen[strings.TrimSpace(job.(string))] = true
			all++
		}
	}
	if len(seen) != jobs || all != jobs {
		t.r.history.violate(invariant.Serializable, "in the snapshot %s of %s, %s and %s have %d jobs, %d different ones, and must have %d", taken, t.name, first, second, all, len(seen), jobs)
	}
}

// judgeSum checks that a state of any age has each transfer whole.
func (t *tenant) judgeSum(where string, found state) {
	if sum := sumOfAccounts(found); sum != 0 {
		t.r.history.violate(invariant.Serializable, "in %s of %s, the accounts have %d together", where, t.name, sum)
	}
}

// readStandby reads the accounts at the site that the clients do not use.
func (t *tenant) readStandby(rng *rand.Rand) {
	for range 20 {
		time.Sleep(time.Duration(rng.Float64() * float64(200*time.Millisecond)))
		at := t.r.sites[0]
		if at == t.primary.Load() {
			at = t.r.sites[1]
		}
		if ns := at.topology().Namespace(t.name); ns == nil || !ns.HasStandbyView() {
			return
		}
		found, err := oneOf(rng, t.scanAccounts, t.getAccounts)(at)
		if err != nil {
			t.r.history.Note("the standby of %s in %s is not read: %v", t.name, at.name, err)
			return
		}
		t.judgeSum("the standby", found)
		t.r.did("read of a standby")
	}
}

func (t *tenant) scanAccounts(at *site) (state, error) {
	records, err := at.scanRecords(t.name)
	return stateOf(records), err
}

func (t *tenant) getAccounts(at *site) (state, error) {
	keys := topology.Convert(tenantAccounts, func(key string) []byte { return []byte(key) })
	values, err := at.client.GetAll(context.Background(), keys, client.Namespace(t.name))
	found := state{}
	for i, v := range values {
		found[tenantAccounts[i]] = string(v.Value)
	}
	return found, err
}

// readMirror judges the mirror after each of its changes, for a few seconds.
func (t *tenant) readMirror(*rand.Rand) {
	ctx, cancel := context.WithTimeout(context.Background(), 3*time.Second)
	defer cancel()
	for range t.mirror.Changes(ctx) {
		found := state{}
		for rec := range t.mirror.All() {
			found[string(rec.Key)] = string(rec.Value)
		}
		if !t.paired.Load() { // the mirror of a standby changes key by key
			t.judgeSum("the mirror", found)
			t.r.did("read of a mirror")
		}
	}
}

// watchUntil lists the records and follows their changes up to a time. It judges the copy at each watermark, and at the end.
func (t *tenant) watchUntil(rng *rand.Rand) {
	ctx, cancel := context.WithTimeout(context.Background(), 30*time.Second)
	defer cancel()
	began := time.Now()
	end := began.Add(time.Duration(rng.IntN(8000)-5000) * time.Millisecond)
	until, isNow := client.Until(end), rng.IntN(3) == 0
	if isNow {
		until = client.UntilNow()
	}
	records, isSnapshot := map[string]client.Change{}, false
	found := state{}
	for change, err := range t.r.home().client.Watch(ctx, client.Range{}, client.Namespace(t.name), client.FromStart(), until) {
		if err != nil || t.paired.Load() {
			t.r.history.Note("the watch of %s until %s: %v", t.name, end.Sub(t.r.history.began), err)
			return
		}
		switch key := string(change.Key); change.Kind {
		case client.Listing:
			records, found = map[string]client.Change{}, state{}
		case client.Listed:
			isSnapshot = change.IsSnapshot
		case client.Watermark:
			if isSnapshot {
				t.judgeSum("a watch at a watermark", found)
			}
		default:
			if change.Version.Compare(records[key].Version) >= 0 {
				records[key], found[key] = change, string(change.Value)
			}
		}
	}
	within := t.ledger.around(end)
	if isNow {
		within = since(began)
	}
	if isSnapshot {
		t.judgeAccounts(fmt.Sprintf("at the end of a watch until %s", within.from.Sub(t.r.history.began)), found, within)
		t.r.did("watch until a time")
	}
}
