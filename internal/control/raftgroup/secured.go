package raftgroup

import (
	"context"
	"net"
	"time"

	"github.com/hashicorp/raft"
)

// Security encrypts connections and authenticates both sides.
type Security interface {
	// Client secures a connection to an address, and closes it if that fails.
	Client(ctx context.Context, conn net.Conn, address string) (net.Conn, error)
	// Server secures an accepted connection when it is first read.
	Server(conn net.Conn) net.Conn
}

// Secured returns a stream layer whose connections are secured.
func Secured(layer raft.StreamLayer, by Security) raft.StreamLayer {
	return &securedStreams{layer, by}
}

type securedStreams struct {
	raft.StreamLayer
	security Security
}

// Accept implements net.Listener.
func (s *securedStreams) Accept() (net.Conn, error) {
	conn, err := s.StreamLayer.Accept()
	if err != nil {
		return nil, err
	}
	return s.security.Server(conn), nil
}

// Dial implements raft.StreamLayer.
func (s *securedStreams) Dial(to raft.ServerAddress, timeout time.Duration) (net.Conn, error) {
	ctx, cancel := context.WithTimeout(context.Background(), timeout)
	defer cancel()
	conn, err := s.StreamLayer.Dial(to, timeout)
	if err != nil {
		return nil, err
	}
	return s.security.Client(ctx, conn, string(to))
}
