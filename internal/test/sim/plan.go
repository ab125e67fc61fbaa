package sim

import (
	"fmt"
	"math/rand/v2"
	"slices"
	"strings"
	"time"

	"github.com/kvasirdb/kvasir/internal/node"
	"github.com/kvasirdb/kvasir/internal/test/sim/replay"
)

// track is one kind of fault, with random numbers of its own. Again and again it waits for about every, breaks something
// that no other track has broken, and repairs it.
type track struct {
	name  string
	every time.Duration
	fault func(*faults, *rand.Rand)
	// loops is set for tracks that run while the control loops are at work.
	loops bool
	// reports is set for tracks that run beside reporting nodes.
	reports bool
	// stalls is set for tracks in which a node waits for its disk with a mutex held. With stock Go, time would stop.
	stalls bool
	// inLulls is set for tracks that do not rest in a lull.
	inLulls bool
	// last is set for a track that runs once, after all others, so that it can demand progress.
	last bool
}

var tracks = []track{
	{name: "crashes", every: 12 * time.Second, fault: onNode((*faults).crash)},
	{name: "more-crashes", every: 15 * time.Second, fault: onNode((*faults).crash)},
	{name: "correlated-crashes", every: 50 * time.Second, fault: (*faults).correlated},
	{name: "large-programs", every: 20 * time.Second, fault: (*faults).killLarge},
	{name: "restarts", every: 40 * time.Second, fault: onNode((*faults).restart)},
	{name: "cuts", every: 10 * time.Second, fault: onNode((*faults).cut)},
	{name: "more-cuts", every: 20 * time.Second, fault: onNode((*faults).cut)},
	{name: "partitions", every: 40 * time.Second, fault: (*faults).partition},
	{name: "pauses", every: 25 * time.Second, fault: onNode((*faults).pauseNode)},
	{name: "hit-writes", every: 10 * time.Second, fault: soonOnNode((*faults).hitWrite)},
	{name: "loss", every: 60 * time.Second, fault: (*faults).loss},
	{name: "resets", every: 20 * time.Second, fault: (*faults).resets},
	{name: "messages", every: 15 * time.Second, fault: (*faults).disturbMessages},
	{name: "lost-replies", every: 8 * time.Second, fault: (*faults).loseReply},
	{name: "undecided-rounds", every: 25 * time.Second, fault: (*faults).undecidedRounds},
	{name: "broken-chains", every: 20 * time.Second, fault: (*faults).breakChain},
	{name: "late-steps", every: 15 * time.Second, fault: (*faults).lateSteps},
	{name: "latencies", every: 25 * time.Second, fault: onNode((*faults).slow)},
	{name: "links", every: 30 * time.Second, fault: (*faults).slowLinks},
	{name: "slow-disks", every: 25 * time.Second, fault: onNode((*faults).slowDisk)},
	{name: "held-disks", every: 25 * time.Second, fault: soonOnNode((*faults).heldDisk)},
	{name: "late-hints", every: 50 * time.Second, fault: soonOnNode((*faults).lateHints)},
	{name: "absences", every: 20 * time.Second, fault: (*faults).absence},
	{name: "last-deletes", every: time.Second, fault: (*faults).lastDeletes},
	{name: "lonely-writes", every: 40 * time.Second, fault: (*faults).lonely},
	{name: "broken-logs", every: 40 * time.Second, fault: onNode((*faults).brokenLog)},
	{name: "full-disks", every: 50 * time.Second, fault: onNode((*faults).fullDisk), stalls: true},
	{name: "clocks", every: 25 * time.Second, fault: onNode((*faults).clock)},
	{name: "orchestrators", every: 30 * time.Second, fault: (*faults).orchestrator},
	{name: "leaders", every: 60 * time.Second, fault: (*faults).leader},
	{name: "no-orchestrators", every: 90 * time.Second, fault: (*faults).noOrchestrators},
	{name: "emptied-orchestrators", every: 40 * time.Second, fault: (*faults).emptiedOrchestrator},
	{name: "replaced-orchestrators", every: 40 * time.Second, fault: (*faults).replaceOrchestrator},
	{name: "namespaces", every: 20 * time.Second, fault: (*faults).changeNamespace},
	{name: "unheard-changes", every: 30 * time.Second, fault: soonOnNode((*faults).changeUnheard)},
	{name: ringChanges, every: 4 * time.Second, fault: (*faults).changeRing, inLulls: true},
	{name: "hit-moves", every: 15 * time.Second, fault: (*faults).hitMove},
	{name: "split-moves", every: 10 * time.Second, fault: (*faults).splitMove},
	{name: "lost-disks", every: 60 * time.Second, fault: onNode((*faults).lostDisk)},
	{name: "old-copies", every: 60 * time.Second, fault: onNode((*faults).oldCopy)},
	{name: revocations, every: 10 * time.Second, fault: (*faults).revoke},
	{name: "flipped-bits", every: 60 * time.Second, fault: onNode((*faults).flipBit), stalls: true},
	{name: "unreadable-tables", every: 90 * time.Second, fault: onNode((*faults).breakSectors), stalls: true},
	{name: "damaged-files", every: 40 * time.Second, fault: onNode((*faults).damageFile)},
	{name: "sick-disks", every: 40 * time.Second, fault: (*faults).sickDisk, stalls: true},
	{name: sickness, fault: (*faults).sickness, stalls: true, last: true},
	{name: "crowded-disks", every: 50 * time.Second, fault: onNode((*faults).crowdDisk), stalls: true},
	{name: "nearly-full-disks", every: 40 * time.Second, fault: soonOnNode((*faults).nearlyFullDisk)},
	{name: "hit-switches", every: 40 * time.Second, fault: (*faults).hitSwitch, inLulls: true},
	{name: "other-sites", every: 20 * time.Second, fault: (*faults).breakOtherSite},
	{name: "site-cuts", every: 40 * time.Second, fault: (*faults).cutSites},
	{name: "loads", every: 45 * time.Second, fault: (*faults).changeLoad, loops: true, inLulls: true},
	{name: "dead-nodes", every: 50 * time.Second, fault: onNode((*faults).deadNode), loops: true},
	{name: "flapping-nodes", every: 30 * time.Second, fault: onNode((*faults).flap), loops: true},
	{name: "gossip-lies", every: 30 * time.Second, fault: onNode((*faults).lie), loops: true},
	{name: "lost-leaders", every: 8 * time.Second, fault: (*faults).loseLeader, loops: true},
	{name: provisionerTrack, every: 30 * time.Second, fault: (*faults).killWrong, loops: true},
	{name: "uneven-rings", every: 60 * time.Second, fault: (*faults).unbalance, loops: true},
	{name: "no-majority", every: 50 * time.Second, fault: (*faults).noMajority, loops: true},
	{name: "reporting-nodes", every: 8 * time.Second, fault: (*faults).reportingNode, reports: true},
	{name: "lease-clocks", every: 15 * time.Second, fault: (*faults).leaseClock, reports: true},
	{name: "reporting-rules", every: 30 * time.Second, fault: (*faults).reportingRules, reports: true},
}

// pace returns after about how long a track repeats its fault in a run, or 0 if it rests. Unless the tracks were chosen, each run leaves
// some out and has more of others, since some faults hide the effects of others (Groce et al., "Swarm Testing", 2012).
func (c RunConfig) pace(t track, rng *rand.Rand) time.Duration {
	switch {
	case t.stalls && !replay.Active():
		return 0
	case c.Faults != nil || t.name == ringChanges:
		return t.every
	}
	return [...]time.Duration{0, t.every / 3, t.every, t.every}[rng.IntN(4)]
}

// onNode returns the fault of a track that claims a node, breaks it, and releases it. If no node is free, nothing happens.
func onNode(fault func(f *faults, rng *rand.Rand, name string)) func(*faults, *rand.Rand) {
	return func(f *faults, rng *rand.Rand) {
		if name := f.claim(rng); name != "" {
			defer f.release(name)
			fault(f, rng, name)
		}
	}
}

// soonOnNode is onNode, but waits a while for a node.
func soonOnNode(fault func(f *faults, rng *rand.Rand, name string)) func(*faults, *rand.Rand) {
	return func(f *faults, rng *rand.Rand) {
		if name := f.claimSoon(rng); name != "" {
			defer f.release(name)
			fault(f, rng, name)
		}
	}
}

// Tracks returns the tracks that run by default.
func Tracks() []string {
	return trackNames(func(t track) bool { return !t.loops && !t.reports })
}

// autonomyTracks returns the tracks of the control loops, and some of those that run by default.
func autonomyTracks() []string {
	return append(trackNames(func(t track) bool { return t.loops }), "more-cuts", "latencies", "sick-disks", "orchestrators", "hit-switches", "other-sites", "site-cuts")
}

// reportingTracks returns the tracks of reporting nodes, and some of those that run by default.
func reportingTracks() []string {
	return append(trackNames(func(t track) bool { return t.reports }),
		"crashes", "cuts", "partitions", "pauses", "slow-disks", "sick-disks", "clocks", "orchestrators", "leaders", "no-orchestrators", "lost-disks", ringChanges,
		"hit-switches", "other-sites", "site-cuts")
}

func trackNames(of func(track) bool) []string {
	var out []string
	for _, t := range tracks {
		if of(t) {
			out = append(out, t.name)
		}
	}
	return out
}

// loops reports whether the control loops are at work.
func (c RunConfig) loops() bool {
	return slices.ContainsFunc(c.tracks(), func(t track) bool { return t.loops })
}

// reports reports whether there are reporting nodes.
func (c RunConfig) reports() bool {
	return slices.ContainsFunc(c.tracks(), func(t track) bool { return t.reports })
}

// zones returns the number of zones in runs with control loops.
func (c RunConfig) zones() int { return []int{1, 3}[c.Seed/2%2] }

// seemsLarge holds in half of the runs with conversions. The scans and moves of home then take many seconds, as those of large namespaces do.
func (c RunConfig) seemsLarge() bool {
	return c.Has(Conversions) && streamOf(c.Seed, "slow copies").IntN(2) == 0
}

// distance returns the latency between hosts. In half of the runs they are in one rack, where requests mostly wait for disks. In the
// others they are in different buildings, so that faults and switches also meet requests between their reads and their writes.
func (c RunConfig) distance() time.Duration {
	return oneOf(streamOf(c.Seed, "distance"), 0, 2*time.Millisecond)
}

// vnodes returns the number of vnodes at home. A scan reads 16 of them at a time.
func (c RunConfig) vnodes() int {
	if c.seemsLarge() {
		return 32
	}
	return 16
}

// configure has nodes serve HTTP. In three seeds of seven, they keep even the small values of a simulation in blob files.
func (c RunConfig) configure(n *node.Config) {
	n.HTTPListen = hostOf(n.Listen) + httpPort
	if c.Seed%7%2 == 1 {
		n.MinBlobBytes = 16
	}
}

func (c RunConfig) size() (nodes, orchestrators int) {
	switch {
	case c.Seed%2 == 1 && !c.reports(), c.loops():
		return 5, 3
	case c.Seed%4 == 2, c.reports():
		return 3, 3
	}
	return 3, 1
}

func (c RunConfig) tracks() []track {
	names := c.Faults
	if names == nil {
		names = Tracks()
	}
	var out []track
	for _, t := range tracks {
		if slices.Contains(names, t.name) {
			out = append(out, t)
		}
	}
	return out
}

// String returns all options of a run.
func (c RunConfig) String() string {
	nodes, orchestrators := c.size()
	var names []string
	for _, t := range c.tracks() {
		names = append(names, t.name)
	}
	return fmt.Sprintf("seed=%d minutes=%g nodes=%d orchestrators=%d features=%v faults=%s", c.Seed, c.Minutes, nodes, orchestrators, c.Features, strings.Join(names, ","))
}

// ParseFaults reads names of tracks, separated by commas. "autonomy" and "reporting" stand for several.
func ParseFaults(s string) ([]string, error) {
	out := []string{}
	for name := range strings.SplitSeq(s, ",") {
		switch {
		case name == "":
		case name == Autonomy:
			out = append(out, autonomyTracks()...)
		case name == Reporting:
			out = append(out, reportingTracks()...)
		case slices.ContainsFunc(tracks, func(t track) bool { return t.name == name }):
			out = append(out, name)
		default:
			return nil, fmt.Errorf("there are no faults %q", name)
		}
	}
	return out, nil
}
