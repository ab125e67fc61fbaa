package coordinator

import (
	"testing"

	"github.com/kvasirdb/kvasir/internal/core/caspaxos"
	"github.com/kvasirdb/kvasir/internal/transport/kverror"
)

func TestTheQueuesOfANodeAreBounded(t *testing.T) {
	b, large := backlog{bytes: map[namespacedKey]int64{}}, caspaxos.Change{Value: make([]byte, leastBacklogBytes)}
	var waiting []*keyChange
	for i, tc := range []struct {
		key     string
		change  caspaxos.Change
		refused bool
	}{
		{"a", large, false},
		{"b", large, false},
		{"c", large, true},
		{"c", caspaxos.Change{}, false},
		{"a", caspaxos.Change{}, true},
		{"a", caspaxos.Change{Step: caspaxos.Abort}, false},
		{"a", caspaxos.Change{Step: caspaxos.Unlock}, false},
	} {
		c := &keyChange{Change: tc.change, answer: func(decision, error) {}}
		if err := b.enter(namespacedKey{1, tc.key}, c, 2*leastBacklogBytes); (reasonOf(err) == kverror.ReasonOverloaded) != tc.refused {
			t.Errorf("change %d: %v, want refused: %t", i, err, tc.refused)
		}
		waiting = append(waiting, c)
	}
	for _, c := range waiting {
		c.answer(decision{}, nil)
	}
	if b.allBytes != 0 || len(b.bytes) > 0 {
		t.Errorf("after all answers, %d bytes are counted: %v", b.allBytes, b.bytes)
	}
}
