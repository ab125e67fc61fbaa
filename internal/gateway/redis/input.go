package redis

import (
	"bytes"
	"context"
	"fmt"
	"io"
	"math"
	"net"
	"strings"
	"time"

	"github.com/tidwall/redcon"

	"github.com/kvasirdb/kvasir/internal/core/topology"
	"github.com/kvasirdb/kvasir/internal/redis/engine"
	"github.com/kvasirdb/kvasir/internal/redis/stepwise"
	"github.com/kvasirdb/kvasir/internal/transport/budget"
	"github.com/kvasirdb/kvasir/internal/transport/port"
	"github.com/kvasirdb/kvasir/internal/transport/rpc"
)

// Bounds of commands. Those of an argument and of a line are Redis' own.
const (
	maxArgumentBytes = 512 << 20
	maxArguments     = 1 << 22
	maxLineBytes     = 64 << 10
	// baseBytes is the buffer of an idle connection.
	baseBytes = 4 << 10
	// maxBatch is how many commands of a pipeline are taken at once.
	maxBatch = 1024
	// partialCommandTimeout is how long the rest of a command may take, besides the time for its transfer.
	partialCommandTimeout = 10 * time.Second
)

// protocolError is sent to the client before the connection ends.
type protocolError string

// Error implements error.
func (e protocolError) Error() string { return "Protocol error: " + string(e) }

// extent finds the end of a command, and checks the sizes that it announces, before memory is used for them. redcon, which
// takes the command apart, does neither. The zero value is ready to use.
type extent struct {
	// at is how many bytes belong to it, as far as is known, and need how many there must be to continue.
	at, need int
	// begun is set after the first line. words is how many the command has, and left how many of them follow.
	begun       bool
	words, left int
}

// scan continues in b, which begins with the command. It returns false if bytes are missing.
func (x *extent) scan(b []byte) (complete bool, _ error) {
	if !x.begun {
		switch {
		case len(b) == 0:
			return false, nil
		case b[0] == '$':
			return false, protocolError("expected '*', got '$'")
		case b[0] != '*': // a line, as people type it
			i := bytes.IndexByte(b, '\n')
			if i < 0 && len(b) > maxLineBytes {
				return false, protocolError("too big inline request")
			}
			x.at = i + 1
			return i >= 0, nil
		}
		n, next, err := number(b, 1, "too big mbulk count string", "invalid multibulk length")
		if next == 0 {
			return false, err
		}
		if n > math.MaxInt32 { // as in Redis
			return false, protocolError("invalid multibulk length")
		}
		if n > maxArguments {
			return false, protocolError(fmt.Sprintf("a command can have at most %d arguments: split it", maxArguments))
		}
		x.begun, x.at, x.words, x.left = true, next, n, n
	}
	for x.left > 0 {
		if x.at >= len(b) {
			return false, nil
		}
		if b[x.at] != '$' {
			return false, protocolError(fmt.Sprintf("expected '$', got '%c'", b[x.at]))
		}
		n, next, err := number(b, x.at+1, "too big bulk count string", "invalid bulk length")
		if next == 0 {
			return false, err
		}
		if n < 0 || n > maxArgumentBytes {
			return false, protocolError("invalid bulk length")
		}
		if x.need = next + n + 2; x.need > len(b) {
			return false, nil
		}
		x.at = x.need
		x.left--
	}
	return true, nil
}

// number reads the number in a line. next is where the following line begins, or 0 if the number is not complete.
func number(b []byte, at int, tooLong, invalid string) (n, next int, _ error) {
	end := bytes.IndexByte(b[at:], '\r')
	switch {
	case end < 0 && len(b)-at > maxLineBytes:
		return 0, 0, protocolError(tooLong)
	case end < 0 || at+end+1 >= len(b):
		return 0, 0, nil
	}
	text := b[at : at+end]
	value, ok := engine.Integer(text)
	if !ok || value > 1<<40 || value < -1<<40 || b[at+end+1] != '\n' {
		return 0, 0, protocolError(invalid)
	}
	return int(value), at + end + 2, nil
}

// input reads the commands of a connection.
type input struct {
	transport *rpc.GatewayConn
	accepted  *port.Conn
	// keep is set while the connection must not count as idle when it waits for a command. Many client libraries connect again without a
	// word. After a subscription they would miss messages, and after MULTI or WATCH they would run the rest of a transaction without it.
	keep bool
	// stopping ends when no further commands are to be read.
	stopping context.Context
	// most is conn.mostBytes, and mostWords conn.mostWords.
	most      func() (bytes int, settings string)
	mostWords func() int
	// patience is conn.patience.
	patience func() time.Duration
	// memory counts buf in the budget, with what its commands become.
	memory budget.Reservation
	// buf[start:end] was read and not taken. Commands that were taken last are parts of buf.
	buf        []byte
	start, end int
	ahead      readAhead
	extent     extent
	// broken is why nothing more can be taken, once all commands before that were.
	broken error
	// leave gives back the room of a large command, for which admitted bytes were granted.
	leave    func()
	admitted int
	waits    bool // for the rest of a command, with a deadline
}

// errTooLarge: a command was dropped because of its size, or because there was no room for it.
type errTooLarge struct{ cause error }

// Error implements error.
func (e errTooLarge) Error() string { return e.cause.Error() }

// next waits for commands, and returns all that are there. They are valid until the next call.
func (in *input) next(ctx context.Context) (commands [][][]byte, _ error) {
	in.release()
	in.trim()
	for {
		for in.broken == nil && in.start < in.end && len(commands) < maxBatch {
			b := in.buf[in.start:in.end]
			complete, err := in.extent.scan(b)
			if err != nil {
				in.broken = err
				break
			}
			if !complete {
				break
			}
			b = b[:in.extent.at:in.extent.at]
			in.start += len(b)
			words := make([][]byte, 0, max(in.extent.words, 0))
			in.extent = extent{}
			if b[0] == '*' && (b[1] == '-' || b[1] == '0') {
				continue // without arguments
			}
			_, args, _, _, err := redcon.ReadNextCommand(b, words)
			if err != nil {
				in.broken = protocolError(strings.TrimPrefix(err.Error(), "Protocol error: "))
				break
			}
			// Any web page can make a browser post commands to this port. The port has refused what begins as an HTTP request, and this
			// stops one with a stranger beginning before its body.
			if b[0] != '*' && len(args) > 0 && bytes.EqualFold(args[0], []byte("Host:")) {
				in.broken = protocolError("this is an HTTP request")
				break
			}
			if len(args) > 0 {
				commands = append(commands, args)
			}
		}
		if len(commands) > 0 {
			return commands, nil
		}
		if in.broken != nil {
			return nil, in.broken
		}
		if err := in.fill(ctx); err != nil {
			return nil, err
		}
	}
}

func (in *input) release() {
	if in.leave != nil {
		in.leave()
		in.leave, in.admitted = nil, 0
	}
}

// fill reads more of a command.
func (in *input) fill(ctx context.Context) error {
	have := in.end - in.start
	need := max(in.extent.need, have+1)
	most, settings := in.most()
	if need > most {
		return in.drop(fmt.Errorf("the command has %d bytes or more, and at most %d are served: split it, or raise %s with kvctl config set", need, most, settings))
	}
	if in.extent.words > in.mostWords() {
		return in.drop(fmt.Errorf("the command has %d arguments, and at most %d are served: split it, or raise %s with kvctl config set",
			in.extent.words, in.mostWords(), topology.KeyMaxCommandBytes))
	}
	if have == len(in.buf) && need < 2*have {
		need = min(2*have, most) // of many small arguments, nobody knows how many bytes are to come
	}
	if err := in.admit(ctx, need); err != nil && in.extent.begun {
		return in.drop(err)
	} else if err != nil { // a long line has no size by which it could be skipped
		return protocolError(errorText(err))
	}
	// If the buffer was full, more is likely to wait. The more commands are taken at once, the more of them share a round.
	wasFull := in.end == len(in.buf) && in.end > 0
	if wasFull && need < chunkBytes && in.memory.TrySpare(max(budget.Expansion*chunkBytes, in.memory.Bytes())) {
		need = chunkBytes
	}
	switch {
	case need > len(in.buf):
		in.resize(need)
	case have <= baseBytes/2 && len(in.buf) > baseBytes && need <= baseBytes:
		in.resize(baseBytes)
	case in.start > 0:
		in.start, in.end = 0, copy(in.buf, in.buf[in.start:in.end])
	}
	return in.read(have > 0, need)
}

// admit waits until a command of a size may be read.
func (in *input) admit(ctx context.Context, size int) error {
	if err := in.memory.ResizeWithin(ctx, budget.Expansion*max(size, len(in.buf)), in.patience()); err != nil {
		return err
	}
	if size <= max(rpc.LargeBytes, in.admitted) {
		return nil
	}
	in.release()
	leave, err := in.transport.Receive(ctx, size)
	if err == nil {
		in.leave, in.admitted = leave, size
	}
	return err
}

// resize moves what has not been taken to the start of a new buffer.
// REQUIRES: in.memory has room for the buffer.
func (in *input) resize(size int) {
	size = max(size, baseBytes)
	have := stepwise.Append(make([]byte, 0, size), in.buf[in.start:in.end])
	in.buf, in.start, in.end = have[:size], 0, len(have)
	in.memory.Shrink(budget.Expansion * size)
}

// trim gives up the buffer of a large command that has been served.
func (in *input) trim() {
	have := in.end - in.start
	if len(in.buf) > chunkBytes && have <= chunkBytes {
		in.resize(have)
	}
	in.memory.Shrink(budget.Expansion * len(in.buf))
}

// close releases all memory.
func (in *input) close() {
	in.release()
	in.ahead.close()
	in.memory.Shrink(0)
}

// read reads what is there, or waits for it: without end for a command, and not too long for the rest of one. A transaction that has the lane
// of the budget counts as one command, since all other large requests wait for it.
func (in *input) read(half bool, need int) error {
	half = half || (in.keep && in.transport.Memory().InLane())
	if half || in.waits {
		deadline := time.Time{}
		if half {
			deadline = time.Now().Add(partialCommandTimeout + rpc.TransferTime(int64(need)))
		}
		in.waits = half
		if err := in.transport.SetReadDeadline(deadline); err != nil {
			return err
		}
		if err := in.stopping.Err(); err != nil { // the server's own deadline may have been replaced
			return err
		}
	}
	if !in.keep {
		in.accepted.End()
	}
	n, err := in.ahead.Read(in.buf[in.end:])
	if !in.keep && !in.accepted.Begin() {
		return net.ErrClosed
	}
	in.end += n
	if n > 0 {
		return nil
	}
	return err
}

// drop reads the rest of a command without keeping it, and returns an errTooLarge. The connection can be used further.
// REQUIRES: the first line has been read: lines have another limit.
func (in *input) drop(cause error) error {
	x := &in.extent
	for x.left > 0 {
		in.end = copy(in.buf, in.buf[in.start+x.at:in.end])
		in.start, x.at, x.need = 0, 0, 0
		if complete, err := x.scan(in.buf[:in.end]); err != nil {
			return err
		} else if complete {
			break
		}
		missing := x.need - in.end
		if missing <= 0 && x.at > 0 { // what has been scanned makes room
			continue
		}
		if missing <= 0 && in.end == len(in.buf) {
			return protocolError("too big bulk count string")
		}
		if missing <= 0 { // of an argument's length
			if err := in.read(true, 0); err != nil {
				return err
			}
			continue
		}
		in.waits = true
		err := in.transport.SetReadDeadline(time.Now().Add(partialCommandTimeout + rpc.TransferTime(int64(missing))))
		if err == nil {
			_, err = io.CopyN(io.Discard, &in.ahead, int64(missing))
		}
		if err != nil {
			return err
		}
		in.end, x.at, x.left = 0, 0, x.left-1
	}
	in.start, in.extent = x.at, extent{}
	return errTooLarge{cause}
}
