package client

import (
	"cmp"
	"context"
	"iter"
	"math"
	"math/rand/v2"
	"slices"
	"sync"
	"time"

	"github.com/kvasirdb/kvasir/internal/core/topology"
	"github.com/kvasirdb/kvasir/internal/transport/kverror"
)

// avoidFor is how long a node that does not serve, or is far behind, is asked last. Since it refuses at once, it has the fewest calls
// under way, and would otherwise be asked first, until the budget for retries is spent.
const avoidFor = time.Second

// avoid notes that an address is to be asked last for a while, if a failure says so.
func (c *Client) avoid(address string, e *kverror.Error) {
	switch e.Reason {
	case kverror.ReasonStopping, kverror.ReasonNotReady, kverror.ReasonTooShort:
		c.avoided.Store(address, time.Now().Add(avoidFor))
	case kverror.ReasonOverloaded:
		c.avoided.Store(address, time.Now().Add(e.RetryAfter))
	}
}

// avoids reports whether an address is to be asked last.
func (c *Client) avoids(address string) bool {
	until, ok := c.avoided.Load(address)
	return ok && time.Now().Before(until.(time.Time))
}

// inOrder yields the addresses to try, the best one first. Mostly one is enough, so the others are only computed when the first
// one has failed.
func (c *Client) inOrder(req request, now time.Time) iter.Seq[string] {
	return func(yield func(string) bool) {
		first := c.nearest(req, now)
		if first != "" && !yield(first) {
			return
		}
		for _, address := range c.candidates(req) {
			if address != first && !yield(address) {
				return
			}
		}
	}
}

// nearest returns the best candidate if that is the own node, or a replica of the key which is known to answer, or "".
func (c *Client) nearest(req request, now time.Time) (address string) {
	v := c.view.Load()
	if req.only != "" || req.key == nil || !v.topology.Formed() {
		return req.only
	}
	if !req.inRound() && c.prefersOwn(v, &req) {
		return c.cfg.Own.Address // even if it is no replica of the key
	}
	var few [8]candidate
	all := few[:0]
	c.replicas(v, req, func(n *topology.Node) {
		l := c.known(n.Address)
		if l == nil && c.view.Load() == v {
			l, _ = c.link(n.Address) // replicas that were never asked should get their share of the load, too
		}
		if l == nil || !l.Up() || v.unhealthy[n.Incarnation] || c.avoids(n.Address) {
			return
		}
		cand := candidate{address: n.Address, turn: l.turn, run: l.run.Load(), load: float64(l.Pending()), busy: now.UnixNano()-l.busyAt.Load() < int64(spreadFor), tie: rand.Uint32()}
		cand.latency, cand.queueing = l.latencies[req.class].now(now)
		all = append(all, cand)
	})
	if len(all) == 0 {
		return ""
	}
	if req.inRound() {
		return all[0].address // see attempt
	}
	weigh(all)
	if usual := slices.MinFunc(all, candidate.compareTurn); !usual.slow && !usual.busy && usual.load < spreadThreshold && !slices.ContainsFunc(all, candidate.unmeasured) {
		return usual.address
	}
	next, begins := inRuns(all)
	if l := c.known(next.address); begins && l != nil {
		l.run.Store(c.runs.Add(1))
	}
	return next.address
}

// inRuns returns the candidate whose run of calls began last, until it has twice the load of another one. Then a run begins at the least
// loaded one. Always taking the least load would split the calls of one moment into small frames, and busy nodes spend a third of their
// time on frames. Runs are kept by address, so that the calls for one replica set do not end the runs in the others.
func inRuns(all []candidate) (_ candidate, begins bool) {
	least := slices.MinFunc(all, candidate.compare)
	if last := slices.MaxFunc(all, candidate.compareRun); !last.slow && last.load < 2*least.load {
		return last, false
	}
	return least, true
}

// spreadThreshold is how many calls may be under way at a client's usual coordinator before others get calls, too.
//
// A client keeps to one replica of a key as its coordinator, while that is not slower than the others. Then its calls share frames,
// commits and syncs, which are most of the work of small requests. Each client has an order of its own, so that the nodes get equal
// shares.
const spreadThreshold = 64

// spreadFor is for how long a client no longer keeps to a node that was busy. Once others have their share, the node may not be.
const spreadFor = 10 * time.Second

// spread notes that a node is busy. A node whose CPU is the limit gains less by larger frames than it loses by doing all the work.
func (c *Client) spread(address string) {
	if l := c.known(address); l != nil {
		l.busyAt.Store(time.Now().UnixNano())
	}
}

// replicas calls visit for each node of the client's region that is read for a key. For a round, those of the region that proposes come
// first, wherever that is.
func (c *Client) replicas(v *view, req request, visit func(*topology.Node)) {
	t := v.topology
	n := t.Width()
	ns := t.Namespace(req.namespace)
	if ns != nil {
		n = ns.N
	}
	slots, proposing := t.Slots(t.VnodeOf(ns, req.key), n), ""
	if ns != nil && req.inRound() {
		slots, proposing = t.Proposers(ns, req.key), ns.ProposerRegion
	}
	for _, s := range slots {
		if node := t.Node(s.Read); node != nil && (node.Region == proposing || !c.isFar(t, node.Region)) {
			visit(node)
		}
	}
}

// unanswering is added to the rank of a candidate that does not answer.
const unanswering = 8

// candidates returns the addresses to try, the best one first: replicas of the key that answer, then other nodes that answer,
// then the rest.
func (c *Client) candidates(req request) []string {
	if req.only != "" {
		return []string{req.only}
	}
	v := c.view.Load()
	now := time.Now()
	var out []candidate
	add := func(address string, distance int, unhealthy bool) {
		if slices.ContainsFunc(out, func(o candidate) bool { return o.address == address }) {
			return
		}
		cand := candidate{address: address, rank: distance, tie: rand.Uint32()}
		l := c.known(address)
		switch {
		case l == nil:
			cand.rank += 1 // not known: after a replica that answers
		case l.Up():
			cand.load = float64(l.Pending())
			cand.latency, cand.queueing = l.latencies[req.class].now(now)
		case l.tried():
			cand.rank += unanswering
		default:
			cand.rank += 1
		}
		if unhealthy || c.avoids(address) {
			cand.rank += 4
		}
		out = append(out, cand)
	}
	t := v.topology
	if req.key != nil && t.Formed() {
		c.replicas(v, req, func(n *topology.Node) { add(n.Address, 0, v.unhealthy[n.Incarnation]) })
	}
	reporting := map[string]bool{}
	for i := range t.Nodes {
		n := &t.Nodes[i]
		if n.Role == topology.Reporting {
			reporting[n.Address] = true
			continue
		}
		add(n.Address, 2, v.unhealthy[n.Incarnation])
	}
	for _, e := range c.endpoints {
		if !reporting[e] {
			add(e, 3, false)
		}
	}
	out = c.nearOnly(t, out)
	weigh(out)
	slices.SortFunc(out, candidate.compare)
	addresses := make([]string, len(out))
	for i, o := range out {
		addresses[i] = o.address
	}
	return addresses
}

// nextConnection is how long a connection may take before the next one is tried as well.
const nextConnection = 150 * time.Millisecond

// connected returns the address. If no attempt to connect to it has ended yet, connected instead tries all candidates, each a
// little after the one before, and returns the first one that answers ("happy eyeballs", RFC 8305).
func (c *Client) connected(ctx context.Context, req request, address string) string {
	if l, err := c.link(address); err != nil || l.tried() || req.only != "" {
		return address
	}
	var trying sync.WaitGroup
	defer trying.Wait()
	ended, cancel := context.WithCancel(ctx)
	defer cancel()
	waiting := c.candidates(req)
	waiting = slices.Insert(slices.DeleteFunc(waiting, func(a string) bool { return a == address }), 0, address)
	tried := make(chan *link)
	next := time.NewTimer(0)
	defer next.Stop()
	for running := 0; running+len(waiting) > 0; {
		select {
		case l := <-tried:
			if running--; l.Up() {
				return l.Address()
			}
			next.Reset(0)
		case <-next.C:
			if len(waiting) == 0 {
				continue
			}
			l, err := c.link(waiting[0])
			waiting = waiting[1:]
			if err != nil {
				return address
			}
			running++
			trying.Go(func() {
				select {
				case <-l.Ready():
				case <-ended.Done():
					return
				}
				select {
				case tried <- l:
				case <-ended.Done():
				}
			})
			next.Reset(nextConnection)
		case <-ctx.Done():
			return address
		}
	}
	return address
}

// candidate is an address that a request may be sent to. Lower values are better.
type candidate struct {
	address  string
	rank     int
	load     float64 // calls under way
	latency  float64
	queueing float64 // the part of latency that this client may have caused
	slow     bool    // more than twice as slow as the fastest one
	busy     bool    // it has lately used nearly all its CPU
	turn     uint32  // its place in the order of this client
	run      uint64  // the number of its last run of calls
	tie      uint32  // random
}

func (a candidate) compareTurn(b candidate) int { return cmp.Compare(a.turn, b.turn) }
func (a candidate) compareRun(b candidate) int  { return cmp.Compare(a.run, b.run) }
func (a candidate) unmeasured() bool            { return a.latency == 0 }

func (a candidate) compare(b candidate) int {
	switch {
	case a.rank != b.rank:
		return a.rank - b.rank
	case a.load != b.load:
		return cmp.Compare(a.load, b.load)
	case a.tie < b.tie:
		return -1
	}
	return 1
}

// weigh multiplies the load of each candidate that is more than twice as slow as the fastest one by how much slower it
// is. Queueing is no reason: the usual coordinator would always look slower than the idle ones.
func weigh(all []candidate) {
	fastest := math.Inf(1)
	for _, c := range all {
		if c.latency > 0 {
			fastest = min(fastest, c.latency)
		}
	}
	for i, c := range all {
		if c.latency-c.queueing > 2*fastest {
			all[i].load, all[i].slow = (c.load+1)*c.latency/fastest, true
		}
	}
}
