package redis

import (
	"cmp"
	"sync"
	"time"

	"github.com/kvasirdb/kvasir/internal/core/topology"
	"github.com/kvasirdb/kvasir/internal/redis/engine"
	"github.com/kvasirdb/kvasir/internal/transport/rpc"
)

// This file reads from a connection while its goroutine does something else.

const (
	// chunkBytes is how much a connection may always keep. Further chunks count with Server.reserve.
	chunkBytes = 64 << 10
	// blockedWrite is after how long a write is taken to wait for a client that is still sending.
	blockedWrite = 20 * time.Millisecond
)

// readAhead keeps what a client has sent before the connection was ready for it.
type readAhead struct {
	transport *rpc.GatewayConn
	server    *Server
	// chunks[0][taken:] comes next.
	chunks [][]byte
	taken  int
	// full is set if the node has had no room for more.
	full bool
	// timer calls fill for flushAndRead, and filled gets a value when that returns.
	timer  *time.Timer
	filled chan struct{}
}

// fill reads until that fails, or until there is no room.
func (a *readAhead) fill() (err error) {
	for a.full = false; err == nil; a.transport.Sends() {
		if n := len(a.chunks); n == 0 || len(a.chunks[n-1]) == cap(a.chunks[n-1]) {
			size := baseBytes // most blocked clients send nothing
			if n > 0 {
				size = chunkBytes
			}
			if a.full = n > 1 && !a.server.reserve(chunkBytes); a.full {
				return nil
			}
			a.chunks = append(a.chunks, make([]byte, 0, size))
		}
		last, n := &a.chunks[len(a.chunks)-1], 0
		n, err = a.transport.Read((*last)[len(*last):cap(*last)])
		*last = (*last)[:len(*last)+n]
	}
	return err
}

// Read reads from the connection, beginning with what was kept.
func (a *readAhead) Read(b []byte) (int, error) {
	for ; len(a.chunks) > 0; a.drop() {
		if n := copy(b, a.chunks[0][a.taken:]); n > 0 {
			a.taken += n
			return n, nil
		}
	}
	return a.transport.Read(b)
}

// drop forgets the first chunk.
func (a *readAhead) drop() {
	if len(a.chunks) > 2 {
		a.server.release(chunkBytes)
	}
	a.chunks[0] = nil
	a.chunks, a.taken = a.chunks[1:], 0
}

func (a *readAhead) close() {
	for len(a.chunks) > 0 {
		a.drop()
	}
}

// lift lifts the deadline for reads, and interrupt ends a read. If these fail, so does the read.
func (in *input) lift() {
	if in.waits && in.stopping.Err() == nil {
		_ = in.transport.SetReadDeadline(time.Time{})
	}
}

func (in *input) interrupt() {
	in.waits = true // so read sets the deadline again
	_ = in.transport.SetReadDeadline(time.Now())
}

// watch calls gone if the connection ends before stop is called.
func (in *input) watch(gone func()) (stop func()) {
	in.lift()
	var reading sync.WaitGroup
	reading.Go(func() {
		if in.ahead.fill() != nil {
			gone()
		}
	})
	return func() {
		in.interrupt()
		reading.Wait()
	}
}

// flushAndRead is flush for the goroutine of the connection. Many libraries send a whole pipeline before they read a reply, so both sides
// would wait for ever unless the node goes on reading.
func (c *conn) flushAndRead() error {
	a := &c.in.ahead
	if c.in.lift(); a.timer != nil {
		a.timer.Reset(blockedWrite)
	} else {
		a.filled = make(chan struct{}, 1)
		a.timer = time.AfterFunc(blockedWrite, func() {
			_ = a.fill() // the next read meets the same error
			a.filled <- struct{}{}
		})
	}
	demoted := c.dropRefusals()
	err := c.flush()
	if !a.timer.Stop() {
		c.in.interrupt()
		if <-a.filled; a.full && err != nil {
			(&call{conn: c}).reported(engine.Errorf("the client reads no replies, and the node has no room for more of its pipeline: raise the limit with kvctl config set %s", topology.KeyMaxCommandBytes))
		}
	}
	return cmp.Or(err, demoted)
}
