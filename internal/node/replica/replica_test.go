package replica

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/kvasirdb/kvasir/internal/core/hlc"
	"github.com/kvasirdb/kvasir/internal/core/record"
	"github.com/kvasirdb/kvasir/internal/core/topology"
	"github.com/kvasirdb/kvasir/internal/node/storage"
	"github.com/kvasirdb/kvasir/internal/test/harness/await"
	"github.com/kvasirdb/kvasir/internal/transport/kverror"
	replicav1 "github.com/kvasirdb/kvasir/proto/kvasir/replica/v1"
)

// Invariant NoReuse: every timestamp is reserved before it is issued or joined, and a restarted clock continues
// above it, whatever the wall clock does.
func TestClockReservesBeforeUse(t *testing.T) {
	var reserved hlc.Timestamp
	wall := int64(1_000_000)
	writes := 0
	reserve := func(ts hlc.Timestamp) error {
		if ts.Millis() > wall+600+leastReservation.Milliseconds() {
			t.Fatalf("%d ms ahead are reserved", ts.Millis()-wall)
		}
		reserved, writes = max(reserved, ts), writes+1
		return nil
	}
	clock := func() *Clock {
		return NewClock(func() int64 { return wall }, reserved, reserve, slog.New(slog.DiscardHandler))
	}
	c := clock()
	var last hlc.Timestamp
	for i := range 2000 {
		ts, err := c.Tick()
		if err != nil {
			t.Fatal(err)
		}
		if ts <= last || ts > reserved {
			t.Fatalf("issued %s after %s, with %s reserved", ts, last, reserved)
		}
		last = ts
		switch {
		case i%100 == 0:
			wall++
		case i == 700:
			wall -= 5000
			c = clock() // a restart, with the clock set back
		case i == 1400:
			if err := c.ObserveTimestamp(hlc.At(wall + 300)); err != nil {
				t.Fatal(err)
			}
			last = hlc.At(wall + 300)
			if last > reserved {
				t.Fatal("a joined timestamp is not reserved")
			}
			c = clock()
		}
	}
	if writes > 50 {
		t.Errorf("%d reservations for 2000 timestamps", writes)
	}
	failing := NewClock(func() int64 { return wall }, 0, func(hlc.Timestamp) error { return errors.New("disk") }, nil)
	if _, err := failing.Tick(); err == nil {
		t.Error("a timestamp that cannot be reserved is issued")
	}
}

// Callers that wait for a slow disk, each with a later timestamp, need at most one more write together, not one
// each.
func TestClockReservesForAllWhoWait(t *testing.T) {
	var wall, writes atomic.Int64
	slow := make(chan struct{})
	c := NewClock(wall.Load, 0, func(hlc.Timestamp) error {
		writes.Add(1)
		<-slow
		return nil
	}, nil)
	var waiting sync.WaitGroup
	for range 50 {
		last := c.Last()
		wall.Add(1)
		waiting.Go(func() {
			if _, err := c.Tick(); err != nil {
				t.Error(err)
			}
		})
		await.Until(t, "the clock has ticked", func() bool { return c.Last() != last })
	}
	close(slow)
	waiting.Wait()
	if n := writes.Load(); n > 2 {
		t.Errorf("%d writes for those who waited for the first", n)
	}
}

// The reservation is extended in the background before it runs out.
func TestClockExtendsInTheBackground(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := NewClock(func() int64 { return time.Now().UnixMilli() }, 0, func(hlc.Timestamp) error { return nil }, nil)
		ctx, cancel := context.WithCancel(t.Context())
		var wg sync.WaitGroup
		wg.Go(func() { c.Run(ctx) })
		for i := range 100 {
			if i > 0 && !c.Covers(hlc.At(c.Wall())) { // the first one has to wait
				t.Error("a caller had to wait for a reservation")
			}
			if _, err := c.Tick(); err != nil {
				t.Fatal(err)
			}
			synctest.Wait()
			time.Sleep(10 * time.Millisecond)
		}
		cancel()
		wg.Wait()
	})
}

func TestClockSkewLimits(t *testing.T) {
	wall := int64(1_000_000)
	c := NewClock(func() int64 { return wall }, 0, func(hlc.Timestamp) error { return nil }, slog.New(slog.DiscardHandler))
	if err := c.CheckAhead(hlc.At(wall + 500)); err != nil {
		t.Error(err)
	}
	if c.CheckAhead(hlc.At(wall+501)) == nil {
		t.Error("501 ms ahead passes")
	}
	c.ObserveTimestamp(hlc.At(wall + 250))
	if err := c.MayCoordinate(); err != nil {
		t.Error(err)
	}
	c.ObserveTimestamp(hlc.At(wall + 251))
	if err := c.MayCoordinate(); err == nil || kverror.AsError(err).Details["lead_ms"] != "251" || c.Problem() == "" {
		t.Errorf("a lead of 251 ms: %v", err)
	}
	if err := c.CheckOffset(); err != nil {
		t.Errorf("a lead says that the wall clock is off: %v", err)
	}
}

// testClock returns a clock whose wall clock is ahead by what set sets. It is for
// synctest bubbles.
func testClock() (c *Clock, set func(ahead time.Duration)) {
	var ahead time.Duration
	c = NewClock(func() int64 { return time.Now().Add(ahead).UnixMilli() }, 0, func(hlc.Timestamp) error { return nil }, slog.New(slog.DiscardHandler))
	return c, func(d time.Duration) { ahead = d }
}

func TestClockAgainstItsPeers(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c, _ := testClock()
		for i, tc := range []struct {
			ahead time.Duration // of a peer
			ok    bool
		}{
			{2 * time.Second, true}, {2 * time.Second, true}, {2 * time.Second, false}, // three opinions
			{0, false}, {0, false},
			{0, true}, // 3 against 3: this clock's own word counts
			{0, true},
		} {
			c.Observe(uint64(i), tc.ahead)
			if err := c.MayCoordinate(); (err == nil) != tc.ok || (c.CheckOffset() == nil) != tc.ok {
				t.Errorf("after %d opinions: %v", i+1, err)
			}
		}
		time.Sleep(sampleAge + time.Second)
		c.Observe(99, time.Hour)
		if _, opinions := c.Offset(); opinions != 1 || c.MayCoordinate() != nil {
			t.Errorf("%d opinions: old ones count", opinions)
		}
		if p := c.Problem(); !strings.Contains(p, "too few to be sure") {
			t.Errorf("one opinion is told of as %q", p)
		}
	})
}

// A jump of the wall clock shows at once, in both directions, although no peer was heard since.
func TestClockJumpShowsAtOnce(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		for _, jump := range []time.Duration{10 * time.Minute, -10 * time.Minute, 251 * time.Millisecond, -251 * time.Millisecond} {
			c, set := testClock()
			for p := range uint64(3) {
				c.Observe(p, 0)
			}
			time.Sleep(time.Second)
			if err := c.MayCoordinate(); err != nil {
				t.Fatal(err)
			}
			set(jump)
			if offset, _ := c.Offset(); offset != jump || c.CheckOffset() == nil {
				t.Errorf("after a jump of %s the offset is %s: %v", jump, offset, c.CheckOffset())
			}
			set(0)
			if err := c.CheckOffset(); err != nil {
				t.Errorf("after a jump of %s and back: %v", jump, err)
			}
		}
	})
}

// Of three nodes only the one whose clock is off sees an offset, and the other two see its clock as off. Its
// own replica accepts only what those of its peers accept, and so nothing that would stop them.
func TestOneOfThreeClocksIsOff(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		good, _ := testClock()
		good.Observe(2, 0)
		good.Observe(3, 10*time.Minute)
		if p := good.Problem(); p != "" {
			t.Errorf("a good clock's problem: %s", p)
		}
		bad, set := testClock()
		set(10 * time.Minute)
		bad.Observe(1, -10*time.Minute)
		now := hlc.At(bad.Wall())
		if err := bad.CheckAhead(now); err != nil {
			t.Errorf("one peer makes a replica refuse: %v", err)
		}
		bad.Observe(2, -10*time.Minute)
		if offset, _ := bad.Offset(); offset != 10*time.Minute || bad.MayCoordinate() != nil || bad.Problem() == "" {
			t.Errorf("offset %s, %v, problem %q", offset, bad.MayCoordinate(), bad.Problem())
		}
		if bad.CheckAhead(now) == nil {
			t.Error("it takes what both peers refuse")
		}
		if err := bad.CheckAhead(hlc.At(time.Now().UnixMilli() + 500)); err != nil {
			t.Errorf("it refuses what its peers take: %v", err)
		}
		// A peer that has been down for long still supports the opinion of one that is alive.
		time.Sleep(time.Hour)
		bad.Observe(1, -10*time.Minute)
		if bad.CheckAhead(hlc.At(bad.Wall())) == nil {
			t.Error("it takes what its peer refuses while the other one is down")
		}
		// A node whose clock is behind judges by its own clock. Its peers accept what it accepts.
		set(-10 * time.Minute)
		if bad.CheckAhead(hlc.At(time.Now().UnixMilli())) == nil {
			t.Error("a timestamp 10 minutes ahead of a clock that is behind passes")
		}
	})
}

func TestFence(t *testing.T) {
	at := func(e uint64) *topology.Topology { return &topology.Topology{Epoch: e} }
	f := NewFence(at(1))
	first := f.pin()
	if !f.Advance(at(3)) || f.Advance(at(3)) || f.Advance(at(2)) {
		t.Fatal("a fence advances to newer topologies only")
	}
	second := f.pin()
	if first.topology.Epoch != 1 || second.topology.Epoch != 3 {
		t.Fatalf("requests run under epochs %d and %d", first.topology.Epoch, second.topology.Epoch)
	}
	if got := f.Drained(); got != 1 {
		t.Errorf("drained is %d while a request runs under epoch 1", got)
	}
	f.Advance(at(4))
	second.release()
	if got := f.Drained(); got != 1 {
		t.Errorf("drained is %d while a request runs under epoch 1", got)
	}
	first.release()
	if got := f.Drained(); got != 4 {
		t.Errorf("drained is %d, want 4", got)
	}
}

// However requests and topologies race, no request is served by an epoch below the drained one.
func TestFenceUnderRaces(t *testing.T) {
	f := NewFence(&topology.Topology{Epoch: 1})
	var wg sync.WaitGroup
	stop := make(chan struct{})
	for range 4 {
		wg.Go(func() {
			for {
				select {
				case <-stop:
					return
				default:
				}
				l := f.pin()
				if d := f.Drained(); d > l.topology.Epoch {
					t.Errorf("epoch %d is drained while a request runs under %d", d, l.topology.Epoch)
				}
				l.release()
			}
		})
	}
	for e := uint64(2); e < 3000; e++ {
		f.Advance(&topology.Topology{Epoch: e})
	}
	close(stop)
	wg.Wait()
}

func TestStoreErrors(t *testing.T) {
	r := newReplica(t)
	for err, reason := range map[error]string{
		storage.ErrDiskFull:                            kverror.ReasonDiskFull,
		fmt.Errorf("x: %w", storage.ErrCorrupt):        kverror.ReasonCorrupt,
		errors.New("something the disk said just now"): kverror.ReasonInternal,
	} {
		if e := r.asError(err); e.Reason != reason || !strings.Contains(e.Message, err.Error()) {
			t.Errorf("%v becomes %+v", err, e)
		}
	}
	if _, err := header([]byte("junk")); !errors.Is(err, storage.ErrCorrupt) {
		t.Errorf("header of junk: %v", err)
	}
	if b, err := header([]byte("\x01\x01\x00\x00\x00\x00\x00\x00\x00\x01\x01payload")); err != nil || bytes.Contains(b, []byte("payload")) {
		t.Errorf("header %x, %v", b, err)
	}
	large := record.Encode(record.Record{Kind: record.Value, Payload: make([]byte, 1<<20)})
	if b, err := header(large); err != nil || &b[0] == &large[0] {
		t.Errorf("a header of %d bytes keeps 1 MiB in memory, %v", len(b), err)
	}
}

// A ping is answered at once, even if the other calls of its frame have to wait.
func TestPingsWaitForNothing(t *testing.T) {
	r := newReplica(t)
	r.cfg.CatchUp = func(context.Context, uint64, string) error { return errors.New("still at an older epoch") }
	var got []uint64
	rest := r.Handle(t.Context(), "peer", []*replicav1.Call{
		{Id: 1, Epoch: 999, Operation: &replicav1.Call_Read{Read: &replicav1.Read{Namespace: 1, Key: []byte("k")}}},
		{Id: 2, Operation: &replicav1.Call_Ping{Ping: &replicav1.Ping{}}},
	}, func(reply *replicav1.Reply) { got = append(got, reply.GetId()) })
	if !slices.Equal(got, []uint64{2}) || rest == nil {
		t.Fatalf("answered at once are %v", got)
	}
	if rest(); !slices.Equal(got, []uint64{2, 1}) {
		t.Errorf("answered are %v", got)
	}
}

// When the clocks of the cluster were set back, the error says so. Once the cluster has agreed on its time, versions
// continue above the stored ones, and a timestamp may be as far ahead of the time as otherwise.
func TestClockFollowsTheCluster(t *testing.T) {
	const hour = 3_600_000
	wall := int64(1000 * hour)
	c := NewClock(func() int64 { return wall }, 0, func(hlc.Timestamp) error { return nil }, slog.New(slog.DiscardHandler))
	stored := hlc.At(wall + hour)
	if err := c.ObserveTimestamp(stored); err != nil {
		t.Fatal(err)
	}
	if err := c.MayCoordinate(); err == nil || !strings.Contains(err.Error(), "set back, and stored versions are 1h0m0s ahead") {
		t.Errorf("the error is %v", err)
	}
	c.SetSlew(hlc.SlewFrom(wall, hour+1000))
	if err := c.MayCoordinate(); err != nil || c.Lead() != 0 || c.LeadOfWall() != hour {
		t.Errorf("it leads the time by %d ms and the wall clock by %d: %v", c.Lead(), c.LeadOfWall(), err)
	}
	if ts, err := c.Tick(); err != nil || ts != hlc.At(wall+hour+1000) {
		t.Errorf("it issues %s after %s: %v", ts, stored, err)
	}
	if c.CheckAhead(hlc.At(wall+hour+1500)) != nil || c.CheckAhead(hlc.At(wall+hour+1501)) == nil {
		t.Error("it does not accept timestamps up to 500 ms ahead of the time")
	}
	expires := c.Now() + 60_000
	if told := c.ForClients(expires); told < wall+60_000 || told > wall+64_000 || c.FromClients(told) != expires {
		t.Errorf("clients are told that what expires in a minute does so %d ms from now", told-wall)
	}
	if c.ForClients(0) != 0 || c.FromClients(0) != 0 {
		t.Error("what never expires does for clients")
	}
}

// A job that took the rounds of another job for clients would rest on an idle cluster.
func TestOnlyCallsOfNodesWithClientsCountAsClients(t *testing.T) {
	for _, hasClients := range []bool{false, true} {
		r := newReplica(t)
		read := &replicav1.Read{Namespace: 1, Key: []byte("k"), Now: uint64(hlc.At(wall))}
		if reply := call(r, &replicav1.Call{HasClients: hasClients, Operation: &replicav1.Call_Read{Read: read}}); reply.GetRead() == nil {
			t.Fatal(reply)
		}
		if r.cfg.Pacer.HasClients() != hasClients || r.cfg.Pacer.HasOwnClients() {
			t.Errorf("after a call with has_clients %v: clients %v, own clients %v", hasClients, r.cfg.Pacer.HasClients(), r.cfg.Pacer.HasOwnClients())
		}
	}
}
