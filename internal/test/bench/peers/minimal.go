package main

import (
	"bufio"
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"log"
	"net"
	"os"
	"runtime"
	"strconv"
	"sync"
	"sync/atomic"
	"syscall"

	"github.com/kvasirdb/kvasir/internal/cli/bench/ycsb"
	"github.com/kvasirdb/kvasir/internal/test/harness/loopback"
)

// The minimal system is no store. It shows what a machine allows: it sends the messages and makes the syncs that Kvasir's quorums
// need, and does nothing else. Its records are in a map, its log overwrites itself, and it knows neither failures nor repair.
var minimalKind = kind{
	name: "minimal",
	guarantees: guarantees{
		Write: "synced to the logs of 2 of 3 processes, which nothing ever reads",
		Read:  "compares 2 of 3 maps in memory",
	},
	version: func(place) (string, error) { return "of this checkout", nil },
	create:  func(p place) system { return &minimal{place: p} },
}

// minimalNode is the first argument with which this program is a node of the minimal system.
const minimalNode = "minimal-node"

// minimal is three nodes, of which the first coordinates, and their client.
type minimal struct {
	place
	fleet
	noScan
	client *wire
}

func (m *minimal) start(ctx context.Context) error {
	exe, err := os.Executable()
	if err != nil {
		return err
	}
	port := loopback.Base(nil, replicas)
	var others []string
	for i := replicas - 1; i >= 0; i-- {
		args := []string{minimalNode, address(port + i)}
		if i == 0 {
			args = append(args, others...)
		}
		if err := m.launch(m.dir, "minimal"+strconv.Itoa(i+1), exe, args...); err != nil {
			return err
		}
		if m.client != nil {
			m.client.conn.Close()
		}
		if err := m.ready(ctx, func(context.Context) (err error) { m.client, err = dialWire(args[1]); return err }); err != nil {
			return err
		}
		others = append(others, args[1])
	}
	return nil
}

func (m *minimal) stores() []ycsb.Store { return []ycsb.Store{m} }

func (m *minimal) Read(ctx context.Context, key []byte) error {
	reply, err := m.do(ctx, message{op: opGet, key: key})
	if err == nil && reply.version == 0 {
		return ycsb.ErrNotFound
	}
	return err
}

func (m *minimal) Write(ctx context.Context, key, value []byte) error {
	_, err := m.do(ctx, message{op: opPut, key: key, value: value})
	return err
}

func (m *minimal) Load(ctx context.Context, keys, values [][]byte) error {
	return each(keys, values, func(key, value []byte) error { return m.Write(ctx, key, value) })
}

func (m *minimal) do(ctx context.Context, call message) (message, error) {
	replies := make(chan message, 1)
	m.client.call(call, func(reply message) { replies <- reply })
	select {
	case reply := <-replies:
		return reply, nil
	case <-ctx.Done():
		return message{}, ctx.Err()
	}
}

// The operations of clients, those between nodes, and replies.
const (
	opPut = iota
	opGet
	opStore
	opNewer // returns the record if it is newer than a version
	opReply
)

type message struct {
	op          byte
	id, version uint64
	key, value  []byte
}

// messageHeader is the size of op, id, version, and the lengths of key and value.
const messageHeader = 1 + 8 + 8 + 4 + 4

func (m message) appendTo(b []byte) []byte {
	order := binary.LittleEndian
	b = order.AppendUint64(order.AppendUint64(append(b, m.op), m.id), m.version)
	b = order.AppendUint32(order.AppendUint32(b, uint32(len(m.key))), uint32(len(m.value)))
	return append(append(b, m.key...), m.value...)
}

func readMessage(in *bufio.Reader) (message, error) {
	h, err := in.Peek(messageHeader)
	if err != nil {
		return message{}, err
	}
	order := binary.LittleEndian
	m, keyBytes := message{op: h[0], id: order.Uint64(h[1:]), version: order.Uint64(h[9:])}, order.Uint32(h[17:])
	body := make([]byte, keyBytes+order.Uint32(h[21:]))
	_, _ = in.Discard(messageHeader) // it cannot fail after Peek
	_, err = io.ReadFull(in, body)
	m.key, m.value = body[:keyBytes], body[keyBytes:]
	return m, err
}

// batcher passes messages on in batches: the next one grows while the last one is being written.
type batcher struct {
	wake    chan struct{}
	mu      sync.Mutex
	encoded []byte
	then    []func()
}

// newBatcher returns a batcher whose goroutine ends when write fails.
func newBatcher(write func([]byte) error) *batcher {
	b := &batcher{wake: make(chan struct{}, 1)}
	go func() {
		var encoded []byte
		var then []func()
		for range b.wake {
			runtime.Gosched()
			b.mu.Lock()
			encoded, b.encoded, then, b.then = b.encoded, encoded[:0], b.then, then[:0]
			b.mu.Unlock()
			if len(encoded) > 0 && write(encoded) != nil {
				return
			}
			for _, f := range then {
				f()
			}
		}
	}()
	return b
}

// add adds a message. then is called once that is written, unless it is nil.
func (b *batcher) add(m message, then func()) {
	b.mu.Lock()
	if b.encoded = m.appendTo(b.encoded); then != nil {
		b.then = append(b.then, then)
	}
	b.mu.Unlock()
	select {
	case b.wake <- struct{}{}:
	default:
	}
}

// wire is a connection.
type wire struct {
	conn    net.Conn
	out     *batcher
	mu      sync.Mutex
	lastID  uint64
	pending map[uint64]func(message)
}

func dialWire(address string) (*wire, error) {
	conn, err := net.Dial("tcp", address)
	if err != nil {
		return nil, err
	}
	return newWire(conn, nil), nil
}

// newWire reads a connection until it ends. serve gets what is no reply.
func newWire(conn net.Conn, serve func(*wire, message)) *wire {
	w := &wire{conn: conn, pending: map[uint64]func(message){}}
	w.out = newBatcher(func(b []byte) error { _, err := conn.Write(b); return err })
	go func() {
		for in := bufio.NewReaderSize(conn, 256<<10); ; {
			switch m, err := readMessage(in); {
			case err != nil:
				return
			case m.op != opReply:
				serve(w, m)
			default:
				w.mu.Lock()
				done := w.pending[m.id]
				delete(w.pending, m.id)
				w.mu.Unlock()
				done(m)
			}
		}
	}()
	return w
}

func (w *wire) call(m message, done func(message)) {
	w.mu.Lock()
	w.lastID++
	m.id, w.pending[w.lastID] = w.lastID, done
	w.mu.Unlock()
	w.out.add(m, nil)
}

func (w *wire) reply(to message, version uint64, value []byte) {
	w.out.add(message{op: opReply, id: to.id, version: version, value: value}, nil)
}

// minimalServer is a node.
type minimalServer struct {
	log     *batcher
	others  []*wire
	clock   atomic.Uint64
	mu      sync.Mutex
	records map[string]message
}

// minimalLogBytes is the size of a log. All of it is written first, so that syncs need not change the size of the file.
const minimalLogBytes = 32 << 20

// serveMinimal runs a node at an address, which coordinates if it has the addresses of the others. It returns only errors.
func serveMinimal(own string, others []string) error {
	file, err := os.CreateTemp(".", "log")
	if err != nil {
		return err
	}
	_, err = file.Write(make([]byte, minimalLogBytes))
	if err = errors.Join(err, file.Sync()); err != nil {
		return err
	}
	s, at := &minimalServer{records: map[string]message{}}, int64(0)
	s.log = newBatcher(func(b []byte) error {
		_, err := file.WriteAt(b, at)
		if err = errors.Join(err, syscall.Fdatasync(int(file.Fd()))); err != nil {
			log.Fatal(err)
		}
		at = (at + int64(len(b))) % minimalLogBytes
		return nil
	})
	for _, address := range others {
		w, err := dialWire(address)
		if err != nil {
			return err
		}
		s.others = append(s.others, w)
	}
	listener, err := net.Listen("tcp", own)
	for err == nil {
		var conn net.Conn
		if conn, err = listener.Accept(); err == nil {
			newWire(conn, s.serve)
		}
	}
	return fmt.Errorf("%s: %w", own, err)
}

func (s *minimalServer) serve(from *wire, m message) {
	switch m.op {
	case opPut:
		var acks atomic.Int32
		ack := func(message) {
			if acks.Add(1) == replicas/2+1 {
				from.reply(m, 0, nil)
			}
		}
		rec := message{op: opStore, version: s.clock.Add(1), key: m.key, value: m.value}
		for _, other := range s.others {
			other.call(rec, ack)
		}
		s.store(rec, func() { ack(rec) })
	case opStore:
		s.store(m, func() { from.reply(m, 0, nil) })
	case opGet:
		own := s.read(m.key)
		s.others[0].call(message{op: opNewer, version: own.version, key: m.key}, func(newer message) {
			if newer.version == 0 {
				newer = own
			}
			from.reply(m, newer.version, newer.value)
		})
	case opNewer:
		own := s.read(m.key)
		if own.version <= m.version {
			own = message{}
		}
		from.reply(m, own.version, own.value)
	}
}

// store shows a record to reads once it is on disk, and then calls done.
func (s *minimalServer) store(rec message, done func()) {
	s.log.add(rec, func() {
		s.mu.Lock()
		if s.records[string(rec.key)].version < rec.version {
			s.records[string(rec.key)] = rec
		}
		s.mu.Unlock()
		done()
	})
}

func (s *minimalServer) read(key []byte) message {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.records[string(key)]
}
