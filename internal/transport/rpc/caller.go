package rpc

import (
	"cmp"
	"context"
	"fmt"
	"log/slog"
	"net"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/credentials"
	"google.golang.org/grpc/peer"

	"github.com/kvasirdb/kvasir/internal/transport/budget"
	"github.com/kvasirdb/kvasir/internal/transport/kverror"
	"github.com/kvasirdb/kvasir/internal/transport/port"
)

// Backpressure: the replies of a server take memory until the callers have read them. This file counts
// these bytes for each connection and for the whole server, decides how much more may be read from disk for a
// caller, and ends connections that read nothing. throttle.go decides how many calls may begin, and replies.go
// notices when replies have been written.

const (
	// maxOwedBytes is how many bytes of replies may wait for the clients of a server before their calls are held back. Other nodes
	// have as much again: clients that do not read must not hold up replication.
	maxOwedBytes = 32 << 20
	// maxOwnBytes is how much one read may hold besides the reply that it takes: the largest value of the first replica, and again when a
	// majority is asked.
	maxOwnBytes = 2 * (16 << 20)
	// firstReplyBytes is the size that replies are expected to have before the first one.
	firstReplyBytes = 1 << 20
	// countBytes is how many bytes a stream may have without counting them, since it would cost too much to
	// count each small reply. As much may always wait for any caller.
	countBytes = 64 << 10
	// slowReaderTimeout is how long a caller may read nothing while replies wait for it. Then its streams are ended,
	// and after the same time again its connection is closed.
	slowReaderTimeout = 10 * time.Second
	// pagedReaderTimeout replaces slowReaderTimeout while a caller reads a long response page by page, as a person may do.
	// Only few of its pages wait in memory.
	pagedReaderTimeout = 5 * time.Minute
	// callerInterval is how often a caller is checked while replies wait for it.
	callerInterval = 2 * time.Second
)

// backlog counts the bytes that wait for all clients, or for all nodes, and those that are expected of calls
// that have just begun.
type backlog struct {
	bytes, expected atomic.Int64
	// memory decides whether a reply may wait at all.
	memory *budget.Budget
}

// callers holds what a server knows of all its callers.
type callers struct {
	logger *slog.Logger
	// server is the transport of the server.
	server  Transport
	clients backlog
	nodes   backlog
	// ofClients and ofNodes admit large calls.
	ofClients, ofNodes gate
	// replyBytes is the size of the last reply that was large enough to count.
	replyBytes atomic.Int64
	offers     frameOffers
}

func (t Transport) newCallers() *callers {
	all := &callers{logger: cmp.Or(t.Logger, slog.New(slog.DiscardHandler)), server: t}
	all.clients.memory = cmp.Or(t.Budget, budget.New(budget.UsualPoolBytes))
	all.nodes.memory = budget.New(maxOwedBytes)
	all.ofClients.inside = t.LargeCalls
	all.ofNodes.inside = t.LargeCalls
	if all.clients.memory.Use().PoolBytes < smallPoolBytes {
		all.ofClients.bytes = gateBytes / 2
		all.ofNodes.bytes = gateBytes / 2
	}
	return all
}

// caller is the client of a connection to a server. It is stored as the AuthInfo of the connection, because
// every call can find that.
type caller struct {
	credentials.AuthInfo
	all  *callers
	conn net.Conn
	// intake counts the messages that are arriving by gRPC.
	intake intake
	// known is the peer of the connection: see peer.
	known atomic.Pointer[knownPeer]
	// taken grows whenever the caller reads something from the network.
	taken atomic.Uint64
	// ended is cancelled, with the reason as its cause, when the caller has read nothing for too long.
	ended context.Context
	end   context.CancelCauseFunc

	mu struct {
		sync.Mutex
		backlog *backlog
		// account has the replies, in the memory of backlog.
		account *budget.Account
		owed    int64 // bytes of replies that wait, counted in backlog
		gone    bool  // the connection is closed, and nothing is counted any longer
		pages   int   // long responses that the caller is reading

		unary     replyThrottle
		unaryOwed int // the part of owed that is for replies to unary calls
		room      sync.Cond

		names []string // see FirstOn

		watched bool
		seen    uint64    // taken at the last check
		since   time.Time // when taken last changed
	}
}

func (cs *callers) connected(conn net.Conn, info credentials.AuthInfo) *caller {
	c := &caller{AuthInfo: info, all: cs, conn: conn}
	c.ended, c.end = context.WithCancelCause(context.Background())
	c.mu.backlog, c.mu.unary = &cs.clients, newReplyThrottle(cs, &cs.clients)
	c.mu.account = cs.clients.memory.Open()
	c.intake.account = cs.clients.memory.Open()
	c.mu.room.L = &c.mu
	return c
}

// callerOf returns the caller of a call. On servers that NewServer has not made, each call gets a caller of its
// own.
func callerOf(ctx context.Context) *caller {
	if p, ok := peer.FromContext(ctx); ok {
		if c, ok := p.AuthInfo.(*caller); ok {
			return c
		}
	}
	return Transport{}.newCallers().connected(nil, nil)
}

// maxNames bounds the names that are remembered for a connection.
const maxNames = 16

// FirstOn reports whether a name is used for the first time on the connection of a call. It remembers only a few names, and
// reports false for further ones.
func FirstOn(ctx context.Context, name string) bool {
	c := callerOf(ctx)
	c.mu.Lock()
	defer c.mu.Unlock()
	if slices.Contains(c.mu.names, name) || len(c.mu.names) >= maxNames {
		return false
	}
	c.mu.names = append(c.mu.names, name)
	return true
}

// isNode makes the caller's replies count with those of other nodes. Its requests never wait for the memory budget: the clients that hold
// the budget may be waiting for them.
func (c *caller) isNode() {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.mu.backlog == &c.all.nodes {
		return
	}
	c.intake.exempt()
	c.mu.backlog.bytes.Add(-c.mu.owed)
	c.mu.account.Release(int(c.mu.owed))
	c.mu.backlog = &c.all.nodes
	c.mu.account = c.all.nodes.memory.Open()
	c.mu.backlog.bytes.Add(c.mu.owed)
	c.mu.account.Force(int(c.mu.owed))
}

// String returns the caller's address and, with TLS, the name in its certificate.
func (c *caller) String() string {
	if name := c.name(); name != "" {
		return fmt.Sprintf("%s (%s)", c.address(), name)
	}
	return c.address()
}

func (c *caller) address() string {
	if c.conn == nil {
		return "unknown"
	}
	return c.conn.RemoteAddr().String()
}

// name returns the name in the caller's certificate, or "".
func (c *caller) name() string {
	info, ok := c.AuthInfo.(credentials.TLSInfo)
	if !ok || len(info.State.PeerCertificates) == 0 {
		return ""
	}
	cert := info.State.PeerCertificates[0]
	switch {
	case cert.Subject.CommonName != "":
		return cert.Subject.CommonName
	case len(cert.DNSNames) > 0:
		return cert.DNSNames[0]
	}
	return cert.Subject.String()
}

// owe counts bytes that begin to wait for the caller or, below zero, that no longer wait.
func (c *caller) owe(bytes int) {
	c.mu.Lock()
	defer c.mu.Unlock()
	switch {
	case c.mu.gone:
		return
	case bytes > 0:
		c.mu.account.Force(bytes)
	case bytes < 0:
		c.mu.account.Release(-bytes)
	}
	c.count(bytes)
}

// count is the part of owe that is not about the account.
// REQUIRES: c.mu is held.
func (c *caller) count(bytes int) {
	switch after := c.mu.owed + int64(bytes); { // a connection is not idle while replies wait for it
	case c.mu.owed <= 0 && after > 0:
		port.Of(c.conn).Begin()
	case c.mu.owed > 0 && after <= 0:
		port.Of(c.conn).End()
	}
	c.mu.owed += int64(bytes)
	c.mu.backlog.bytes.Add(int64(bytes))
	if c.mu.owed > 0 && !c.mu.watched && c.conn != nil {
		c.mu.watched, c.mu.seen, c.mu.since = true, c.taken.Load(), time.Now()
		time.AfterFunc(callerInterval, c.check)
	}
}

// oweUnary counts the part of owe that is for replies to unary calls.
func (c *caller) oweUnary(bytes int) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.mu.unaryOwed += bytes
	c.mu.room.Signal()
}

// room returns how many more bytes may be read from disk for the caller: half of what is left for all callers,
// minus half of what already waits for this one. One caller alone can hold half of the bound. 20 callers that
// read nothing hold 95% of it together, and still leave a new one as much as each of them has (Choudhury and
// Hahne, "Dynamic queue length thresholds for shared-memory packet switches", 1998).
func (c *caller) room() int {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.left(c.mu.backlog.expected.Load())
}

// left is room for a given number of bytes that are expected for all callers.
// REQUIRES: c.mu is held.
func (c *caller) left(expected int64) int {
	return int(maxOwedBytes-c.mu.backlog.bytes.Load()-expected-c.mu.owed) / 2
}

// take counts a reply, as owe does, if it may wait for the caller. A reply that exceeds the caller's share of the backlog may only wait beside small
// ones.
func (c *caller) take(size int) bool { return c.takeBeside(size, 0) }

// takeBeside is take for a request that has taken some bytes already. Those are not held against it: if replicas differ, one read needs the
// values of several, and would never succeed otherwise.
func (c *caller) takeBeside(size, ownBytes int) bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.mu.gone {
		return false
	}
	others := c.mu.owed - int64(min(ownBytes, maxOwnBytes))
	if (others > maxOwedBytes/16 && others+int64(size) > maxOwedBytes/2) || !c.mu.account.Try(size) {
		return false
	}
	c.count(size)
	return true
}

// waits reports whether replies wait for the caller.
func (c *caller) waits() bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.mu.owed > 0
}

// newThrottle returns the throttle for a new stream of the caller.
func (c *caller) newThrottle() replyThrottle {
	c.mu.Lock()
	defer c.mu.Unlock()
	return newReplyThrottle(c.all, c.mu.backlog)
}

// ReadAhead counts what has been read from disk for a request whose reply still waits for something else, such
// as another replica. The zero value is ready to use. It is safe for concurrent use.
type ReadAhead struct {
	mu     sync.Mutex
	caller *caller
	bytes  int
	done   bool
	err    error
}

// leastReadAhead is the least size that is counted.
const leastReadAhead = 4 << 10

// Add counts bytes that were read for the caller of ctx. It returns false if there is no room for them, so that
// they must be dropped.
func (r *ReadAhead) Add(ctx context.Context, bytes int) bool {
	if bytes < leastReadAhead {
		return true
	}
	r.mu.Lock()
	defer r.mu.Unlock()
	if r.caller == nil {
		r.caller = callerOf(ctx)
	}
	r.caller.all.replyBytes.Store(int64(bytes))
	if r.done || !r.caller.takeBeside(bytes, r.bytes) { // after Done no reply needs them
		r.err = errNoRoom(bytes)
		return false
	}
	r.bytes += bytes
	return true
}

// Err returns why bytes had to be dropped, or nil.
func (r *ReadAhead) Err() error {
	r.mu.Lock()
	defer r.mu.Unlock()
	return r.err
}

// Done releases what was counted.
func (r *ReadAhead) Done() {
	r.mu.Lock()
	defer r.mu.Unlock()
	if r.done = true; r.bytes > 0 {
		r.caller.owe(-r.bytes)
	}
}

func errNoRoom(bytes int) *kverror.Error {
	return kverror.Errorf(codes.ResourceExhausted, kverror.ReasonOverloaded, "too many replies wait for clients to read them: there is no memory for one of %d KiB", bytes>>10).RetryIn(50 * time.Millisecond)
}

// readTimeout returns how long the caller may read nothing.
func (c *caller) readTimeout() time.Duration {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.mu.pages > 0 {
		return pagedReaderTimeout
	}
	return slowReaderTimeout
}

// check ends the caller's streams when it has read nothing for too long, and closes the connection if it is
// still there after that.
func (c *caller) check() {
	c.mu.Lock()
	ended := c.ended.Err() != nil
	if c.mu.owed <= 0 && !ended {
		c.mu.watched = false
		c.mu.Unlock()
		return
	}
	if taken := c.taken.Load(); taken != c.mu.seen && !ended {
		c.mu.seen, c.mu.since = taken, time.Now()
	}
	owed, silent := c.mu.owed, time.Since(c.mu.since)
	c.mu.Unlock()
	limit := c.readTimeout()
	switch {
	case c.conn.SetWriteDeadline(time.Time{}) != nil: // it has been closed
		c.forget()
		return
	case ended && silent >= limit+slowReaderTimeout:
		c.conn.Close()
		c.forget()
		return
	case !ended && silent >= limit:
		c.all.logger.Warn("ending a client that does not read its replies", "address", c.address(), "certificate", c.name(),
			"waiting_bytes", owed, "silent_for", silent.Round(time.Second))
		c.end(errNotRead(owed, silent))
	}
	time.AfterFunc(callerInterval, c.check)
}

func errNotRead(owed int64, silent time.Duration) *kverror.Error {
	return kverror.Errorf(codes.ResourceExhausted, kverror.ReasonRepliesNotRead,
		"this client has read none of its replies for %s, and %d KiB of them wait: the server closes the connection; read replies while sending requests",
		silent.Round(time.Second), owed>>10).With("waiting_bytes", owed)
}

// forget releases what was counted for a caller whose connection is closed.
func (c *caller) forget() {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.mu.gone = true
	c.mu.backlog.bytes.Add(-c.mu.owed)
	c.mu.account.Release(int(c.mu.owed))
	c.mu.owed = 0
}

// begin waits until another unary call may be served.
func (c *caller) begin(ctx context.Context) error {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.full() {
		defer context.AfterFunc(ctx, c.wake)()
		defer context.AfterFunc(c.ended, c.wake)()
	}
	for c.full() && ctx.Err() == nil && c.ended.Err() == nil {
		c.mu.unary.wait(&c.mu.room)
	}
	defer c.mu.room.Signal() // there may be room for the next one, too
	if c.ended.Err() != nil {
		return context.Cause(c.ended)
	}
	if err := ctx.Err(); err != nil {
		return err
	}
	c.mu.unary.begin(1)
	return nil
}

// wake wakes all calls that wait for room, so that they check whether they may continue.
func (c *caller) wake() {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.mu.room.Broadcast()
}

// full reports whether no further unary call may be served yet.
// REQUIRES: c.mu is held.
func (c *caller) full() bool {
	return c.mu.unary.fresh+c.mu.unaryOwed > 0 && c.mu.unary.more(time.Now(), c.mu.unaryOwed, c.left(c.mu.backlog.expected.Load())) < 1
}

// served notes the size of the reply to a unary call, or that the call failed.
func (c *caller) served(size int, failed bool) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.mu.unary.replied(size, failed)
	c.mu.room.Signal()
}
