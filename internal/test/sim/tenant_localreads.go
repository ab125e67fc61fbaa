package sim

import (
	"fmt"
	"math/rand/v2"
	"time"

	"github.com/kvasirdb/kvasir/internal/core/localread"
	"github.com/kvasirdb/kvasir/internal/core/topology"
	"github.com/kvasirdb/kvasir/internal/test/invariant"
	"github.com/kvasirdb/kvasir/internal/tools/dump"
)

// In a run with local reads, the dresser writes both sides of a shop's sign together, and passers-by read them. All connect to the proposer.
// They stay with that node for as long as it answers, so they also meet one that has been deposed.
const signFront, signBack = "{g1}/front", "{g1}/back"

func (t *tenant) hasLocalReads() bool { return t.purpose == shop && t.r.cfg.Has(LocalReads) }

// staleness returns how old the values may be that a client reads outside of transactions.
func (t *tenant) staleness(p protocol) time.Duration {
	if _, isRESP := p.(*respProtocol); isRESP && t.hasLocalReads() {
		return localread.MaxStaleness
	}
	return 0
}

// atProposer returns a protocol that mostly connects to the proposer of the sign.
func (t *tenant) atProposer(rng *rand.Rand) *respProtocol {
	return &respProtocol{t: t, namespace: t.name, rng: rng, endpoint: func(at *site) string {
		top := at.topology()
		if ns := top.Namespace(t.name); ns != nil && rng.IntN(4) > 0 {
			if node := top.Node(top.Proposers(ns, []byte(signFront))[0].Read); node != nil {
				return node.Address
			}
		}
		return oneOf(rng, at.Endpoints()...)
	}}
}

func (t *tenant) startDresser(rng *rand.Rand) {
	p := t.atProposer(rng)
	signs := 0
	t.startClient("dresser", rng, nil, thinkTime{400 * time.Millisecond, 50 * time.Millisecond, topology.Closing}, func(at *site) bool {
		if !t.namespace().HasHeads() {
			return true
		}
		signs++
		sign := fmt.Sprint("sign", signs)
		isWritten := t.write(at, byRESP, signFront, sign, func() result {
			_, r := p.do(at, []string{"mset", signFront, sign, signBack, sign})
			return r
		})
		return isWritten && t.readSign(at, p, 0)
	}, p.close)
}

func (t *tenant) startPasserBy(rng *rand.Rand) {
	p := t.atProposer(rng)
	t.startClient("passer-by", rng, nil, thinkTime{150 * time.Millisecond, 50 * time.Millisecond, topology.Closing}, func(at *site) bool {
		if rng.IntN(50) == 0 { // the proposer may have moved
			p.close()
		}
		return !t.namespace().HasHeads() || t.readSign(at, p, localread.MaxStaleness)
	}, p.close)
}

// readSign reports whether the sign could be read.
func (t *tenant) readSign(at *site, p *respProtocol, staleness time.Duration) bool {
	began, metPrimary := time.Now(), t.beginRead()
	reply, r := p.do(at, []string{"mget", signFront, signBack})
	if r.outcome != OK || !metPrimary() {
		return r.outcome == OK
	}
	sides := dump.Parse([]byte(reply)).([]any)
	front, _ := sides[0].(string)
	if sides[0] != sides[1] {
		t.r.history.violate(invariant.Serializable, "in %s of %s, the sides of the sign are %q", t.name, at.name, sides)
	}
	if wrong := t.ledger.wrong(signFront, front, since(began.Add(-staleness))); wrong != "" {
		t.r.history.violate(invariant.BoundedStaleness, "in %s of %s, with a staleness of %s, %s", t.name, at.name, staleness, wrong)
	}
	t.r.timeline.touch(LocalReads)
	return true
}
