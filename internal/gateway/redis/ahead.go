package redis

import (
	"cmp"
	"errors"
	"os"
	"sync"
	"time"

	"github.com/kvasirdb/kvasir/internal/core/topology"
	"github.com/kvasirdb/kvasir/internal/redis/engine"
	"github.com/kvasirdb/kvasir/internal/transport/budget"
	"github.com/kvasirdb/kvasir/internal/transport/rpc"
)

// This file reads from a connection while its goroutine does something else.

const (
	// chunkBytes is the size of all chunks but the first, which count in the memory budget.
	chunkBytes = 64 << 10
	// blockedWrite is after how long a write is taken to wait for a client that is still sending.
	blockedWrite = 20 * time.Millisecond
	// slowRead is after how long a command that only reads looks out for its client's leaving.
	slowRead = time.Second
)

// readAhead keeps what a client has sent before the connection was ready for it.
type readAhead struct {
	transport *rpc.GatewayConn
	server    *Server
	memory    budget.Reservation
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
			a.full = n*chunkBytes > a.server.commandBytes() || !a.memory.Try(n*chunkBytes)
			if a.full {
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
	a.memory.Shrink((len(a.chunks) - 1) * chunkBytes)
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
			(&call{conn: c}).reported(engine.Errorf("the client reads no replies, and the node has no memory for more of its pipeline: raise the limit with kvctl config set %s", topology.KeyMaxCommandBytes))
		}
	}
	return cmp.Or(err, demoted)
}

// departure ends the reads of a client that has gone. A client that gives up and asks again would otherwise have all its attempts running
// at once. Writes continue, since one that is cut short helps nobody.
type departure struct {
	// timer starts to read from the connection, and ended gets a value when that is over.
	timer *time.Timer
	ended chan struct{}
}

// watchForDeparture has the context of the connection cancelled if the client leaves before endWatch is called.
func (c *conn) watchForDeparture() {
	c.in.lift()
	d := &c.departure
	if d.timer != nil {
		d.timer.Reset(slowRead)
		return
	}
	d.ended = make(chan struct{}, 1)
	d.timer = time.AfterFunc(slowRead, func() {
		if err := c.in.ahead.fill(); err != nil && !errors.Is(err, os.ErrDeadlineExceeded) {
			c.cancel()
		}
		d.ended <- struct{}{}
	})
}

func (c *conn) endWatch() {
	if !c.departure.timer.Stop() {
		c.in.interrupt()
		<-c.departure.ended
	}
}
