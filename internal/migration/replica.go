package migration

import (
	"bufio"
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"
	"time"

	"github.com/gomodule/redigo/redis"

	"github.com/kvasirdb/kvasir/internal/redis/rdb"
	"github.com/kvasirdb/kvasir/internal/sys/chans"
)

// position is a place in the commands that a primary sends to its replicas. The zero value is none.
type position struct {
	// History is the replication ID.
	History string
	Offset  int64
	// Database is the one that is selected there.
	Database int
}

// replica is a connection on which a primary takes the follower for one.
type replica struct {
	conn Conn
	// from is where its commands begin. full is set if a snapshot precedes them.
	from position
	full bool
	// namesVersion is set if the primary was told that it may use its newest format.
	namesVersion bool
	in           *bufio.Reader
	// applied is the offset up to which the namespace has the commands.
	applied atomic.Int64
	spool   *spool
	stop    context.CancelFunc
	running sync.WaitGroup
}

// errForbidden is the error of a Redis that takes no replicas from this user.
var errForbidden = errors.New("it does not permit replication")

const (
	// ackInterval is also about how much longer a WAIT of the application takes, if it counts on the follower.
	ackInterval = 100 * time.Millisecond
	// primarySilence is the default of repl-timeout. A primary sends something every 10 s.
	primarySilence = time.Minute
)

// openReplica asks a primary for the commands after a position. The caller must close the replica.
func (r *Redis) openReplica(ctx context.Context, host string, after position, namesVersion bool) (*replica, error) {
	conn, err := r.Dial(ctx, host)
	if err != nil {
		return nil, err
	}
	p := &replica{conn: conn, from: after, namesVersion: namesVersion, spool: newSpool()}
	ctx, p.stop = context.WithCancel(ctx)
	context.AfterFunc(ctx, func() { conn.raw.Close() })
	if err = r.introduce(conn, namesVersion); err == nil {
		p.in = bufio.NewReaderSize(p.spool, 256<<10)
		p.running.Go(func() { p.spool.fill(patient{conn.raw}) })
		err = p.ask(ctx)
	}
	if _, refused := err.(redis.Error); refused && !mayPass(err) && !strings.HasPrefix(err.Error(), "NOAUTH") {
		err = permanent{fmt.Errorf("%w: %.100s", errForbidden, err)}
	}
	if err != nil {
		p.close()
		return nil, fmt.Errorf("%s: %w", r.name(host), err)
	}
	return p, nil
}

// introduce tells a primary what kind of replica the follower is.
func (r *Redis) introduce(conn Conn, namesVersion bool) error {
	if _, err := conn.Do("replconf", "capa", "eof", "capa", "psync2"); err != nil {
		return err
	}
	// Without a version, Valkey forks for a snapshot in an old format, and fails if its data does not fit that. Redis refuses the option.
	if namesVersion {
		if _, err := conn.Do("replconf", "version", "9.0.0"); err != nil && !isRefusal(err) {
			return err
		}
	}
	if r.Mode != "sentinel" && !isWatched(conn) {
		return nil
	}
	// Sentinels remember each replica for good, unless its port is impossible. Other servers keep the default of 0, because clients
	// that find replicas in INFO may expect digits there.
	if _, err := conn.Do("replconf", "listening-port", -1); err != nil && !isRefusal(err) {
		return err
	}
	return nil
}

// isWatched reports whether Sentinels are known to watch a server.
func isWatched(conn Conn) bool {
	reply, _ := redis.Values(conn.Do("pubsub", "numsub", "__sentinel__:hello")) // the user need not have the permission
	return len(reply) == 2 && reply[1] != int64(0)
}

// acknowledge tells the primary how far the follower is, until the connection ends.
//
// FAILOVER hands the writes to the first replica whose offset equals the primary's, and the follower cannot take them (rule 4). So it
// claims one byte more than it has. No command ends there, so that is never equal, and WAIT counts the follower exactly when it should.
func (p *replica) acknowledge(ctx context.Context) {
	for p.send("replconf", "ack", p.applied.Load()+1) == nil && chans.Await(ctx, time.After(ackInterval)) {
	}
}

// errHungUp is the error of a connection that Redis has closed.
var errHungUp = errors.New("the connection was closed by Redis")

// patient is a connection that fails after a long silence.
type patient struct{ net.Conn }

// Read implements io.Reader.
func (c patient) Read(into []byte) (int, error) {
	_ = c.SetReadDeadline(time.Now().Add(primarySilence)) // reading fails if this has
	n, err := c.Conn.Read(into)
	if err == io.EOF || errors.Is(err, syscall.ECONNRESET) {
		err = errHungUp
	} else if err != nil { // it is no end of a file
		err = fmt.Errorf("the connection to Redis has broken: %v", err)
	}
	return n, err
}

func (p *replica) send(name string, args ...any) error {
	return errors.Join(p.conn.Send(name, args...), p.conn.Flush())
}

func (p *replica) ask(ctx context.Context) error {
	history, next := "?", int64(-1)
	if p.from.History != "" {
		history, next = p.from.History, p.from.Offset+1
	}
	if err := p.send("psync", history, next); err != nil {
		return err
	}
	p.running.Go(func() { p.acknowledge(ctx) }) // at once: until then Redis assumes the offset 0, which a new server has, too
	line, err := p.line()
	switch words := strings.Fields(line); {
	case err != nil:
		return err
	case words[0] == "+FULLRESYNC" && len(words) == 3:
		p.from, p.full = position{History: words[1], Offset: numberOf(words[2])}, true
	case words[0] == "+CONTINUE" && len(words) == 2:
		p.from.History = words[1]
	case words[0] != "+CONTINUE":
		return redis.Error(strings.TrimPrefix(line, "-"))
	}
	return nil
}

// line returns the next one that is not empty. A primary sends those while it prepares a snapshot.
func (p *replica) line() (string, error) {
	for {
		line, err := p.in.ReadSlice('\n')
		if line = bytes.TrimSpace(line); err != nil || len(line) > 0 {
			return string(line), err
		}
	}
}

func (p *replica) close() {
	p.stop()
	p.running.Wait()
	p.spool.close()
}

var errNoSnapshot = permanent{errors.New("the snapshot has failed: Redis closed the connection instead of sending it. Each attempt forks Redis, so there is no further one. " +
	"The log of Redis has the cause, such as too little memory or disk space, or data that needs a newer format, as hash fields that expire do")}

// snapshot reads the one that precedes the commands.
func (p *replica) snapshot(yield func(rdb.Piece) error) (notes rdb.Notes, _ error) {
	head, err := p.line()
	if errors.Is(err, errHungUp) && p.namesVersion {
		return notes, errNoSnapshot
	} else if err != nil {
		return notes, err
	} else if head[0] != '$' {
		return notes, fmt.Errorf("there is no snapshot: %.100s", head)
	}
	notes, err = rdb.Read(p.in, yield)
	if errors.Is(err, rdb.ErrDamaged) || errors.Is(err, rdb.ErrVersion) {
		return notes, permanent{fmt.Errorf("the snapshot of Redis cannot be read: %w", err)}
	} else if mark, streamed := strings.CutPrefix(head, "$EOF:"); streamed && err == nil {
		_, err = p.in.Discard(len(mark))
	}
	p.from.Database = notes.StreamDatabase
	return notes, err
}

// chunk is some commands of a shard, or why there are no more.
type chunk struct {
	shard    int
	commands []replicated
	err      error
}

// replicated is a command that a primary has sent.
type replicated struct {
	args [][]byte
	// end is the offset after it.
	end     int64
	arrived time.Time
}

const (
	chunkCommands = 500
	chunkBytes    = 512 << 10
	// maxCommandBytes is about what a request to a node can have.
	maxCommandBytes = 40 << 20
)

// read sends the commands, and then an error.
func (p *replica) read(ctx context.Context, shard int, to chan<- chunk) {
	for c, end := (chunk{shard: shard}), p.from.Offset; c.err == nil; {
		c.commands = nil
		for begin := end; len(c.commands) < chunkCommands && end-begin < chunkBytes; {
			args, size, err := readCommand(p.in)
			if err != nil {
				c.err = err
				break
			}
			end += int64(size)
			c.commands = append(c.commands, replicated{args: args, end: end, arrived: p.spool.arrivalBefore(p.in.Buffered())})
			if p.in.Buffered() == 0 {
				break
			}
		}
		select {
		case to <- c:
		case <-ctx.Done():
			return
		}
	}
}

var errProtocol = impassable{fmt.Errorf("what Redis sends is no command, or one of more than %d MiB", maxCommandBytes>>20)}

// readCommand reads an array of strings. Each has memory of its own, also if it is empty.
func readCommand(in *bufio.Reader) (words [][]byte, size int, _ error) {
	number := func(mark byte) (int, error) {
		line, err := in.ReadSlice('\n')
		if size += len(line); err != nil {
			return 0, err
		}
		n, err := strconv.Atoi(string(bytes.TrimSpace(line[1:])))
		if line[0] != mark || err != nil || n < 0 || n > maxCommandBytes-size-32*len(words) || n == 0 && mark == '*' {
			return 0, errProtocol
		}
		return n, nil
	}
	count, err := number('*')
	for ; count > 0 && err == nil; count-- {
		var n int
		if n, err = number('$'); err == nil {
			word := make([]byte, n+2)
			_, err = io.ReadFull(in, word)
			words, size = append(words, word[:n]), size+len(word)
		}
	}
	return words, size, err
}
