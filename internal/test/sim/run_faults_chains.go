package sim

import (
	"fmt"
	"math/rand/v2"
	"slices"
	"strings"
	"time"
)

// breakChain lets one node write a key until its rounds are chained, and then has another node write it while the first one hears nothing.
// Random faults rarely do that, because a node that is cut off gets no requests.
func (f *faults) breakChain(rng *rand.Rand) {
	l, t := f.r.linear, f.r.topologies.latest()
	ns := t.Namespace(linearSpace)
	if ns == nil {
		return
	}
	name := fmt.Sprintf("chain%d", rng.Uint32())
	key := oneOf(rng, name, "{"+name+"}")
	first := t.Proposers(ns, []byte(key))[0].Read
	own := []string{t.NodeName(first)}
	others := slices.DeleteFunc(f.r.linearNodes(), func(node string) bool { return node == own[0] })
	if len(others) == len(f.r.linearNodes()) {
		return // the clients have no connection to it
	}
	if key != name && f.r.cfg.partitioned() {
		f.loseFlush(rng, key, first, own, others)
	}
	f.note("broken chain", "of %s at %s", key, own[0])
	writes := 0
	appendAt := func(nodes []string) {
		writes++
		l.do(rng, nodes, key, linearWrite{verb: "append", name: fmt.Sprint(writes, ",")})
	}
	for range 3 {
		appendAt(own)
	}
	time.Sleep(500 * time.Millisecond) // until a head is pruned
	var ends []func()
	for _, kind := range []messageKind{prepares, accepts, proposals, hintedCalls, repairCalls} {
		ends = append(ends, f.messages.add(messageFault{kind: kind, mishap: lostCall, percent: 100, to: first}))
	}
	appendAt(others)
	seen := l.do(rng, others, key, linearWrite{verb: "get"})
	time.Sleep(500 * time.Millisecond)
	for _, end := range ends {
		end()
	}
	if seen.found && rng.IntN(2) == 0 {
		l.do(rng, own, key, linearWrite{verb: "put", name: "new,", when: "value", seen: seen.value})
	} else {
		appendAt(own)
	}
	l.do(rng, others, key, linearWrite{verb: "get"})
}

// loseFlush lets only the proposer accept a head that leaves out a row, and then reads that row from the other replicas.
func (f *faults) loseFlush(rng *rand.Rand, partition string, proposer uint64, own, others []string) {
	l, row := f.r.linear, partition+"row"
	f.note("lost flush", "of %s at %s", row, own[0])
	for _, kind := range []messageKind{hintedCalls, repairCalls} {
		defer f.messages.add(messageFault{kind: kind, mishap: lostCall, percent: 100})()
	}
	l.do(rng, own, row, linearWrite{verb: "append", name: strings.Repeat("1", 2<<10) + ","}) // large enough to be flushed with the next accept
	sendAccepts := f.messages.add(messageFault{kind: accepts, mishap: lostCall, percent: 100, spared: proposer, keys: strings.Trim(partition, "{}")})
	l.do(rng, own, partition+"failed", linearWrite{verb: "append", name: "1,"})
	time.Sleep(300 * time.Millisecond) // until the proposer has given up the flush
	sendAccepts()
	l.do(rng, own, partition+"later", linearWrite{verb: "append", name: "1,"})
	defer f.messages.add(messageFault{kind: plainReads, mishap: lostCall, percent: 100, to: proposer})()
	l.do(rng, others, row, linearWrite{verb: "get"})
}
