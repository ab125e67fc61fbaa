// Package wan emulates a wide-area network between the processes of development clusters, without the rights that netem needs: it delays
// connections between regions, and cuts them. Gossip and Raft do not pass through it.
package wan

import (
	"bytes"
	"context"
	"encoding/json"
	"net"
	"os"
	"slices"
	"sync"
	"time"

	"github.com/kvasirdb/kvasir/internal/sys/chans"
	"github.com/kvasirdb/kvasir/internal/transport/rpc"
)

// The environment of a process names the file with the Network, and the region of the process.
const (
	EnvFile   = "KVASIR_DEV_NETWORK"
	EnvRegion = "KVASIR_DEV_REGION"
)

// Outside is the region of all addresses that a Network does not list: those of a linked cluster.
const Outside = "link"

// Network is the content of the file, as JSON.
type Network struct {
	// RoundTrip is the delay between two regions, there and back.
	RoundTrip time.Duration `json:"round_trip"`
	// Regions are those of the addresses.
	Regions map[string]string `json:"regions"`
	// Cut are the regions that reach no other one.
	Cut []string `json:"cut"`
}

// Dialer returns the dialer of a process, or nil outside of a development cluster with regions or a link.
func Dialer(getenv func(string) string) rpc.Dialer {
	if getenv(EnvFile) == "" {
		return nil
	}
	return (&emulator{file: getenv(EnvFile), region: getenv(EnvRegion)}).dial
}

type emulator struct {
	file, region string
	mu           sync.Mutex
	last         Network
	readAt       time.Time
}

const rereadAfter = 200 * time.Millisecond

func (e *emulator) network() Network {
	e.mu.Lock()
	defer e.mu.Unlock()
	if time.Since(e.readAt) > rereadAfter {
		var next Network
		if b, err := os.ReadFile(e.file); err == nil && json.Unmarshal(b, &next) == nil {
			e.last = next
		}
		e.readAt = time.Now()
	}
	return e.last
}

func (e *emulator) dial(ctx context.Context, address string) (net.Conn, error) {
	region, listed := e.network().Regions[address]
	if !listed {
		region = Outside
	}
	cut := func() bool {
		return region != e.region && slices.ContainsFunc(e.network().Cut, func(r string) bool { return r == region || r == e.region })
	}
	for cut() && chans.Await(ctx, time.After(rereadAfter)) {
	}
	far, err := rpc.NetDialer(ctx, address)
	if err != nil || region == e.region {
		return far, err
	}
	own, near := net.Pipe()
	go carry(far, near, e.network().RoundTrip/2, cut)
	go carry(near, far, e.network().RoundTrip/2, cut)
	return conn{own, far}, nil
}

type conn struct {
	net.Conn
	far net.Conn
}

func (c conn) LocalAddr() net.Addr  { return c.far.LocalAddr() }
func (c conn) RemoteAddr() net.Addr { return c.far.RemoteAddr() }

// Proxy passes the connections of a listener on to an address, with a delay, until the listener is closed. It is for other systems that
// Kvasir is compared with.
func Proxy(l net.Listener, address string, roundTrip time.Duration) {
	never := func() bool { return false }
	for near, err := l.Accept(); err == nil; near, err = l.Accept() {
		far, err := net.Dial("tcp", address)
		if err != nil {
			near.Close()
			continue
		}
		go carry(far, near, roundTrip/2, never)
		go carry(near, far, roundTrip/2, never)
	}
}

// carry copies with a delay. A cut swallows the bytes without a word, and the connection breaks when it is over.
func carry(to, from net.Conn, delay time.Duration, cut func() bool) {
	type packet struct {
		bytes []byte
		due   time.Time
	}
	packets := make(chan packet, 1024)
	go func() {
		defer close(packets)
		for buffer := make([]byte, 64<<10); ; {
			n, err := from.Read(buffer)
			if err != nil {
				return
			}
			packets <- packet{bytes.Clone(buffer[:n]), time.Now().Add(delay)}
		}
	}()
	defer to.Close()
	timer := newTimer()
	defer timer.close()
	broken := false
	for p := range packets {
		timer.sleep(time.Until(p.due))
		if cut() {
			broken = true
			continue
		}
		if !broken {
			_, err := to.Write(p.bytes)
			broken = err != nil
		}
		if broken {
			from.Close()
		}
	}
}
