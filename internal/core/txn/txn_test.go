package txn_test

import (
	"errors"
	"strings"
	"testing"

	"github.com/kvasirdb/kvasir/internal/core/caspaxos"
	"github.com/kvasirdb/kvasir/internal/core/hlc"
	"github.com/kvasirdb/kvasir/internal/core/record"
	"github.com/kvasirdb/kvasir/internal/core/txn"
)

// A transaction has locked a, b and c, at the versions 1, 2 and 3, or some of them. a is its primary key. Somebody has met one of the
// locks, and gets these votes in this order.
func TestFates(t *testing.T) {
	verdicts := map[string]caspaxos.Verdict{"locked": caspaxos.Locked, "done": caspaxos.Applied, "refused": caspaxos.ConditionFailed, "forgotten": caspaxos.RequestForgotten}
	const done, refused, open, gone, fails = txn.Committed, txn.Aborted, txn.Pending, txn.Forgotten, 0
	for _, tc := range []struct {
		met, votes         string
		checking, aborting txn.State
	}{
		{"b", "a=done", done, done},
		{"b", "a=locked c=locked", done, done},
		{"a", "b=locked c=locked", done, done},
		{"a", "b=forgotten c=done", done, done},
		{"b", "a=refused", refused, refused},
		{"a", "b=down c=refused", refused, refused},
		{"b", "a=none", open, open},
		{"a", "b=none c=down", open, open},
		{"b", "a=down", fails, fails},
		{"b", "a=locked c=down", fails, fails},
		{"b", "a=forgotten b=locked", open, refused},
		{"b", "a=forgotten b=forgotten", gone, gone},
		{"b", "a=locked c=forgotten a=done", done, done},
		{"b", "a=locked c=forgotten a=locked", open, refused},
		{"b", "a=locked c=forgotten a=forgotten b=locked", open, refused},
		{"b", "a=locked c=forgotten a=forgotten b=forgotten", gone, gone},
		{"a", "b=forgotten c=locked a=done", done, done},
		{"a", "b=forgotten c=down a=locked", open, refused},
	} {
		others := [][]byte{[]byte("b"), []byte("c")}
		lock := &record.Lock{Version: record.Version{Time: 1}, Secondaries: others}
		if tc.met == "b" {
			lock = &record.Lock{Version: record.Version{Time: 2}, Primary: []byte("a")}
		}
		var left []string
		ask := func(keys ...[]byte) (votes []txn.Vote) {
			for _, key := range keys {
				if len(left) == 0 || left[0][0] != key[0] {
					t.Fatalf("%s: %s is asked before %v", tc.votes, key, left)
				}
				v := txn.Vote{Outcome: caspaxos.Outcome{Verdict: verdicts[left[0][2:]], Version: record.Version{Time: hlc.Timestamp(key[0] - 'a' + 1)}, Secondaries: others}}
				if v.Verdict == caspaxos.Applied {
					v.Version.Time = 3
				}
				if left[0][2:] == "down" {
					v.Err = errors.New("down")
				}
				votes, left = append(votes, v), left[1:]
			}
			return votes
		}
		check := func(want txn.State, find func() (txn.Status, error)) {
			left = strings.Fields(tc.votes)
			if status, err := find(); status.State != want || (err != nil) != (want == fails) || len(left) > 0 || want == done && status.Version.Time != 3 {
				t.Errorf("%s: %+v, %v, without %v; want state %d", tc.votes, status, err, left, want)
			}
		}
		check(tc.checking, func() (txn.Status, error) { return txn.CheckStatus([]byte(tc.met), lock, ask) })
		check(tc.aborting, func() (txn.Status, error) { return txn.Abort([]byte(tc.met), lock, ask, ask) })
	}
}
