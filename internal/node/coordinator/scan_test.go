package coordinator_test

import (
	"context"
	"fmt"
	"math/rand/v2"
	"slices"
	"strings"
	"testing"
	"time"

	"google.golang.org/grpc/codes"

	"github.com/kvasirdb/kvasir/internal/core/record"
	"github.com/kvasirdb/kvasir/internal/core/topology"
	"github.com/kvasirdb/kvasir/internal/node/coordinator"
	"github.com/kvasirdb/kvasir/internal/test/harness/slow"
	"github.com/kvasirdb/kvasir/internal/transport/kverror"
	kvv1 "github.com/kvasirdb/kvasir/proto/kvasir/kv/v1"
)

// scanAll follows resume tokens to the end.
func (n *node) scanAll(r *kvv1.ScanRequest) (keys []string, pages int) {
	n.c.t.Helper()
	for {
		resp, err := n.coord.Scan(context.Background(), r)
		if err != nil {
			n.c.t.Fatal(err)
		}
		pages++
		for _, rec := range resp.GetRecords() {
			keys = append(keys, string(rec.GetKey()))
		}
		if len(resp.GetResumeToken()) == 0 {
			return keys, pages
		}
		r.ResumeToken = resp.GetResumeToken()
	}
}

func TestScan(t *testing.T) {
	run(t, 3, nil, func(t *testing.T, c *cluster) {
		var want []string
		for i := range 3000 {
			key := fmt.Sprintf("user/%05d", i)
			c.nodes[i%3].mustPut(key, "v", "all")
			want = append(want, key)
		}
		c.nodes[0].mustPut("usher", "v", "all")
		c.nodes[0].mustPut("a", "v", "all")
		got, pages := c.nodes[1].scanAll(&kvv1.ScanRequest{Prefix: []byte("user/")})
		if !slices.Equal(got, want) {
			t.Errorf("%d keys, want %d in order", len(got), len(want))
		}
		if pages < 3 {
			t.Errorf("%d pages", pages)
		}
		for _, tc := range []struct {
			req  *kvv1.ScanRequest
			want []string
		}{
			{&kvv1.ScanRequest{Prefix: []byte("user/"), Limit: 2500}, want[:2500]},
			{&kvv1.ScanRequest{Prefix: []byte("user/"), Limit: 7}, want[:7]},
			{&kvv1.ScanRequest{Prefix: []byte("user/"), Start: []byte("user/02990")}, want[2990:]},
			{&kvv1.ScanRequest{Start: []byte("user/02999")}, []string{"user/02999", "usher"}},
			{&kvv1.ScanRequest{Limit: 2, KeysOnly: true}, []string{"a", "user/00000"}},
			{&kvv1.ScanRequest{Prefix: []byte("user/"), Start: []byte("z")}, nil},
			{&kvv1.ScanRequest{Prefix: []byte("x")}, nil},
			{&kvv1.ScanRequest{Prefix: []byte("user/"), End: []byte("user/02000")}, want[:2000]},
			{&kvv1.ScanRequest{Start: []byte("user/00010"), End: []byte("user/00012")}, want[10:12]},
			{&kvv1.ScanRequest{Prefix: []byte("user/"), End: []byte("z")}, want},
			{&kvv1.ScanRequest{Prefix: []byte("user/"), End: []byte("user/")}, nil},
		} {
			if got, _ := c.nodes[2].scanAll(tc.req); !slices.Equal(got, tc.want) {
				t.Errorf("scan %v: %d keys %.60v, want %d", tc.req, len(got), got, len(tc.want))
			}
		}
	})
}

// The pages of a long scan grow beyond the size of a batch only for clients that ask for it: DeleteRange sends each page as a batch.
func TestPagesGrow(t *testing.T) {
	slow.Test(t)
	run(t, 3, nil, func(t *testing.T, c *cluster) {
		var want []string
		for len(want) < 40_000 {
			lot := &kvv1.RestoreRequest{}
			for range 4000 {
				want = append(want, fmt.Sprintf("%05d", len(want)))
				lot.Records = append(lot.Records, &kvv1.ScanRecord{Key: []byte(want[len(want)-1]), Version: &kvv1.Version{Timestamp: 1, Incarnation: 1}})
			}
			if _, err := c.nodes[0].coord.Restore(t.Context(), lot); err != nil {
				t.Fatal(err)
			}
		}
		for _, large := range []bool{false, true} {
			var got []string
			largest := 0
			for r := (&kvv1.ScanRequest{LargePages: large}); got == nil || r.ResumeToken != nil; {
				page, err := c.nodes[1].coord.Scan(t.Context(), r)
				if err != nil || len(page.GetRecords()) == 0 {
					t.Fatalf("%d records after %d: %v", len(page.GetRecords()), len(got), err)
				}
				for _, rec := range page.GetRecords() {
					got = append(got, string(rec.GetKey()))
				}
				largest, r.ResumeToken = max(largest, len(page.GetRecords())), page.GetResumeToken()
			}
			if !slices.Equal(got, want) || largest > 10_000 != large {
				t.Errorf("large pages %t: %d of %d keys, on pages of up to %d", large, len(got), len(want), largest)
			}
		}
	})
}

func TestAScanByVnodesSaysWhatItHasNotRead(t *testing.T) {
	run(t, 3, nil, func(t *testing.T, c *cluster) {
		for i := range 200 {
			c.nodes[0].mustPut(fmt.Sprint(i), strings.Repeat("v", 20_000), "all")
		}
		top, read := c.state.Topology, uint32(0)
		for r := (&kvv1.ScanRequest{ByVnodes: true, ResumeToken: []byte{0, 0, 2}}); len(r.ResumeToken) > 0; {
			for i := range 200 {
				key := fmt.Append(nil, i)
				vnode, unscanned := top.VnodeOf(nil, key), coordinator.IsUnscanned(top, top.Namespace("default"), key, r.ResumeToken)
				if (unscanned && vnode < read) || (!unscanned && vnode >= read+4) {
					t.Fatalf("the scan has read %d vnodes, and says that vnode %d is unscanned: %t", read, vnode, unscanned)
				}
			}
			page, err := c.nodes[1].coord.Scan(t.Context(), r)
			if err != nil {
				t.Fatal(err)
			}
			for _, rec := range page.Records {
				read = max(read, top.VnodeOf(nil, rec.Key)+1)
			}
			r.ResumeToken = page.ResumeToken
		}
	})
}

// A scan by vnodes has every key once, whether its groups grow or shrink. That of a large namespace is in the order of the vnodes.
func TestScanByVnodes(t *testing.T) {
	for _, size := range []struct{ keys, valueBytes int }{{0, 0}, {50, 1}, {100, 5000}, {200, 20_000}} {
		run(t, 3, nil, func(t *testing.T, c *cluster) {
			var want []string
			for i := range size.keys {
				want = append(want, fmt.Sprintf("%04d", i))
				c.nodes[0].mustPut(want[i], strings.Repeat("v", size.valueBytes), "all")
			}
			if got, pages := c.nodes[1].scanAll(&kvv1.ScanRequest{ByVnodes: true}); len(got) != size.keys || size.keys <= 50 && pages > 1 {
				t.Errorf("%+v: %d keys in %d pages", size, len(got), pages)
			}
			got, pages := c.nodes[1].scanAll(&kvv1.ScanRequest{ByVnodes: true, ResumeToken: []byte{0, 0, 1}}) // from a group of one
			top := c.state.Topology
			vnodeOf := func(key string) int { return int(top.VnodeOf(top.Namespace(topology.DefaultNamespace), []byte(key))) }
			if size.keys == 200 && !slices.IsSortedFunc(got, func(a, b string) int { return vnodeOf(a) - vnodeOf(b) }) {
				t.Errorf("%+v: the vnodes are mixed", size)
			}
			if size.keys <= 50 && pages > vnodes/2 {
				t.Errorf("%+v: %d pages for %d vnodes", size, pages, vnodes)
			}
			if slices.Sort(got); !slices.Equal(got, want) {
				t.Errorf("%+v: %d keys", size, len(got))
			}
		})
	}
}

// Records beyond the end are not read: one page is enough if the records before the end do not fill it, and
// nodes are asked for nothing beyond.
func TestScanStopsAtTheEnd(t *testing.T) {
	run(t, 3, nil, func(t *testing.T, c *cluster) {
		for i := range 2000 {
			c.nodes[i%3].mustPut(fmt.Sprintf("%05d", i), "v", "all")
		}
		if got, pages := c.nodes[0].scanAll(&kvv1.ScanRequest{End: []byte("00500")}); len(got) != 500 || pages != 1 {
			t.Errorf("%d keys on %d pages, want 500 on 1", len(got), pages)
		}
	})
}

// Whichever replicas have a record, a scan returns each key as a quorum read would, and repairs stale replicas.
func TestScanIsAQuorumReadOfEachKey(t *testing.T) {
	run(t, 5, nil, func(t *testing.T, c *cluster) {
		rng := rand.New(rand.NewPCG(3, 5))
		now := time.Now().UnixMilli()
		want := map[string]string{}
		for i := range 400 {
			key := fmt.Sprintf("%03d", i)
			for version := range 1 + rng.IntN(3) {
				payload := fmt.Sprint("v", version)
				if rng.IntN(4) == 0 {
					payload = "" // a tombstone
				}
				// Acknowledged by a majority, whichever.
				for _, at := range rng.Perm(5)[:3+rng.IntN(3)] {
					c.nodes[at].plant(key, recordAt(now-10+int64(version), payload))
				}
				want[key] = payload
			}
		}
		for _, n := range []int{0, 3} {
			c.set(down, uint64(n+2))
			got := map[string]string{}
			req := &kvv1.ScanRequest{}
			for {
				resp, err := c.nodes[n].coord.Scan(context.Background(), req)
				if err != nil {
					t.Fatal(err)
				}
				for _, r := range resp.GetRecords() {
					got[string(r.GetKey())] = string(r.GetValue())
				}
				if req.ResumeToken = resp.GetResumeToken(); len(req.ResumeToken) == 0 {
					break
				}
			}
			c.set(open, uint64(n+2))
			for key, payload := range want {
				if v, found := got[key]; found != (payload != "") || v != payload {
					t.Errorf("scan from n%d: %s = %q, found %v; want %q", n+1, key, v, found, payload)
				}
			}
		}
	})
}

func TestScanWithDeadReplicas(t *testing.T) {
	run(t, 3, nil, func(t *testing.T, c *cluster) {
		for i := range 100 {
			c.nodes[0].mustPut(fmt.Sprintf("%03d", i), "v", "all")
		}
		c.set(refusing, 2) // not known to be down, yet it fails
		if got, _ := c.nodes[0].scanAll(&kvv1.ScanRequest{}); len(got) != 100 {
			t.Errorf("%d keys", len(got))
		}
		c.set(down, 2, 3)
		_, err := c.nodes[0].coord.Scan(context.Background(), &kvv1.ScanRequest{})
		wantError(t, err, codes.Unavailable, kverror.ReasonNotEnoughReplicas)
		resp, err := c.nodes[0].coord.Scan(context.Background(), &kvv1.ScanRequest{ReadQuorum: "one"})
		if err != nil || len(resp.GetRecords()) != 100 {
			t.Errorf("at R=one: %d records, %v", len(resp.GetRecords()), err)
		}
	})
}

// Pages end where replies were truncated, also by many tombstones and large values.
func TestScanPages(t *testing.T) {
	run(t, 3, nil, func(t *testing.T, c *cluster) {
		now := time.Now().UnixMilli()
		var want []string
		for i := range 4000 {
			key := fmt.Sprintf("%05d", i)
			rec := recordAt(now, "")
			if i%1500 == 0 {
				rec = recordAt(now, "alive")
				want = append(want, key)
			}
			for _, n := range c.nodes {
				n.plant(key, rec)
			}
		}
		if got, _ := c.nodes[0].scanAll(&kvv1.ScanRequest{}); !slices.Equal(got, want) {
			t.Errorf("keys %v, want %v", got, want)
		}
		for i := range 6 {
			for _, n := range c.nodes {
				n.plant(fmt.Sprint("large", i), record.Record{Version: recordAt(now, "").Version, Kind: record.Value, Payload: []byte(strings.Repeat("x", 1<<19))})
			}
		}
		got, pages := c.nodes[0].scanAll(&kvv1.ScanRequest{Prefix: []byte("large")})
		if len(got) != 6 || pages < 3 {
			t.Errorf("%d large records on %d pages", len(got), pages)
		}
	})
}

// A long scan needs few replies, and replicas read little that it does not return, whatever the values and the number of nodes.
func TestScansReadLittleInVain(t *testing.T) {
	slow.Test(t)
	for _, tc := range []struct{ nodes, records, valueBytes, replies int }{{3, 20_000, 1, 21}, {3, 600, 16 << 10, 33}, {8, 20_000, 1, 64}} {
		run(t, tc.nodes, func(s *topology.NamespaceSettings) { s.N = ptr(3) }, func(t *testing.T, c *cluster) {
			n := c.nodes[0]
			for from := 0; from < tc.records; from += 200 {
				batch := &kvv1.BatchRequest{WriteQuorum: "all"}
				for i := range 200 {
					batch.Operations = append(batch.Operations, &kvv1.BatchOperation{Key: fmt.Appendf(nil, "%05d", from+i), Value: make([]byte, tc.valueBytes)})
				}
				if _, err := n.coord.Batch(t.Context(), batch); err != nil {
					t.Fatal(err)
				}
			}
			keys, _ := n.scanAll(&kvv1.ScanRequest{})
			needed := 2 * tc.records // from two replicas
			if read, replies := int(n.scanned.Load()), int(n.scans.Load()); len(keys) != tc.records || read > needed*5/4 || replies > tc.replies {
				t.Errorf("%+v: %d keys, for which replicas sent %d records in %d replies", tc, len(keys), read, replies)
			}
		})
	}
}

// A scan with a limit is no slower over deleted keys, and a page that takes long ends early.
func TestScanOverTombstones(t *testing.T) {
	run(t, 4, func(s *topology.NamespaceSettings) { s.N = ptr(3) }, func(t *testing.T, c *cluster) {
		c.place(1, 2, 3)
		c.publish()
		for i := range 300 {
			for _, n := range c.nodes[:3] {
				n.plant(fmt.Sprintf("k%05d", i), recordAt(time.Now().UnixMilli(), ""))
			}
		}
		c.set(slowly, 1, 2, 3)
		start := time.Now()
		if _, err := c.nodes[3].coord.Scan(context.Background(), &kvv1.ScanRequest{Limit: 1}); err != nil {
			t.Fatal(err)
		}
		if took := time.Since(start); took > 300*time.Millisecond {
			t.Errorf("2 rounds of 100 ms took %s", took)
		}
		ctx, cancel := context.WithTimeout(context.Background(), 150*time.Millisecond)
		defer cancel()
		r, err := c.nodes[3].coord.Scan(ctx, &kvv1.ScanRequest{Limit: 1})
		if err != nil || len(r.GetResumeToken()) == 0 {
			t.Fatalf("a page without time to finish: %v, %v", r, err)
		}
		r, err = c.nodes[3].coord.Scan(context.Background(), &kvv1.ScanRequest{Limit: 1, ResumeToken: r.GetResumeToken()})
		if err != nil || len(r.GetRecords()) != 0 || len(r.GetResumeToken()) != 0 {
			t.Errorf("the rest: %v, %v", r, err)
		}
	})
}

// A page ends early if replicas differ on so many keys that reading them one by one would pass the deadline.
func TestScanWhileReplicasDiffer(t *testing.T) {
	run(t, 4, func(s *topology.NamespaceSettings) { s.N = ptr(3) }, func(t *testing.T, c *cluster) {
		c.place(1, 2, 3)
		c.publish()
		for i := range 200 {
			for version, n := range c.nodes[:3] {
				n.plant(fmt.Sprintf("k%05d", i), recordAt(time.Now().UnixMilli()+int64(version), "v"))
			}
		}
		c.set(slowly, 1, 2, 3)
		if got, pages := c.nodes[3].scanAll(&kvv1.ScanRequest{}); len(got) != 200 || pages < 2 {
			t.Errorf("%d keys on %d pages, want 200 on several", len(got), pages)
		}
	})
}

// Invariant MonotonicReads: what a scan returned from the old node of a moving slot is there when
// the new one is read.
func TestScanDuringAMove(t *testing.T) {
	run(t, 4, func(s *topology.NamespaceSettings) { s.N = ptr(3) }, func(t *testing.T, c *cluster) {
		move := func(p topology.Phase) {
			c.setRing(func(int) []topology.Slot {
				return []topology.Slot{{Node: 1, Incoming: 4, Phase: p}, {Node: 2, Phase: topology.Stable}, {Node: 3, Phase: topology.Stable}}
			})
			c.publish()
		}
		move(topology.WriteBothReadOld)
		// A write that was not acknowledged: nodes 1 and 2 have it, 3 and 4 do not.
		rec := recordAt(time.Now().UnixMilli(), "v")
		c.nodes[0].plant("k", rec)
		c.nodes[1].plant("k", rec)
		scan := func(n *node, without uint64) int {
			c.set(down, without)
			defer c.set(open, without)
			r, err := n.coord.Scan(context.Background(), &kvv1.ScanRequest{})
			if err != nil {
				t.Fatal(err)
			}
			return len(r.GetRecords())
		}
		if n := scan(c.nodes[0], 3); n != 1 {
			t.Fatalf("%d records", n)
		}
		move(topology.WriteBothReadNew)
		if n := scan(c.nodes[3], 2); n != 1 {
			t.Errorf("the first scan returned the record, the second %d records", n)
		}
	})
}

// What has expired for a get has expired for a scan, too, also at a node whose clock is behind.
func TestExpiryInScans(t *testing.T) {
	run(t, 3, conditional, func(t *testing.T, c *cluster) {
		if _, err := c.nodes[0].coord.Put(context.Background(), &kvv1.PutRequest{Key: []byte("k"), Value: []byte("v"), TtlMs: 1000}); err != nil {
			t.Fatal(err)
		}
		c.nodes[1].offset.Store(200)
		time.Sleep(900 * time.Millisecond)
		c.nodes[1].wantValue("k", "")
		for i, n := range c.nodes {
			if keys, _ := n.scanAll(&kvv1.ScanRequest{}); len(keys) > 0 {
				t.Errorf("scan from n%d: %q", i+1, keys)
			}
		}
	})
}
