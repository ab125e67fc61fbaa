package feed

import (
	"cmp"
	"slices"

	"github.com/kvasirdb/kvasir/internal/core/hlc"
	"github.com/kvasirdb/kvasir/internal/core/mutant"
	"github.com/kvasirdb/kvasir/internal/core/partition"
	"github.com/kvasirdb/kvasir/internal/core/record"
)

// lockedTimes learns from an ordered stream when large programs had their partitions. A program finds the values as they are when it takes
// its lock. So it may replace a value in time with a write that the logs have after the expiry (rule 26).
type lockedTimes struct {
	rule partition.Rule
	// byPartition has the times of each partition in their order.
	byPartition map[string][]lockedTime
}

// lockedTime is the time of one lock, from after taken up to released. While the lock is held, released is hlc.Max.
type lockedTime struct {
	taken, released hlc.Timestamp
	// last is the version of the last change of the lock.
	last record.Version
}

// see notes a change if it is one of a lock.
func (l *lockedTimes) see(c *change) {
	if !l.rule.Groups() || !partition.IsLock(c.Key) || (c.Late && !c.moved) || mutant.On("expiry-during-a-large-program") {
		return
	}
	name := string(partition.OfHead(c.Key))
	times := l.byPartition[name]
	n := len(times)
	if n > 0 && c.version.Compare(times[n-1].last) <= 0 {
		return
	}
	if n == 0 || times[n-1].released != hlc.Max {
		times = append(times, lockedTime{taken: c.at, released: hlc.Max})
	}
	present := &times[len(times)-1]
	present.last = c.version
	if c.Deleted {
		present.released = c.at
	}
	if l.byPartition == nil {
		l.byPartition = map[string][]lockedTime{}
	}
	l.byPartition[name] = times
}

// around returns the lock that the partition of an expiry had at the time of that, if there was one.
func (l *lockedTimes) around(e *expiry) (_ lockedTime, isLocked bool) {
	if len(l.byPartition) == 0 {
		return lockedTime{}, false
	}
	name, _ := l.rule.Of([]byte(e.key))
	times := l.byPartition[string(name)]
	i, _ := slices.BinarySearchFunc(times, e.time(), func(t lockedTime, at hlc.Timestamp) int { return cmp.Compare(t.released, at) })
	if i == len(times) || times[i].taken >= e.time() {
		return lockedTime{}, false
	}
	return times[i], true
}

// covers reports whether a value has expired while its partition was locked.
func (l *lockedTimes) covers(e *expiry) bool {
	_, isLocked := l.around(e)
	return isLocked
}

// forget drops the locks that were released before a time.
func (l *lockedTimes) forget(before hlc.Timestamp) {
	for name, times := range l.byPartition {
		l.byPartition[name] = slices.DeleteFunc(times, func(t lockedTime) bool { return t.released < before })
		if len(l.byPartition[name]) == 0 {
			delete(l.byPartition, name)
		}
	}
}
