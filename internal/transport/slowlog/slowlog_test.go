package slowlog

import (
	"bytes"
	"fmt"
	"testing"
	"time"
)

func spent(cause Cause, d time.Duration) (t Times) {
	t.Of[cause] = d
	return t
}

// The requests that wait behind a script do not push it out, nor does one namespace another.
func TestWhatIsKept(t *testing.T) {
	noted, now := 0, time.Now()
	l := New(func(*Entry) { noted++ })
	l.Add(Entry{Ended: now, Namespace: 1, Key: bytes.Repeat([]byte("k"), 100)})
	for second := range 200 {
		for range 50 {
			l.Add(Entry{Ended: now.Add(time.Duration(second) * time.Second), Namespace: 2, Took: time.Second, Times: spent(Key, time.Second)})
		}
	}
	l.Add(Entry{Ended: now.Add(199 * time.Second), Namespace: 2, Command: "EVAL", Took: time.Second, Times: spent(Program, time.Second)})
	all := l.Entries()
	if oldest := all[len(all)-1]; len(all) != maxEntries || noted != 10_002 || all[0].Command != "EVAL" || all[0].ID != 2001 || len(oldest.Key) != KeyBytes || oldest.FullKeyBytes != 100 {
		t.Errorf("%d entries of %d, from %+v to %+v", len(all), noted, oldest, all[0])
	}
	if l.Reset(2); len(l.Entries()) != 1 {
		t.Errorf("%d entries after the reset of one namespace", len(l.Entries()))
	}
}

func TestTimes(t *testing.T) {
	times := spent(Key, 45*time.Millisecond)
	times.AddReplica(1, time.Millisecond, 0)
	times.AddReplica(2, 51*time.Millisecond, 40*time.Millisecond)
	times = FromNamed(times.Named(), times.Slowest)
	const took, want = 100 * time.Millisecond, "behind others on its key 45%, disk of node2 40%, waiting for replica node2 12%"
	if got := times.Describe(took, func(n uint64) string { return fmt.Sprint("node", n) }); got != want || times.Main(took) != Disk {
		t.Errorf("%s, mainly %s; want %s", got, times.Main(took), want)
	}
	if got := times.Main(10 * took); got != Other {
		t.Errorf("most of the time is unexplained, and the cause is %s", got)
	}
}
