package coordinator

import (
	"runtime"
	"testing"
	"weak"

	"github.com/kvasirdb/kvasir/internal/core/caspaxos"
	"github.com/kvasirdb/kvasir/internal/core/hlc"
	"github.com/kvasirdb/kvasir/internal/core/record"
)

// A record shows that a request was not applied if it neither names it nor may have forgotten it.
func TestWhatADecidedRecordShows(t *testing.T) {
	const forgotten, version = 100, 200
	rec := record.Record{Version: record.Version{Time: version}, Ledger: &record.Ledger{
		Forgotten: forgotten, Requests: record.Requests{}.With(record.Request{ID: 7, Version: record.Version{Time: 150}}),
	}}
	for name, tc := range map[string]struct {
		id    uint64
		since hlc.Timestamp
		want  hlc.Timestamp
	}{
		"not carried out":               {1, forgotten + 1, version},
		"newer than the record":         {1, version + 1, version + 1},
		"carried out":                   {7, forgotten + 1, forgotten + 1},
		"perhaps forgotten":             {1, forgotten, forgotten},
		"long since, perhaps forgotten": {1, 1, 1},
	} {
		l, k := keyQueues{waiting: map[namespacedKey][]*keyChange{}}, namespacedKey{1, "k"}
		c := &keyChange{Change: caspaxos.Change{Transaction: record.Transaction{ID: tc.id, Since: tc.since}}}
		for range maxBatched {
			l.enqueue(k, &keyChange{})
		}
		l.enqueue(k, c)
		if l.decided(k, rec); c.Since != tc.want {
			t.Errorf("%s: since is %d, want %d", name, c.Since, tc.want)
		}
	}
}

// The queue of a busy partition is never empty.
func TestAQueueDoesNotKeepTheChangesOfARound(t *testing.T) {
	l, k := keyQueues{waiting: map[namespacedKey][]*keyChange{}}, namespacedKey{1, "k"}
	for range maxBatched + 1 {
		l.enqueue(k, &keyChange{})
	}
	taken := weak.Make(l.take(k, nil)[0])
	runtime.GC()
	if taken.Value() != nil {
		t.Error("a change is still in memory")
	}
	if n := l.length(k); n != 1 {
		t.Errorf("%d changes wait, want 1", n)
	}
}
