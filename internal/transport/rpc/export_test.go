package rpc

import (
	"context"
	"net"
)

// MaxTunnels is maxTunnels.
const MaxTunnels = maxTunnels

// Enter is enter.
func (s *Tunnel) Enter(ctx context.Context) (leave func(), _ error) { return s.enter(ctx) }

// Receive reads a message from a connection for frames.
func Receive(conn net.Conn, message any) error { return newFrameConn(conn, nil).receive(message) }

// Hello is hello.
func Hello(conn net.Conn) (token string, _ net.Conn, err error) { return hello(conn) }
