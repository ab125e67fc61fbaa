package rpc

import (
	"context"
	"net"
	"sync"
	"time"

	"google.golang.org/protobuf/proto"

	"github.com/kvasirdb/kvasir/internal/transport/budget"
)

// This file counts the requests of gRPC clients in the memory budget while they arrive. gRPC buffers whole messages before a handler sees
// them, and does not say how large they will be. So the bytes are counted as they are read from the connection, and the connection is not
// read while the budget is exhausted. Once a message is decoded, it takes its bytes along until it has been served.

const (
	// leastCountedRead leaves out the reads that bring only pings and window updates, for which no message would ever claim the bytes.
	leastCountedRead = 512
	// framingBytes and one in framingShare of its size are more than HTTP/2 adds to a message.
	framingBytes, framingShare = 1 << 10, 64
	// maxUnclaimedBytes bounds the unfinished messages of a connection that has the lane of the budget.
	maxUnclaimedBytes = maxMessageBytes + connWindow
	// unclaimedTimeout is after how long without further bytes a connection's count is dropped. Its messages have been cancelled.
	unclaimedTimeout = 10 * time.Second
)

// intake counts the bytes that have arrived on a connection and belong to no decoded message yet.
type intake struct {
	account *budget.Account
	mu      struct {
		sync.Mutex
		// unclaimed is their number, and counted what the account has for them.
		unclaimed, counted int
		// exempt counts the reasons for which nothing is counted: the client is a node, or a large call has reserved its memory.
		exempt int
		expiry *time.Timer
	}
}

// arrive notes more bytes, and returns when the budget has room for all that are unclaimed.
// REQUIRES: used by one goroutine at a time.
func (in *intake) arrive(ctx context.Context, bytes int) error {
	missing, unclaimed := in.note(bytes)
	if missing <= 0 {
		return nil
	}
	if unclaimed > maxUnclaimedBytes && in.account.InLane() {
		return budget.Exhausted(unclaimed)
	}
	if err := in.account.Take(ctx, missing, 0); err != nil {
		return err
	}
	in.mu.Lock()
	defer in.mu.Unlock()
	in.mu.counted += missing
	in.settle() // a message may have been decoded during the wait
	if in.mu.expiry == nil {
		in.mu.expiry = time.AfterFunc(unclaimedTimeout, in.drop)
	}
	in.mu.expiry.Reset(unclaimedTimeout + TransferTime(int64(bytes)))
	return nil
}

// note adds unclaimed bytes, and returns how much the account lacks for them all.
func (in *intake) note(bytes int) (missing, unclaimed int) {
	in.mu.Lock()
	defer in.mu.Unlock()
	if in.mu.exempt > 0 {
		return 0, 0
	}
	in.mu.unclaimed += bytes
	missing = in.cost() - in.mu.counted
	if missing > 0 && in.mu.expiry != nil {
		in.mu.expiry.Stop() // while the node does not read, the client cannot send
	}
	return missing, in.mu.unclaimed
}

// cost returns the memory that the unclaimed bytes will take.
// REQUIRES: in.mu is held.
func (in *intake) cost() int {
	if cost := budget.Expansion * in.mu.unclaimed; cost > budget.SmallBytes {
		return cost
	}
	return 0
}

// settle releases what the account has beyond the cost.
// REQUIRES: in.mu is held.
func (in *intake) settle() {
	if excess := in.mu.counted - in.cost(); excess > 0 {
		in.mu.counted -= excess
		in.account.Release(excess)
	}
}

// drop forgets the unclaimed bytes.
func (in *intake) drop() {
	in.mu.Lock()
	defer in.mu.Unlock()
	in.mu.unclaimed = 0
	in.settle()
	if in.mu.expiry != nil {
		in.mu.expiry.Stop()
	}
}

// exempt stops the counting until end is called.
func (in *intake) exempt() (end func()) {
	add := func(n int) {
		in.mu.Lock()
		defer in.mu.Unlock()
		in.mu.exempt += n
	}
	add(1)
	in.drop()
	return func() { add(-1) }
}

// claim is the memory of a decoded message. The zero value has none.
type claim struct {
	account *budget.Account
	bytes   int
}

func (c claim) release() {
	if c.bytes > 0 {
		c.account.Release(c.bytes)
	}
}

// claim takes the bytes of a decoded message off the count, and returns their memory.
func (in *intake) claim(size int) claim {
	in.mu.Lock()
	defer in.mu.Unlock()
	in.mu.unclaimed = max(in.mu.unclaimed-size-size/framingShare-framingBytes, 0)
	freed := in.mu.counted - in.cost()
	if freed <= 0 {
		return claim{}
	}
	in.mu.counted -= freed
	return claim{in.account.Split(freed), freed}
}

// sizeOf returns the size of a message on the wire.
func sizeOf(message any) int {
	if m, ok := message.(fast); ok {
		return m.SizeVT()
	}
	m, _ := message.(proto.Message)
	return proto.Size(m)
}

// intakeConn is the connection of a gRPC client.
type intakeConn struct {
	net.Conn
	caller *caller
	// open ends when the connection is closed.
	open  context.Context
	close context.CancelFunc
}

func newIntakeConn(conn net.Conn, c *caller) *intakeConn {
	open, cancel := context.WithCancel(c.ended)
	return &intakeConn{conn, c, open, cancel}
}

// Read implements net.Conn.
func (c *intakeConn) Read(b []byte) (int, error) {
	n, err := c.Conn.Read(b)
	if n >= leastCountedRead && err == nil {
		err = c.caller.intake.arrive(c.open, n)
		if err != nil && c.open.Err() == nil {
			c.caller.all.logger.Warn("closing a connection whose unfinished requests do not fit into memory: its client has to send fewer large calls at once",
				"address", c.caller.address())
		}
	}
	if err != nil {
		c.caller.intake.drop()
		return 0, err
	}
	return n, nil
}

// Close implements net.Conn.
func (c *intakeConn) Close() error {
	c.close()
	c.caller.intake.drop()
	return c.Conn.Close()
}
