package sim

import (
	"context"
	"fmt"
	"math/rand/v2"
	"sync"
	"time"

	"github.com/kvasirdb/kvasir/client"
	"github.com/kvasirdb/kvasir/internal/core/topology"
	"github.com/kvasirdb/kvasir/internal/test/invariant"
)

// link links a tenant between all sites. For links that exist, it renews the endpoints.
func (r *run) link(t *tenant) bool {
	others := ""
	for i, s := range r.sites[1:] {
		others += " " + r.sites[i].name
		if !s.insist("link add -n %s %s", t.name, others) {
			return false
		}
	}
	return true
}

// pauseLink pauses the link between home and another site for a while.
func (r *run) pauseLink(rng *rand.Rand) {
	other := oneOf(rng, r.sites[1:]...)
	if _, ok := r.home().kvctl("link pause %s", other.name); ok {
		r.did("pause of a link")
		pause(rng, 90) // sometimes for longer than the feed reaches back
	}
	r.home().insist("link resume %s", other.name)
}

// rivals has what the clients were told that write the same keys of a linked tenant, each at its own site.
type rivals struct {
	mu sync.Mutex
	// latest has the acknowledged write of each key that has the greatest version.
	latest map[string]rivalWrite
	// mayBeDeleted has the keys of the deletions whose outcome is unknown.
	mayBeDeleted map[string]bool
}

type rivalWrite struct {
	version client.Version
	deleted bool
}

func (t *tenant) startRival(rng *rand.Rand, own *site) {
	options := []client.CallOption{client.Namespace(t.name), client.WithoutRetries()}
	t.startClient("rival in "+own.name, rng, own, thinkTime{500 * time.Millisecond, 500 * time.Millisecond, topology.Held}, func(at *site) bool {
		// The keys in use change with time, so that earlier ones come to rest.
		key := fmt.Sprint("{g4}/contested", int(time.Since(t.r.history.began).Seconds())/4+rng.IntN(3))
		var receipt client.Receipt
		var err error
		deletes := rng.IntN(3) == 0
		if deletes {
			receipt, err = at.client.Delete(context.Background(), []byte(key), options...)
		} else {
			receipt, err = at.client.Put(context.Background(), []byte(key), fmt.Append(nil, at.name, rng.Uint32()), options...)
		}
		t.rivals.note(key, rivalWrite{receipt.Version, deletes}, resultOf(err).outcome)
		return err == nil
	}, func() {})
}

func (rs *rivals) note(key string, w rivalWrite, outcome Outcome) {
	rs.mu.Lock()
	defer rs.mu.Unlock()
	if rs.latest == nil {
		rs.latest, rs.mayBeDeleted = map[string]rivalWrite{}, map[string]bool{}
	}
	if outcome == OK && w.version.Compare(rs.latest[key].version) > 0 {
		rs.latest[key] = w
	}
	if outcome == Unknown && w.deleted {
		rs.mayBeDeleted[key] = true
	}
}

// judgeLinked checks that home has the writes of all sites, and the latest one of each contested key. It describes what keeps it from
// reading, or returns "".
// REQUIRES: the clients have ended, and the sites are equal.
func (t *tenant) judgeLinked() (problem string) {
	records, err := t.r.home().scanRecords(t.name)
	if err != nil {
		return fmt.Sprintf("%s cannot be scanned: %v", t.name, err)
	}
	t.judgeKeys("in the end", stateOf(records), since(time.Now()), t.ledger.keys(notePart))
	for key, w := range t.rivals.latest {
		record, found := records[key]
		if found && record.Version.Compare(w.version) < 0 {
			t.r.history.violate(invariant.LaterWritesStay, "in %s, %s has version %s after %s (a deletion: %t)", t.name, key, record.Version, w.version, w.deleted)
		}
		if !found && !w.deleted && !t.rivals.mayBeDeleted[key] {
			t.r.history.violate(invariant.NoLostWrite, "in %s, %s has lost version %s", t.name, key, w.version)
		}
	}
	return ""
}
