package secure

import (
	"log/slog"
	"maps"
	"net"
	"sync"
	"time"
)

const (
	// repeatInterval is the least time between two log lines of the same text.
	repeatInterval = time.Minute
	// maxRepeats bounds how many texts are remembered. While all of them are recent, others are not logged.
	maxRepeats = 256
)

// Repeats decides which of many log lines are written, because a port scan, the probes of a load balancer or a client that
// tries again and again would flood the log. The zero value is ready to use. It is safe for concurrent use.
type Repeats struct {
	mu   sync.Mutex
	last map[string]*repeat
}

// repeat is when a text was last logged, and how often it has occurred since.
type repeat struct {
	logged time.Time
	since  int
}

// logRefusal logs a connection that a server refuses. The sentence names the host of the peer.
func (r *Repeats) logRefusal(logger *slog.Logger, peer net.Addr, sentence string) {
	if logger == nil {
		return
	}
	repeated, ok := r.Due(sentence, time.Now())
	if !ok {
		return
	}
	if repeated > 0 {
		logger = logger.With("repeated", repeated)
	}
	logger.Warn("refused a connection", "peer", peer, "reason", sentence)
}

// Due reports whether a text is to be logged now, and how often it has occurred since it was last logged.
func (r *Repeats) Due(text string, now time.Time) (repeated int, ok bool) {
	r.mu.Lock()
	defer r.mu.Unlock()
	known := r.last[text]
	switch {
	case known == nil:
		if len(r.last) >= maxRepeats {
			maps.DeleteFunc(r.last, func(_ string, old *repeat) bool { return now.Sub(old.logged) >= repeatInterval })
		}
		if len(r.last) >= maxRepeats {
			return 0, false
		}
		if r.last == nil {
			r.last = map[string]*repeat{}
		}
		r.last[text] = &repeat{logged: now}
		return 0, true
	case now.Sub(known.logged) < repeatInterval:
		known.since++
		return 0, false
	}
	repeated = known.since
	*known = repeat{logged: now}
	return repeated, true
}

// hostOf returns the host of a peer. Its port differs for each connection.
func hostOf(peer net.Addr) string { return HostIn(peer.String()) }

// HostIn returns the host of a host:port, and any other address as it is.
func HostIn(address string) string {
	if host, _, err := net.SplitHostPort(address); err == nil {
		return host
	}
	return address
}
