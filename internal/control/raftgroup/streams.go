package raftgroup

import (
	"context"
	"errors"
	"fmt"
	"io"
	"maps"
	"net"
	"slices"
	"sync"
	"time"

	"github.com/hashicorp/raft"

	"github.com/kvasirdb/kvasir/internal/transport/resolver"
)

// tcpStreams is a raft.StreamLayer over TCP.
type tcpStreams struct {
	net.Listener
	advertise net.Addr
}

// address is a host:port that is kept as it was written: a name may resolve to
// another host tomorrow, and servers compare addresses by their text.
type address string

// Network implements net.Addr.
func (address) Network() string { return "tcp" }

// String implements net.Addr.
func (a address) String() string { return string(a) }

// NewTCPStreamLayer listens on bind, a host:port, and has the others told
// advertise, a host:port at which they reach it. An empty advertise is the address
// that it listens on. Streams are plain: see Secured.
func NewTCPStreamLayer(bind, advertise string) (raft.StreamLayer, error) {
	listener, err := net.Listen("tcp", bind)
	if err != nil {
		return nil, fmt.Errorf("consensus: cannot listen on %s, choose another address or end the process that holds it: %w", bind, err)
	}
	if advertise == "" {
		advertise = listener.Addr().String()
	}
	host, _, err := net.SplitHostPort(advertise)
	if err != nil {
		listener.Close()
		return nil, fmt.Errorf("consensus: bad advertised address: %w", err)
	}
	if ip := net.ParseIP(host); host == "" || ip != nil && ip.IsUnspecified() {
		listener.Close()
		return nil, fmt.Errorf("consensus: others cannot reach %s: give an address to advertise", advertise)
	}
	return &tcpStreams{listener, address(advertise)}, nil
}

// Addr implements net.Listener.
func (t *tcpStreams) Addr() net.Addr { return t.advertise }

// Dial implements raft.StreamLayer. A stream does not say which server it is meant for. If a server took over the address
// of another one, its votes would count for both, so the address must be a recent one.
func (t *tcpStreams) Dial(to raft.ServerAddress, timeout time.Duration) (net.Conn, error) {
	ctx, cancel := context.WithTimeout(context.Background(), timeout)
	defer cancel()
	return resolver.DialRecent(ctx, string(to))
}

// streams keeps track of the open connections of a stream layer, so that they can be closed and waited for.
// The library does neither for connections that other servers have opened.
type streams struct {
	raft.StreamLayer
	// handlers counts accepted connections until the library closes them, which is
	// the last thing it does with one.
	handlers sync.WaitGroup
	mu       struct {
		sync.Mutex
		group string
		// learns is set on a server with an empty store that nobody has told a group, until it takes part. It joins
		// the group of the first server that greets it.
		learns bool
		cut    bool
		open   map[*stream]struct{}
	}
}

func newStreams(layer raft.StreamLayer, group string, learns bool) *streams {
	s := &streams{StreamLayer: layer}
	s.mu.group, s.mu.learns = group, learns
	s.mu.open = map[*stream]struct{}{}
	return s
}

// name returns the group of the server, empty if it has none, and whether the server has learned it or still would.
func (s *streams) name() (group string, learns bool) {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.mu.group, s.mu.learns
}

// learn returns the group of the server, which is the given one if it had none and learns it.
func (s *streams) learn(group string) string {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.mu.group == "" && s.mu.learns {
		s.mu.group = group
	}
	return s.mu.group
}

// settle ends the learning.
func (s *streams) settle() {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.mu.learns = false
}

// stream is a connection that streams keeps track of.
type stream struct {
	net.Conn
	of       *streams
	accepted bool
	once     sync.Once
	err      error
	// greeted is set once the greeting of an accepted stream has been read. One goroutine
	// reads.
	greeted bool
}

// The greeting of a server with a group: a byte with which no call of Raft begins, the length of the group's
// name, and the name. Servers without a group send no greeting. When they receive one, they close the stream
// because of an unknown call.
const (
	greetingByte  = 0xF7
	maxGroupBytes = 255
)

func greeting(group string) []byte {
	return append([]byte{greetingByte, byte(len(group))}, group...)
}

var errForeignPeer = errors.New("consensus: the stream is of another group of servers")

// Read implements net.Conn. On an accepted stream it first reads and checks the greeting.
func (c *stream) Read(p []byte) (int, error) {
	if !c.accepted || c.greeted || len(p) == 0 {
		return c.Conn.Read(p)
	}
	group, learns := c.of.name()
	if group == "" && !learns {
		return c.Conn.Read(p)
	}
	head := make([]byte, 2)
	if _, err := io.ReadFull(c.Conn, head[:1]); err != nil {
		return 0, err
	}
	if head[0] != greetingByte {
		if group != "" {
			return 0, errForeignPeer
		}
		c.greeted, p[0] = true, head[0] // the other server has no group, either
		return 1, nil
	}
	if _, err := io.ReadFull(c.Conn, head[1:]); err != nil {
		return 0, err
	}
	name := make([]byte, head[1])
	if _, err := io.ReadFull(c.Conn, name); err != nil {
		return 0, err
	}
	if c.of.learn(string(name)) != string(name) {
		return 0, errForeignPeer
	}
	c.greeted = true
	return c.Conn.Read(p)
}

// Close implements net.Conn.
func (c *stream) Close() error {
	c.once.Do(func() {
		c.of.mu.Lock()
		delete(c.of.mu.open, c)
		c.of.mu.Unlock()
		c.err = c.Conn.Close()
		if c.accepted {
			c.of.handlers.Done()
		}
	})
	return c.err
}

// track adds a connection, or closes it if the streams have been cut.
func (s *streams) track(conn net.Conn, accepted bool) (net.Conn, bool) {
	c := &stream{Conn: conn, of: s, accepted: accepted}
	s.mu.Lock()
	cut := s.mu.cut
	if !cut {
		s.mu.open[c] = struct{}{}
		if accepted {
			s.handlers.Add(1)
		}
	}
	s.mu.Unlock()
	if cut {
		conn.Close()
	}
	return c, !cut
}

// Accept implements net.Listener.
func (s *streams) Accept() (net.Conn, error) {
	for {
		conn, err := s.StreamLayer.Accept()
		if err != nil {
			return nil, err
		}
		if c, ok := s.track(conn, true); ok {
			return c, nil
		}
	}
}

// Dial implements raft.StreamLayer.
func (s *streams) Dial(to raft.ServerAddress, timeout time.Duration) (net.Conn, error) {
	s.mu.Lock()
	cut := s.mu.cut
	s.mu.Unlock()
	if cut {
		return nil, ErrClosed
	}
	conn, err := s.StreamLayer.Dial(to, timeout)
	if err != nil {
		return nil, err
	}
	c, ok := s.track(conn, false)
	if !ok {
		return nil, ErrClosed
	}
	if group, _ := s.name(); group != "" {
		err := c.SetWriteDeadline(time.Now().Add(timeout))
		if err == nil {
			_, err = c.Write(greeting(group))
		}
		if err = errors.Join(err, c.SetWriteDeadline(time.Time{})); err != nil {
			return nil, errors.Join(err, c.Close())
		}
	}
	return c, nil
}

// cut closes every connection and allows no new ones.
func (s *streams) cut() {
	s.mu.Lock()
	s.mu.cut = true
	open := slices.Collect(maps.Keys(s.mu.open))
	s.mu.Unlock()
	for _, c := range open {
		c.Conn.Close()
	}
}
