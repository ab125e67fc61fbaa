package cluster

import (
	"slices"
	"sync"
	"time"
)

const (
	// An event is withheld for at most withholdTime, which is longer than the nodes need to notice a failure. If the events of a namespace
	// exceed maxWithheldBytes, the oldest ones are dropped earlier. Each counts eventBytes besides its key.
	withholdTime     = 15 * time.Second
	maxWithheldBytes = 8 << 20
	eventBytes       = 128
)

// Event is a keyspace event.
type Event struct {
	Name     string
	Database int
	Key      []byte
	Slot     int
}

// EventFilter passes on the keyspace events of the slots that a node covers. It is safe for concurrent use.
//
// It withholds the other events for a while, and passes them on if the node gains their slots. Otherwise nobody would send the events
// between the failure of a master and the change of the map.
type EventFilter struct {
	// Current returns the map of the namespace, or nil if it has no cluster clients.
	Current func() *Map
	// Deliver must not block. It is called under a lock, which keeps the events of a key in order.
	Deliver func(Event)

	mu struct {
		sync.Mutex
		// withheld has the oldest event in front.
		withheld []withheldEvent
		bytes    int
		// since identifies the map that covers none of them.
		since time.Time
	}
}

type withheldEvent struct {
	Event
	at time.Time
}

// Offer delivers an event, or withholds it.
func (f *EventFilter) Offer(e Event, now time.Time) {
	f.mu.Lock()
	defer f.mu.Unlock()
	m := f.Current()
	if m == nil {
		return
	}
	f.release(m, now)
	if m.Covered.Has(e.Slot) {
		f.Deliver(e)
		return
	}
	f.mu.withheld = append(f.mu.withheld, withheldEvent{e, now})
	f.mu.bytes += eventBytes + len(e.Key)
}

// Release delivers the withheld events of the slots that the node has gained, and drops those that are too old.
func (f *EventFilter) Release(now time.Time) {
	f.mu.Lock()
	defer f.mu.Unlock()
	if m := f.Current(); m != nil {
		f.release(m, now)
	}
}

func (f *EventFilter) release(m *Map, now time.Time) {
	for len(f.mu.withheld) > 0 {
		oldest := &f.mu.withheld[0]
		if f.mu.bytes <= maxWithheldBytes && now.Sub(oldest.at) <= withholdTime {
			break
		}
		f.mu.bytes -= eventBytes + len(oldest.Key)
		*oldest = withheldEvent{}
		f.mu.withheld = f.mu.withheld[1:]
	}
	if f.mu.since.Equal(m.Since) {
		return
	}
	f.mu.since = m.Since
	isCovered := func(e withheldEvent) bool { return m.Covered.Has(e.Slot) }
	for _, e := range f.mu.withheld {
		if isCovered(e) {
			f.Deliver(e.Event)
			f.mu.bytes -= eventBytes + len(e.Key)
		}
	}
	f.mu.withheld = slices.DeleteFunc(f.mu.withheld, isCovered)
}
