package port

import (
	"maps"
	"net"
	"net/http"
	"slices"
	"sync"
	"sync/atomic"
	"time"
)

const (
	// leastIdle is how long a connection must have been idle before it is closed. One that is in constant use is idle between two
	// requests, and a new one until its first request has arrived.
	leastIdle = 100 * time.Millisecond
	// waitPause is how long Accept does not wait for a connection to reach leastIdle after it has done so in vain. If it always waited,
	// it would refuse only ten clients a second.
	waitPause = time.Second
	// refusalTime is how long a connection stays open that only gets a refusal.
	refusalTime = 2 * time.Second
	// refusalShare: besides its connections, a port has at most one for so many of them that only gets a refusal.
	refusalShare = 16
)

// Listener accepts the connections of a port. Each is a *Conn. One goroutine at a time may accept.
//
// If the port has too many connections, or too many idle ones, a new connection takes the place of the one that has been idle for
// longest. If none is idle, Conn.Check refuses the new one.
type Listener struct {
	net.Listener
	set            *Set
	kind           Kind
	most, mostIdle int
	idle           atomic.Int64 // connections that are idle

	// Only Accept uses the following. candidates were idle at the last search, the longest first. Connections that have become idle since
	// then come after all of them, so one search serves many evictions.
	candidates   []candidate
	waitedInVain time.Time

	mu struct {
		sync.Mutex
		conns   map[*Conn]struct{}
		refused []*Conn // the newest ones, oldest first
	}
}

type candidate struct {
	conn  *Conn
	since time.Time
}

// Listen returns the listener of a port. s may be nil.
func (s *Set) Listen(k Kind, l net.Listener) *Listener {
	if s == nil {
		s = &Set{}
	}
	out := &Listener{Listener: l, set: s, kind: k}
	out.most, out.mostIdle = s.limits(k)
	out.mu.conns = map[*Conn]struct{}{}
	return out
}

// Accept implements net.Listener.
func (l *Listener) Accept() (net.Conn, error) {
	raw, err := l.Listener.Accept()
	if err != nil {
		return nil, err
	}
	if !l.evict() && l.idle.Load() > 0 && time.Since(l.waitedInVain) >= waitPause {
		time.Sleep(leastIdle) // after a burst of connections, none has been idle for long enough yet
		if !l.evict() {
			l.waitedInVain = time.Now()
		}
	}
	c := &Conn{Conn: raw, listener: l, refused: l.full()}
	c.mu.since = time.Now()
	if c.refused {
		l.refuse(c)
		return c, nil
	}
	if l.set.crowded(l.kind, l.set.counts[l.kind].Open.Load()) {
		fixBuffers(raw)
	}
	l.idle.Add(1)
	l.set.counts[l.kind].Open.Add(1)
	l.mu.Lock()
	defer l.mu.Unlock()
	l.mu.conns[c] = struct{}{}
	return c, nil
}

func (l *Listener) full() bool {
	l.mu.Lock()
	defer l.mu.Unlock()
	return len(l.mu.conns) >= l.most
}

// evict closes idle connections until there is room for a new one, and reports whether there is.
func (l *Listener) evict() bool {
	for searched := false; l.full() || int(l.idle.Load()) >= l.mostIdle; {
		if len(l.candidates) == 0 && !searched && l.idle.Load() > 0 {
			l.candidates, searched = l.findIdle(), true
		}
		if len(l.candidates) == 0 || time.Since(l.candidates[0].since) < leastIdle {
			return false
		}
		next := l.candidates[0]
		l.candidates[0], l.candidates = candidate{}, l.candidates[1:]
		if next.conn.closeIfIdle(next.since) {
			l.set.counts[l.kind].Evicted.Add(1)
			l.set.warn(l.kind, "closing idle connections to make room for new ones: find the client that leaves them open, or allow more open files or memory",
				"address", next.conn.RemoteAddr(), "idle_for", time.Since(next.since).Round(time.Millisecond), "most_idle", l.mostIdle, "most", l.most)
		}
	}
	return true
}

func (l *Listener) findIdle() (idle []candidate) {
	l.mu.Lock()
	all := slices.Collect(maps.Keys(l.mu.conns))
	l.mu.Unlock()
	for _, c := range all {
		if since := c.idleSince(); !since.IsZero() {
			idle = append(idle, candidate{c, since})
		}
	}
	slices.SortFunc(idle, func(a, b candidate) int { return a.since.Compare(b.since) })
	return idle
}

// refuse bounds the number and the time of connections that only get a refusal.
func (l *Listener) refuse(c *Conn) {
	l.set.counts[l.kind].Refused.Add(1)
	l.set.warn(l.kind, "refusing new connections, because all that the port may have are in use: raise the limit on open files, or use more nodes",
		"address", c.RemoteAddr(), "most", l.most)
	time.AfterFunc(refusalTime, func() { c.Close() })
	var oldest *Conn
	l.mu.Lock()
	if l.mu.refused = append(l.mu.refused, c); len(l.mu.refused) > max(l.most/refusalShare, leastConns) {
		oldest, l.mu.refused = l.mu.refused[0], l.mu.refused[1:]
	}
	l.mu.Unlock()
	if oldest != nil {
		oldest.Close()
	}
}

// Close implements net.Listener. It also closes the idle connections: a server of gRPC that stops would wait two minutes for
// one that has never spoken.
func (l *Listener) Close() error {
	err := l.Listener.Close()
	for _, c := range l.findIdle() {
		c.conn.closeIfIdle(c.since)
	}
	return err
}

// Conn is an accepted connection. It is idle except between Begin and End. These two and Check may be called on nil, which stands
// for a connection of another listener.
type Conn struct {
	net.Conn
	listener *Listener
	// refused is set if there was no room for it. It then does not count for the port.
	refused bool
	mu      struct {
		sync.Mutex
		uses   int
		since  time.Time // when it became idle
		closed bool
	}
}

// Of returns a connection as a *Conn, or nil if a Listener has not accepted it.
func Of(conn net.Conn) *Conn {
	c, _ := conn.(*Conn)
	return c
}

// Begin notes that the connection is in use, until End is called. Uses may overlap. It returns false if the connection has been closed.
// A request that has just been read must then be dropped, so that closing an idle connection never loses the reply to a write.
func (c *Conn) Begin() bool {
	if c == nil {
		return true
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.mu.closed || c.refused {
		return false
	}
	if c.mu.uses++; c.mu.uses == 1 {
		c.listener.idle.Add(-1)
	}
	return true
}

// End ends a use.
func (c *Conn) End() {
	if c == nil {
		return
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.mu.closed || c.refused {
		return
	}
	if c.mu.uses--; c.mu.uses == 0 {
		c.mu.since = time.Now()
		c.listener.idle.Add(1)
	}
}

// FollowHTTP calls Begin and End for a server of package http, whose ConnState must call it. A connection is in use from the end of
// a request's head to the end of the reply.
func (c *Conn) FollowHTTP(state http.ConnState) {
	switch {
	case state == http.StateActive && !c.Begin():
		panic(http.ErrAbortHandler) // this is the goroutine that would call the handler next
	case state == http.StateIdle:
		c.End()
	}
}

// idleSince returns when the connection became idle, or zero if it is in use or closed.
func (c *Conn) idleSince() time.Time {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.mu.uses > 0 || c.mu.closed {
		return time.Time{}
	}
	return c.mu.since
}

// closeIfIdle closes the connection if it has not been used since a time, and reports whether it has closed it.
func (c *Conn) closeIfIdle(since time.Time) bool {
	if !c.release(func() bool { return c.mu.uses == 0 && c.mu.since.Equal(since) }) {
		return false
	}
	c.Conn.Close()
	return true
}

// Close implements net.Conn.
func (c *Conn) Close() error {
	c.release(func() bool { return true })
	return c.Conn.Close()
}

// release marks the connection as closed and frees its place, unless it is closed already or a condition does not hold.
func (c *Conn) release(condition func() bool) bool {
	l := c.listener
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.mu.closed || !condition() {
		return false
	}
	if c.mu.closed = true; c.refused {
		return true
	}
	if c.mu.uses == 0 {
		l.idle.Add(-1)
	}
	l.set.counts[l.kind].Open.Add(-1)
	l.mu.Lock()
	defer l.mu.Unlock()
	delete(l.mu.conns, c)
	return true
}

// SetUserTimeout makes Linux end the connection if the peer acknowledges nothing of what was sent for some time. gRPC does that
// itself only for a *net.TCPConn.
func (c *Conn) SetUserTimeout(d time.Duration) {
	if tcp, ok := c.Conn.(*net.TCPConn); ok {
		if raw, err := tcp.SyscallConn(); err == nil {
			// If this fails, pings notice a dead peer a little later.
			_ = raw.Control(func(fd uintptr) { _ = setUserTimeout(fd, d) })
		}
	}
}

// ResetOnClose says whether the connection ends with a reset, also if the process is killed. A peer can tell that from a regular end.
func (c *Conn) ResetOnClose(reset bool) {
	seconds := -1
	if reset {
		seconds = 0
	}
	if tcp, ok := c.Conn.(*net.TCPConn); ok {
		_ = tcp.SetLinger(seconds) // it fails on a closed connection
	}
}
