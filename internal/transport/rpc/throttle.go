package rpc

import (
	"sync"
	"time"
)

// replyThrottle applies backpressure: calls begin only as fast as there is room for their replies. The size of a reply is not known
// before its record is read, and a record that is read in vain costs time. So replies are expected to be as
// large as earlier ones. A call is fresh for freshFor. If it has no reply by then, it waits for something else,
// such as another node, and must not hold up the calls after it.
type replyThrottle struct {
	all   *callers
	known bool // there has been a reply
	mean  int  // moving average of the size of replies
	fresh int  // calls that began after since and have no reply
	since time.Time
	// expected is how many bytes of the fresh calls are counted in backlog.
	backlog  *backlog
	expected int
}

const (
	freshFor = 10 * time.Millisecond
	// roomInterval is how often a waiting caller checks for room.
	roomInterval = 100 * time.Millisecond
)

func newReplyThrottle(all *callers, b *backlog) replyThrottle {
	return replyThrottle{all: all, backlog: b, mean: firstReplyBytes}
}

// more returns how many more calls may begin now. waiting is the size of the replies that wait, and room is how
// many more bytes may wait.
func (p *replyThrottle) more(now time.Time, waiting, room int) int {
	if now.Sub(p.since) >= freshFor {
		if !p.known && p.fresh > 0 {
			p.mean = max(p.mean/4, countBytes) // what takes longer more likely waits for other nodes
		}
		p.since = now
		p.begin(-p.fresh)
	}
	mean := p.size()
	waiting += p.fresh * mean
	return max(min(pauseBytes-waiting, room), countBytes-waiting) / mean
}

// size returns the expected size of a reply.
func (p *replyThrottle) size() int {
	if !p.known {
		return max(p.mean, int(p.all.replyBytes.Load()))
	}
	return max(1, p.mean)
}

// begin counts calls that begin or, below zero, that are no longer fresh.
func (p *replyThrottle) begin(calls int) {
	p.fresh = max(0, p.fresh+calls)
	if next := p.fresh * p.size(); next >= countBytes || p.expected > 0 {
		p.backlog.expected.Add(int64(next - p.expected))
		p.expected = next
	}
}

// replied notes the reply to a call. The size of an error says nothing about the size of other replies, so it is
// not counted in the average.
func (p *replyThrottle) replied(size int, failed bool) {
	switch {
	case failed:
	case p.known:
		p.mean += (size - p.mean) / 16
	default:
		p.known, p.mean = true, size
	}
	p.begin(-1)
}

// wait waits until there may be room: replies have been written, calls are no longer fresh, or other callers have
// left room.
// REQUIRES: the lock of room is held.
func (p *replyThrottle) wait(room *sync.Cond) {
	again := roomInterval
	if p.fresh > 0 {
		again = freshFor
	}
	defer time.AfterFunc(again, func() {
		room.L.Lock()
		defer room.L.Unlock()
		room.Signal()
	}).Stop()
	room.Wait()
}
