package sim

import (
	"context"
	"fmt"
	"math/rand/v2"
	"time"
)

// names returns the nodes, spares included, and then the orchestrators.
func (f *faults) names() []string {
	return append(numbered("node", f.r.nodes()), f.r.orchestrators()...)
}

// partition cuts some processes off from all others: mostly a minority of the nodes, and any of the orchestrators.
func (f *faults) partition(rng *rand.Rand) {
	var nodes []string
	for range 1 + rng.IntN((f.r.report.Nodes+1)/2) {
		if name := f.claim(rng); name != "" {
			nodes = append(nodes, name)
			defer f.release(name)
		}
	}
	if len(nodes) == 0 {
		return
	}
	side := nodes
	for i := range f.r.report.Orchestrators {
		if rng.IntN(3) == 0 {
			side = append(side, fmt.Sprint("orch", i+1))
		}
	}
	f.note("partition", "%v from all others", side)
	f.r.w.Partition(side)
	pause(rng, 20)
	f.r.w.Join(side)
	f.r.history.Note("%v are connected again", side)
}

func (f *faults) pauseNode(rng *rand.Rand, name string) {
	kind, d := "pause", time.Duration(1+rng.IntN(12_000))*time.Millisecond
	if rng.IntN(2) == 0 { // as long as nobody gives it up for
		kind, d = "stall", time.Duration(1+rng.IntN(900))*time.Millisecond
	}
	f.note(kind, "%s for %s", name, d)
	f.hold(name, d)
	f.r.w.Pause(name)
	time.Sleep(d)
	f.r.w.Resume(name)
}

// loss drops some datagrams of gossip everywhere.
func (f *faults) loss(rng *rand.Rand) {
	share := 0.02 + 0.5*rng.Float64()*rng.Float64()
	f.note("loss", "%.0f%% of all datagrams", share*100)
	f.r.w.Net.SetLoss(share)
	pause(rng, 30)
	f.r.w.Net.SetLoss(0)
}

func (f *faults) resets(rng *rand.Rand) {
	names := f.names()
	for range 1 + rng.IntN(6) {
		a, b := names[rng.IntN(f.r.report.Nodes)], names[rng.IntN(len(names))]
		if a == b {
			continue
		}
		f.note("reset", "between %s and %s", a, b)
		f.r.w.Net.Reset(f.r.w.Host(a), f.r.w.Host(b))
		pause(rng, 1)
	}
}

// slowLinks delays some links, each by another time, so that messages overtake each other.
func (f *faults) slowLinks(rng *rand.Rand) {
	names := f.names()
	late := map[[2]string]time.Duration{}
	for range 1 + rng.IntN(6) {
		a, b := names[rng.IntN(len(names))], names[rng.IntN(len(names))]
		late[[2]string{f.r.w.Host(a), f.r.w.Host(b)}] = time.Duration(1+rng.IntN(250)) * time.Millisecond
	}
	f.note("slow links", "%v", late)
	for link, d := range late {
		f.setLink(link, d)
	}
	pause(rng, 12)
	for link := range late {
		f.setLink(link, 0)
	}
}

// leader crashes the orchestrators' leader, or cuts it off from the others.
func (f *faults) leader(rng *rand.Rand) {
	name := ""
	s, err := clusterStatus(context.Background(), f.r.controls[fmt.Sprint("node", 1+rng.IntN(f.r.report.Nodes))])
	if err != nil {
		return
	}
	for _, o := range s.GetOrchestrators() {
		if o.GetStatus().GetRaftState() == "leader" {
			name = o.GetName()
		}
	}
	if name == "" || !f.claimAll(name) {
		return
	}
	defer f.release(name)
	if rng.IntN(2) == 0 {
		f.note("leader kill -9", "%s", name)
		f.end(name, Kill)
		pause(rng, 10)
		f.start(name)
		return
	}
	f.note("leader paused", "%s", name)
	f.hits(name)
	f.r.w.Pause(name)
	pause(rng, 8)
	f.r.w.Resume(name)
}

func (f *faults) noOrchestrators(rng *rand.Rand) {
	names := f.r.orchestrators()
	if !f.claimAll(names...) {
		return
	}
	defer f.release(names...)
	how := Crash(rng.IntN(2))
	f.note("no orchestrators", "%v", names)
	for _, n := range names {
		f.end(n, how)
	}
	pause(rng, 25)
	for _, n := range names {
		f.start(n)
	}
}
