package waiting

import (
	"fmt"
	"testing"
)

func TestWhoIsWokenWhen(t *testing.T) {
	var q Queues
	a, b, k := []byte("a"), []byte("b"), KeyOf("ns", []byte("a"))
	reader, first, second, third := q.Join("ns", [][]byte{a}, "", true), q.Join("ns", [][]byte{a, b, a}, "list", false), q.Join("ns", [][]byte{a}, "list", false), q.Join("ns", [][]byte{a}, "list", false)
	woken := func(after, want string) {
		t.Helper()
		got := ""
		for _, w := range []*Waiter{reader, first, second, third} {
			if got += fmt.Sprint(len(w.woken)); len(w.woken) > 0 {
				w.Wait(t.Context())
			}
		}
		if got != want {
			t.Errorf("after %s, the waiters %s are woken, want %s", after, got, want)
		}
	}
	q.Wake(k)
	woken("a hint", "1100")
	q.Found(k, 7)
	woken("a probe that finds a change", "1100")
	q.Found(k, 7)
	q.Found(KeyOf("ns", b), Absent)
	woken("probes that find none", "0000")
	reader.Leave(true)
	woken("a timeout", "0000")
	first.Leave(false)
	woken("a pop", "0010")
	q.Wake(k)
	second.Leave(true)
	woken("a timeout beside a hint", "0011")
	if third.Leave(true); len(q.of)+q.turns.Len() > 0 {
		t.Error("queues are left")
	}
}

func TestEachKeyIsProbedInTurn(t *testing.T) {
	var q Queues
	const keys = 5000
	for i := range keys {
		q.Join("ns", [][]byte{fmt.Append(nil, i)}, "list", false)
	}
	probed, probes := map[string]bool{}, 0
	for range maxIntervals {
		for _, p := range q.Due() {
			probed[string(p.Key)], probes = true, probes+1
		}
	}
	if len(probed) != keys || probes > keys+maxIntervals {
		t.Errorf("%d probes have reached %d keys", probes, len(probed))
	}
}

// A job wakes one worker of each consumer group, however many wait.
func TestOneWaiterOfEachLineIsWoken(t *testing.T) {
	var q Queues
	key := []byte("jobs")
	var all []*Waiter
	for i := range 1000 {
		all = append(all, q.Join("ns", [][]byte{key}, []string{"group a", "group b", "list"}[i%3], true))
	}
	q.Found(KeyOf("ns", key), 7)
	for i, w := range all {
		if woken := len(w.woken) > 0; woken != (i < 3) {
			t.Fatalf("waiter %d: woken is %v", i, woken)
		}
	}
}
