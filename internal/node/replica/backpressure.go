package replica

import (
	"cmp"
	"sync"
	"time"
)

const (
	// defaultHintRate is how many bytes of hints an idle node accepts in a second.
	defaultHintRate = 16 << 20
	// fullCalls is how many calls at once count as full load.
	fullCalls = 4096
	// senderAge is how long after its last hint a sender still has a share. maxSenders bounds the senders that
	// are counted.
	senderAge  = 5 * time.Second
	maxSenders = 1024
)

// hintCredits is credit-based backpressure for hinted handoff. Every reply to hints grants the sender a credit in bytes for the next second:
// an equal share of the rate that the node's load allows, and less if more hints were sent than granted.
type hintCredits struct {
	rate float64 // bytes a second when idle
	mu   struct {
		sync.Mutex
		taken   uint64
		owed    float64 // bytes accepted ahead of the rate
		at      time.Time
		senders map[string]time.Time
		granted uint64 // by the last reply
	}
}

func newHintCredits(rate int) *hintCredits {
	i := &hintCredits{rate: float64(cmp.Or(rate, defaultHintRate))}
	i.mu.senders = map[string]time.Time{}
	return i
}

// grant counts hints from a sender and returns its credit. load is 0 for an idle node and 1 for one that must
// not get more work.
func (i *hintCredits) grant(sender string, bytes int64, load float64, now time.Time) uint64 {
	i.mu.Lock()
	defer i.mu.Unlock()
	share := i.rate * (1 - min(max(load, 0), 1))
	i.mu.owed = max(0, i.mu.owed-share*now.Sub(i.mu.at).Seconds()) + float64(bytes)
	i.mu.at = now
	i.mu.taken += uint64(bytes)
	for s, at := range i.mu.senders {
		if now.Sub(at) > senderAge {
			delete(i.mu.senders, s)
		}
	}
	if len(i.mu.senders) < maxSenders {
		i.mu.senders[sender] = now
	}
	// While at most one second's share is owed, a full share is granted.
	i.mu.granted = uint64(min(share, max(0, 2*share-i.mu.owed)) / float64(len(i.mu.senders)))
	return i.mu.granted
}

// totals returns the bytes accepted so far and the last credit.
func (i *hintCredits) totals() (taken, granted uint64) {
	i.mu.Lock()
	defer i.mu.Unlock()
	return i.mu.taken, i.mu.granted
}
