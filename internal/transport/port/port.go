// Package port accepts the connections of a process at its ports for gRPC, Redis, HTTP and administration. It closes idle connections
// to make room for new ones, refuses clients when there is no room, and tells a client at the wrong port which is the right one. It
// serves no requests, and makes no TLS handshakes.
package port

import (
	"log/slog"
	"sync/atomic"
	"time"

	"github.com/kvasirdb/kvasir/internal/transport/secure"
)

// Kind is a kind of port, or the port that a client wants.
type Kind uint8

// The kinds of ports.
const (
	GRPC Kind = iota
	Redis
	HTTP
	Admin
	// Kinds is how many there are.
	Kinds
)

var kinds = [Kinds]struct {
	name string
	// setting has the address to listen on.
	setting string
	// A port has at most one in so many of the files that the process may open: for all its connections, and for idle ones. With
	// the connections that only get a refusal, the ports have less than two thirds together. A node's tables have a quarter, and the
	// rest is for its logs, the files that it writes, and its own connections.
	fileShare, idleFileShare int
	// idleBytes is about how much memory an idle connection takes.
	idleBytes uint64
}{
	GRPC:  {"gRPC", "listen", 5, 8, 100 << 10},
	Redis: {"Redis", "redis_listen", 4, 4, 20 << 10},
	HTTP:  {"HTTP", "http_listen", 10, 10, 24 << 10},
	Admin: {"admin", "admin_listen", 32, 32, 24 << 10},
}

// String returns what messages call the port.
func (k Kind) String() string { return kinds[k].name }

const (
	// memoryShare: the idle connections of a port may take one in so many bytes of the process's memory. The limit on open files is
	// often so high that they could otherwise take all of it.
	memoryShare = 8
	// busyFactor is how many times as many connections a port may have as it may have idle ones by memory. The connections of Go clients
	// are never idle, and take a third of the memory of other gRPC connections.
	busyFactor = 4
	// leastConns is how many connections a port has room for in any case.
	leastConns = 16
)

// Set is the ports of a process. The zero value is ready to use. Its fields must not change once it is in use.
type Set struct {
	// Addresses has the host:port at which clients reach each port, or "" if the process does not have it.
	Addresses [Kinds]string
	// Orchestrator is set if the process is one.
	Orchestrator bool
	// MemoryBytes is how much memory the process may use, or 0 if that is not known.
	MemoryBytes uint64
	// Files is how many files the process may open. 0 means OpenFiles.
	Files int
	// Logger may be nil.
	Logger *slog.Logger

	counts   [Kinds]Counts
	warnings secure.Repeats
}

// Counts are the figures of a port.
type Counts struct {
	// Open is how many connections it has.
	Open atomic.Int64
	// Evicted counts the idle connections that it has closed to make room, and Refused those for which it had none.
	Evicted, Refused atomic.Int64
}

// Counts returns the figures of a port.
func (s *Set) Counts(k Kind) *Counts { return &s.counts[k] }

// OpenFiles returns how many files the process may open.
func OpenFiles() int { return int(min(openFileLimit(), 4<<20)) }

// LeastOpenFiles is the least limit at which the shares of the ports leave enough files to a node.
const LeastOpenFiles = 1024

// limits returns how many connections a port may have, and how many of them may be idle.
func (s *Set) limits(k Kind) (all, idle int) {
	files := s.Files
	if files == 0 {
		files = OpenFiles()
	}
	all, idle = files/kinds[k].fileShare, files/kinds[k].idleFileShare
	if s.MemoryBytes > 0 {
		affordable := s.MemoryBytes / memoryShare / kinds[k].idleBytes
		idle = int(min(uint64(idle), affordable))
		all = int(min(uint64(all), busyFactor*affordable))
	}
	return max(all, leastConns), max(idle, leastConns)
}

// warn logs a warning about a port, at most once a minute.
func (s *Set) warn(k Kind, message string, args ...any) {
	if repeated, due := s.warnings.Due(k.String()+message, time.Now()); due && s.Logger != nil {
		if repeated > 0 {
			args = append(args, "repeated", repeated)
		}
		s.Logger.With("port", k.String()).Warn(message, args...)
	}
}
