//go:build unix

package kvasirtest

import (
	"context"
	"errors"
	"fmt"
	"net"
	"net/netip"
	"sync"
	"time"

	"github.com/hashicorp/memberlist"
	"github.com/hashicorp/raft"
	"google.golang.org/grpc/test/bufconn"
)

// network connects the client and the processes of one cluster in memory.
type network struct {
	listeners sync.Map // *bufconn.Listener by address
}

// bufferBytes is how much a connection holds in each direction.
const bufferBytes = 256 << 10

// listener gives a bufconn.Listener an address.
type listener struct {
	*bufconn.Listener
	address net.Addr
}

func (l listener) Addr() net.Addr { return l.address }

func (n *network) listen(address string) (net.Listener, error) {
	l := bufconn.Listen(bufferBytes)
	n.listeners.Store(address, l)
	return listener{l, net.TCPAddrFromAddrPort(netip.MustParseAddrPort(address))}, nil
}

func (n *network) dial(ctx context.Context, address string) (net.Conn, error) {
	l, found := n.listeners.Load(address)
	if !found {
		return nil, fmt.Errorf("nothing listens at %s", address)
	}
	return l.(*bufconn.Listener).DialContext(ctx)
}

var errAlone = errors.New("the cluster has no other process of this kind")

// raftStreams is the raft.StreamLayer of the only orchestrator.
type raftStreams struct{ net.Listener }

func (n *network) raftStreams(bind, _ string) (raft.StreamLayer, error) {
	l, err := n.listen(bind)
	return raftStreams{l}, err
}

func (raftStreams) Dial(raft.ServerAddress, time.Duration) (net.Conn, error) { return nil, errAlone }

// silentGossip is a memberlist.Transport that reaches nobody. The only node has no peers to hear of, and the orchestrator probes it.
type silentGossip struct{ address netip.AddrPort }

func newSilentGossip(bind string) (memberlist.Transport, error) {
	return silentGossip{netip.MustParseAddrPort(bind)}, nil
}

func (g silentGossip) FinalAdvertiseAddr(string, int) (net.IP, int, error) {
	return g.address.Addr().AsSlice(), int(g.address.Port()), nil
}

func (silentGossip) WriteTo([]byte, string) (time.Time, error)           { return time.Now(), nil }
func (silentGossip) DialTimeout(string, time.Duration) (net.Conn, error) { return nil, errAlone }
func (silentGossip) PacketCh() <-chan *memberlist.Packet                 { return nil }
func (silentGossip) StreamCh() <-chan net.Conn                           { return nil }
func (silentGossip) Shutdown() error                                     { return nil }
