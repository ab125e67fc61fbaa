package caspaxos_test

import (
	"fmt"
	"math"
	"strings"
	"testing"
	"time"

	"github.com/kvasirdb/kvasir/internal/core/caspaxos"
	"github.com/kvasirdb/kvasir/internal/core/hlc"
	"github.com/kvasirdb/kvasir/internal/core/quorum"
	"github.com/kvasirdb/kvasir/internal/core/record"
)

const now = int64(1767225600000)

func at(counter int) record.Version {
	return record.Version{Time: hlc.At(now) + hlc.Timestamp(counter), Incarnation: 1}
}

func value(text string, v record.Version) record.Record {
	return record.Record{Kind: record.Value, Version: v, Payload: []byte(text), Ledger: &record.Ledger{Written: v}}
}

func TestChanges(t *testing.T) {
	old := value("7", at(1))
	expired := value("7", at(1))
	expired.ExpiresAt = now
	for _, tc := range []struct {
		name    string
		found   record.Record
		change  caspaxos.Change
		verdict caspaxos.Verdict
		want    string // the value afterwards, - for none
		number  int64
	}{
		{"put", old, caspaxos.Change{Verb: caspaxos.Put, Value: []byte("x")}, caspaxos.Applied, "x", 0},
		{"put if absent", record.Record{}, caspaxos.Change{Verb: caspaxos.Put, When: caspaxos.IfAbsent, Value: []byte("x")}, caspaxos.Applied, "x", 0},
		{"put if absent, refused", old, caspaxos.Change{Verb: caspaxos.Put, When: caspaxos.IfAbsent, Value: []byte("x")}, caspaxos.ConditionFailed, "7", 0},
		{"put if absent, after the value expired", expired, caspaxos.Change{Verb: caspaxos.Put, When: caspaxos.IfAbsent, Value: []byte("x")}, caspaxos.Applied, "x", 0},
		{"put if present, refused", record.Record{}, caspaxos.Change{Verb: caspaxos.Put, When: caspaxos.IfPresent, Value: []byte("x")}, caspaxos.ConditionFailed, "-", 0},
		{"put if version", old, caspaxos.Change{Verb: caspaxos.Put, When: caspaxos.IfVersion, Version: at(1), Value: []byte("x")}, caspaxos.Applied, "x", 0},
		{"put if version, refused", old, caspaxos.Change{Verb: caspaxos.Put, When: caspaxos.IfVersion, Version: at(2), Value: []byte("x")}, caspaxos.ConditionFailed, "7", 0},
		{"delete", old, caspaxos.Change{Verb: caspaxos.Delete}, caspaxos.Applied, "-", 0},
		{"add", old, caspaxos.Change{Verb: caspaxos.Add, By: -9}, caspaxos.Applied, "-2", -2},
		{"add to nothing", record.Record{}, caspaxos.Change{Verb: caspaxos.Add, By: 5}, caspaxos.Applied, "5", 5},
		{"add to text", value("7 apples", at(1)), caspaxos.Change{Verb: caspaxos.Add, By: 5}, caspaxos.NotANumber, "7 apples", 0},
		{"add to a padded number", value("07", at(1)), caspaxos.Change{Verb: caspaxos.Add, By: 5}, caspaxos.NotANumber, "07", 0},
		{"add too much", old, caspaxos.Change{Verb: caspaxos.Add, By: math.MaxInt64}, caspaxos.Overflow, "7", 0},
		{"subtract too much", value("-7", at(1)), caspaxos.Change{Verb: caspaxos.Add, By: math.MinInt64}, caspaxos.Overflow, "-7", 0},
		{"append", old, caspaxos.Change{Verb: caspaxos.Append, Value: []byte("89")}, caspaxos.Applied, "789", 3},
		{"append too much", old, caspaxos.Change{Verb: caspaxos.Append, Value: []byte("8901")}, caspaxos.TooLong, "7", 0},
		{"expiry of nothing", record.Record{}, caspaxos.Change{Verb: caspaxos.SetExpiry}, caspaxos.NoValue, "-", 0},
	} {
		t.Run(tc.name, func(t *testing.T) {
			tc.change.MaxValue, tc.change.ID, tc.change.Since = 4, 1, 1
			f := caspaxos.Found{Record: tc.found, Full: true, Decided: true}
			next, out, _ := f.Propose([]record.Version{at(9)}, []caspaxos.Change{tc.change})
			if out[0].Verdict != tc.verdict || out[0].Number != tc.number {
				t.Errorf("outcome = %+v, want verdict %d and number %d", out[0], tc.verdict, tc.number)
			}
			if refused := tc.verdict != caspaxos.Applied; refused != (next.Kind == 0) {
				t.Errorf("a refusal by a decided record writes %v", next)
			} else if refused {
				next = tc.found
			} else if next.Version != at(9) || next.Written() != at(9) {
				t.Errorf("the record has version %s and was written as %s, want %s", next.Version, next.Written(), at(9))
			}
			got := "-"
			if next.IsLive(now) {
				got = string(next.Payload)
			}
			if got != tc.want {
				t.Errorf("value = %q, want %q", got, tc.want)
			}
		})
	}
}

// TestJoinedChanges: changes of one round follow each other, each with a version of its own.
func TestJoinedChanges(t *testing.T) {
	put := func(id int, when caspaxos.When, text string) caspaxos.Change {
		return caspaxos.Change{Verb: caspaxos.Put, When: when, Value: []byte(text), Transaction: record.Transaction{ID: uint64(id), Since: 1}}
	}
	next, out, _ := caspaxos.Found{Full: true, Decided: true}.Propose([]record.Version{at(1), at(2), at(3)},
		[]caspaxos.Change{put(1, caspaxos.IfAbsent, "a"), put(2, caspaxos.IfAbsent, "b"), put(3, caspaxos.IfPresent, "c")})
	var got []string
	for _, o := range out {
		got = append(got, fmt.Sprint(o.Verdict, " ", o.Version, " ", string(o.Present.Payload)))
	}
	if want := "1 " + at(1).String() + " |2 0.0@0 a|1 " + at(3).String() + " a"; strings.Join(got, "|") != want {
		t.Errorf("outcomes are\n%s, want\n%s", strings.Join(got, "|"), want)
	}
	if string(next.Payload) != "c" || next.Written() != at(3) {
		t.Errorf("the record is %q, written as %s", next.Payload, next.Written())
	}
}

func TestRequestsAreForgotten(t *testing.T) {
	f := caspaxos.Found{Full: true, Decided: true}
	for i := range caspaxos.MaxRequests + 5 {
		next, _, _ := f.Propose([]record.Version{at(i + 1)}, []caspaxos.Change{{Verb: caspaxos.Add, By: 1, Transaction: record.Transaction{ID: uint64(i + 1), Since: at(i+1).Time - 1}}})
		f = caspaxos.Found{Record: next, Full: true, Decided: true, Forgotten: next.Ledger.Forgotten}
	}
	if n := f.Record.Ledger.Requests.Len(); n != caspaxos.MaxRequests || f.Forgotten != at(5).Time {
		t.Fatalf("%d requests are kept, forgotten up to %s; want %d and %s", n, f.Forgotten, caspaxos.MaxRequests, at(5).Time)
	}
	again := caspaxos.Change{Verb: caspaxos.Add, By: 1, Sent: true}
	for id, want := range map[int]caspaxos.Verdict{3: caspaxos.RequestForgotten, 6: caspaxos.Applied} {
		again.ID, again.Since = uint64(id), at(id).Time-1
		if next, out, _ := f.Propose([]record.Version{at(900)}, []caspaxos.Change{again}); out[0].Verdict != want || next.Kind != 0 {
			t.Errorf("request %d again: %+v, writes %v", id, out[0], next)
		}
	}
	later := record.Version{Time: hlc.At(now + caspaxos.KeepRequests.Milliseconds() + 1), Incarnation: 1}
	next, _, _ := f.Propose([]record.Version{later}, []caspaxos.Change{{Verb: caspaxos.Add, By: 1, Transaction: record.Transaction{ID: 1e6, Since: later.Time - 1}}})
	if n := next.Ledger.Requests.Len(); n != 1 {
		t.Errorf("after %s %d requests are left, want the last one", time.Duration(caspaxos.KeepRequests), n)
	}
}

// TestSettle: to write a key again does not change the version that clients know.
func TestSettle(t *testing.T) {
	f := caspaxos.Found{Record: value("a", at(1)), Full: true}
	next, out, _ := f.Propose([]record.Version{at(9)}, []caspaxos.Change{{Verb: caspaxos.Settle}})
	if next.Version != at(9) || next.Written() != at(1) || out[0].Version != at(1) || string(next.Payload) != "a" {
		t.Errorf("the record is %v, written as %s; outcome %+v", next, next.Written(), out[0])
	}
}

// TestRefusalOfASentRequest: a replica may have accepted the request, so the refusal is written. If that replica's record is
// found later, the request is not carried out after all.
func TestRefusalOfASentRequest(t *testing.T) {
	f := caspaxos.Found{Record: value("a", at(5)), Full: true, Decided: true}
	put := caspaxos.Change{Verb: caspaxos.Put, When: caspaxos.IfAbsent, Value: []byte("b"), Transaction: record.Transaction{ID: 1, Since: 1}, Sent: true}
	next, out, _ := f.Propose([]record.Version{at(9)}, []caspaxos.Change{put})
	if out[0].Verdict != caspaxos.ConditionFailed || next.Version != at(9) || next.Ledger.Requests.Len() != 1 || next.Written() != at(5) {
		t.Fatalf("outcome %+v, writes %v", out[0], next)
	}
	f.Record = next
	if _, out, _ := f.Propose([]record.Version{at(10)}, []caspaxos.Change{put}); out[0].Verdict != caspaxos.ConditionFailed || !out[0].Repeated {
		t.Errorf("the request once more: %+v", out[0])
	}
}

// TestPoll: a moving slot speaks with both its nodes, and not for what it lacks; a dead record is as good as none once a
// certificate allows to remove it.
func TestPoll(t *testing.T) {
	slots := []quorum.Slot{{Write: [2]uint64{1, 4}, Read: 1}, {Write: [2]uint64{2}, Read: 2}, {Write: [2]uint64{3}}}
	dead := record.Record{Kind: record.Tombstone, Version: at(1), Ledger: &record.Ledger{Written: at(1)}}
	for _, tc := range []struct {
		name          string
		replies       map[uint64]caspaxos.Reply
		told          int
		found, agreed string
	}{
		{"one node of a moving slot", map[uint64]caspaxos.Reply{1: {Record: value("a", at(1))}, 2: {Record: value("a", at(1))}}, 1, "a", "-"},
		{"both nodes", map[uint64]caspaxos.Reply{1: {Record: value("a", at(1))}, 4: {Record: value("a", at(1))}, 2: {Record: value("a", at(1))}}, 2, "a", "a"},
		{"the newcomer has more", map[uint64]caspaxos.Reply{1: {Record: value("a", at(1))}, 4: {Record: value("b", at(2))}, 2: {Record: value("a", at(1))}}, 2, "b", "-"},
		{"a slot that is being filled", map[uint64]caspaxos.Reply{2: {Record: value("a", at(1))}, 3: {Record: value("a", at(1))}}, 1, "a", "-"},
		{"a removed tombstone", map[uint64]caspaxos.Reply{1: {Record: dead}, 4: {Record: dead}, 2: {Certificate: at(5).Time, Promise: at(6).Time}}, 2, "none", "none"},
		{"a tombstone that may not be removed", map[uint64]caspaxos.Reply{1: {Record: dead}, 4: {Record: dead}, 2: {}}, 2, "", "-"},
	} {
		t.Run(tc.name, func(t *testing.T) {
			p := caspaxos.NewPoll(slots, 2)
			for n, r := range tc.replies {
				p.Add(n, r)
			}
			text := func(f caspaxos.Found) string {
				if f.Record.Kind == 0 {
					return "none"
				}
				return string(f.Record.Payload)
			}
			agreed := "-"
			if f, ok := p.Agreed(); ok {
				agreed = text(f)
			}
			if p.Replied().Len() != tc.told || text(p.Found()) != tc.found || agreed != tc.agreed {
				t.Errorf("%d slots told, found %s, agreed %s; want %d, %s, %s", p.Replied().Len(), text(p.Found()), agreed, tc.told, tc.found, tc.agreed)
			}
			if tc.agreed == "none" && p.Found().Forgotten != at(6).Time {
				t.Errorf("forgotten up to %s", p.Found().Forgotten)
			}
		})
	}
}

func TestRecordsKeepOnlySmallReplies(t *testing.T) {
	for size, want := range map[int]caspaxos.Verdict{10: caspaxos.Applied, 10_000: caspaxos.Declined} {
		reads := []caspaxos.Change{{Verb: caspaxos.Run, Sent: true, Transaction: record.Transaction{ID: 1, Since: 1}, Program: func(*caspaxos.Tx) (caspaxos.Verdict, []byte) {
			return caspaxos.Applied, make([]byte, size)
		}}}
		next, first, _ := caspaxos.Found{}.Propose([]record.Version{at(1)}, reads)
		_, again, _ := caspaxos.Found{Record: next}.Propose([]record.Version{at(2)}, reads)
		if len(first[0].Reply) != size || !again[0].Repeated || again[0].Verdict != want || len(next.Fields) > 100 {
			t.Errorf("a reply of %d bytes leaves %d, and is repeated with verdict %d", size, len(next.Fields), again[0].Verdict)
		}
	}
}
