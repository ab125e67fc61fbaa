package engine_test

import (
	"encoding/hex"
	"fmt"
	"math/rand/v2"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/kvasirdb/kvasir/internal/core/topology"
	"github.com/kvasirdb/kvasir/internal/redis/engine"
)

// has fails unless the reply to a command contains a text.
func (r *timedRows) has(text, command string) {
	r.t.Helper()
	if got := fmt.Sprint(r.send(strings.Fields(command)...)); !strings.Contains(got, text) {
		r.t.Fatalf("%s: got %.400s, want a reply with %s", command, got, text)
	}
}

// inBubble runs a test whose clock moves only while it sleeps.
func inBubble(t *testing.T, test func(r *timedRows)) {
	synctest.Test(t, func(t *testing.T) { test(newTimedRows(t)) })
}

// streamOfVersion10 was stored by a node of cluster version 10. The consumer ann of the group g has both of its entries. The second one has
// been idle for longer.
const streamOfVersion10 = "ff4b7661736972009c2ed7418bf3651a0d2873747265616d206f66203229000500000200000002022d0010000000000000000100000000000000000401660161100000000000" +
	"00000200000000000000000401660162068c010006630167616e6e06b6e6dfd2de68026767110000000000000002000000000000000004137001670000000000000001000000" +
	"000000000006d00f01616e6e137001670000000000000002000000000000000006e80701616e6e1771016703616e6e0000000000000001000000000000000000177101670361" +
	"6e6e00000000000000020000000000000000000000"

func TestAStreamOfThePreviousVersion(t *testing.T) {
	inBubble(t, func(r *timedRows) {
		value, _ := hex.DecodeString(streamOfVersion10)
		r.rows["s"] = engine.Row{Value: value}
		r.has("pending [[1-0 ann 2000 1] [2-0 ann 1000 1]]", "xinfo stream s full")
		r.has("recorded-first-entry-id 1-0 groups 1", "xinfo stream s")           // without the fields of Redis 8.6
		r.want("[[name ann pending 2 idle 0 inactive 0]]", "xinfo consumers s g") // it was seen after the bubble's time

		r.version = topology.VersionRedis8 - 1
		for _, command := range []string{
			"xreadgroup group g bob claim 0 streams s >", "xnack s g fail ids 1 1", "xadd s idmp p m * f v", "xadd s idmpauto p * f v",
			"xcfgset s idmp-maxsize 5", "xidmprecord s p m 1",
		} {
			r.has("finish the upgrade", command)
		}
		if !slices.Equal(r.rows["s"].Value, value) {
			t.Error("a refused command has changed the stream")
		}

		r.version = topology.VersionRedis8
		now := time.Now().UnixMilli()
		r.want(fmt.Sprintf("[[s [[2-0 [f b] %d 1] [1-0 [f a] %d 1]]]]", now-1000, now-2000), "xreadgroup group g bob claim 1 streams s >")
		r.want("[[1-0 bob 0 2] [2-0 bob 0 2]]", "xpending s g - + 10")
	})
}

func TestReleasedEntries(t *testing.T) {
	inBubble(t, func(r *timedRows) {
		r.want("OK", "xgroup create s g 0 mkstream")
		for id := range 5 {
			r.send("xadd", "s", fmt.Sprint(1+id), "f", "v")
		}
		r.has("4-0", "xreadgroup group g ann count 4 streams s >")
		r.want(1, "xnack s g fail ids 2 3 5")
		r.want(1, "xnack s g silent ids 1 1")
		r.want(1, "xnack s g fatal ids 1 2")
		r.want("[[1-0  -1 0] [2-0  -1 9223372036854775807] [3-0  -1 1]]", "xpending s g idle 5000 - + 10")
		r.want("[4 1-0 4-0 [[ann 1]]]", "xpending s g")
		r.want("[[s [[4-0 [f v]]]]]", "xreadgroup group g ann streams s 0")
		r.want(1, "xgroup delconsumer s g ann")
		r.want("[3 1-0 3-0 []]", "xpending s g")

		// They come in the order of their release, before new entries, and however long the idle time is.
		r.want("[[s [[3-0 [f v] -1 1] [1-0 [f v] -1 0]]]]", "xreadgroup group g bob count 2 claim 9223372036854775807 streams s >")
		r.want("[0-0 [[2-0 [f v]]] []]", "xautoclaim s g bob 9223372036854775807 -")
		r.want("[[1-0 bob 0 1] [2-0 bob 0 9223372036854775807] [3-0 bob 0 2]]", "xpending s g - + 10")

		r.want(1, "xnack s g fail ids 2 5 6 retrycount 7 force")
		r.want("[[5-0  -1 7]]", "xpending s g 5 + 10")
		r.want(1, "xack s g 5")
		r.want("[[s [[5-0 [f v] 0 0]]]]", "xreadgroup group g bob claim 1000 streams s >")

		r.has("NOGROUP", "xnack s other fail ids 1 1")
		r.has("mode must be", "xnack s g loud ids 1 1")
		r.has("doesn't match numids", "xnack s g fail ids 2 1")
		r.has("Invalid stream ID", "xnack s g fail ids 2 1 x")
		r.want("[[1-0 bob 0 1]]", "xpending s g - + 1")
	})
}

func TestLimitsOfAWholeRead(t *testing.T) {
	inBubble(t, func(r *timedRows) {
		large := strings.Repeat("x", 1000)
		for _, key := range []string{"a", "b"} {
			r.want("OK", "xgroup create %s g 0 mkstream", key)
			r.want("1-0", "xadd %s 1 f v", key)
			r.want("2-0", "xadd %s 2 f %s", key, large)
			r.want("3-0", "xadd %s 3 f v", key)
		}
		r.want("[[a [[3-0 [f v]]]] [b [[1-0 [f v]]]]]", "xread maxcount 2 streams a b 2 0")
		r.want("[[a [[1-0 [f v]]]]]", "xread maxsize 500 streams a b 0 0")
		r.want("[[a [[2-0 [f "+large+"]]]]]", "xread maxsize 500 streams a b 1 0")
		r.has("greater than or equal to COUNT", "xread count 3 maxcount 2 streams a 0")
		r.has("MAXSIZE must be a positive integer", "xread maxsize 0 streams a 0")

		// What does not fit is not delivered.
		r.want("[[a [[1-0 [f v]]]]]", "xreadgroup group g ann maxsize 500 streams a b > >")
		r.want("[1 1-0 1-0 [[ann 1]]]", "xpending a g")
		r.has("[b [[1-0 [f v]]]]]", "xreadgroup group g ann maxcount 3 streams a b > >")
		time.Sleep(time.Millisecond)
		r.want("[[a [[1-0 [f v]]]]]", "xreadgroup group g ann maxsize 500 streams a b 0 0")
		r.want("[[a [[2-0 [f "+large+"] 1 1]]]]", "xreadgroup group g bob claim 0 maxcount 1 streams a >")
	})
}

func TestProducersAreForgotten(t *testing.T) {
	inBubble(t, func(r *timedRows) {
		r.want("OK", "xgroup create s g 0 mkstream")
		empty := len(r.rows["s"].Value)
		first := r.send("xadd", "s", "idmp", "p", "m", "*", "f", "v")
		time.Sleep(99 * time.Second)
		r.want(first, "xadd s idmp p m * f other")
		for i := range 20 {
			r.send("xadd", "s", "idmp", fmt.Sprint("q", i%2), fmt.Sprint(i), "*", "f", "v")
		}
		r.has("pids-tracked 3 iids-tracked 21 iids-added 21 iids-duplicates 1", "xinfo stream s")
		time.Sleep(time.Second)
		r.has("pids-tracked 2 iids-tracked 20", "xinfo stream s")
		r.want(fmt.Sprint(time.Now().UnixMilli(), "-0"), "xadd s idmp p m * f v")
		time.Sleep(100 * time.Second)
		r.send("xadd", "s", "maxlen", "0", "*", "f", "v")
		if size := len(r.rows["s"].Value); size > empty+40 {
			t.Errorf("the stream has %d bytes after all messages have expired, and had %d at first", size, empty)
		}
	})
}

// The streams have pages, so the runs between the pending entries are cut off.
func TestTrimmingOnlyAcknowledgedEntries(t *testing.T) {
	for seed := range uint64(4) {
		const entries = 1500
		r, random := newTimedRows(t), rand.New(rand.NewPCG(seed, 0))
		for id := 1; id <= entries; id++ {
			r.send("xadd", "s", fmt.Sprint(id), "f", "v")
		}
		unread, needed := 1000+random.IntN(500), map[int]bool{}
		for _, group := range []string{"g", "h"} {
			r.want("OK", "xgroup create s %s %d", group, unread-1)
			for range 3 {
				id := 1 + random.IntN(unread-1)
				needed[id] = true
				r.want(fmt.Sprintf("[%d-0]", id), "xclaim s %s ann 0 %d force justid", group, id)
			}
		}
		bound, byLength := 100+random.IntN(entries-100), seed%2 == 0
		var left []string
		removed := 0
		for id := 1; id <= entries; id++ {
			excess := (byLength && entries-removed > bound) || (!byLength && id < bound)
			if excess && id < unread && !needed[id] {
				removed++
			} else {
				left = append(left, fmt.Sprintf("[%d-0 [f v]]", id))
			}
		}
		r.want(removed, "xtrim s %s %d acked", map[bool]string{true: "maxlen", false: "minid"}[byLength], bound)
		r.want(left, "xrange s - +")
	}
}

func TestClaimingReadsFewPages(t *testing.T) {
	r := newTimedRows(t)
	r.want("OK", "xgroup create s g 0 mkstream")
	for id := range 5000 {
		r.send("xadd", "s", fmt.Sprint(1+id), "f", "v")
	}
	r.send("xreadgroup", "group", "g", "ann", "streams", "s", ">")
	r.want(1, "xnack s g fail ids 1 4000")
	r.uses = 0
	r.want("[[s [[4000-0 [f v] -1 1]]]]", "xreadgroup group g bob claim 10000000 streams s >")
	if r.uses > 60 {
		t.Errorf("one claim among 5000 pending entries uses %d rows", r.uses)
	}
}

func TestAnEmptyReadSeldomWrites(t *testing.T) {
	inBubble(t, func(r *timedRows) {
		r.want("OK", "xgroup create s g 0 mkstream")
		r.want(nil, "xreadgroup group g ann streams s >")
		time.Sleep(99 * time.Millisecond)
		r.want(nil, "xreadgroup group g ann streams s >")
		r.want("[[name ann pending 0 idle 99 inactive -1]]", "xinfo consumers s g")
		time.Sleep(time.Millisecond)
		r.want(nil, "xreadgroup group g ann streams s >")
		r.want("[[name ann pending 0 idle 0 inactive -1]]", "xinfo consumers s g")
	})
}
