// Package raftgroup runs Raft (Ongaro and Ousterhout, "In Search of an Understandable Consensus Algorithm", 2014) to
// replicate opaque commands into a state machine. It wraps hashicorp/raft and keeps the log, votes and snapshots in one
// Pebble store. It does not interpret commands, and is not on the path of reads and writes.
//
// DESIGN.md beside this file describes goroutines, queues and failure cases.
package raftgroup

import (
	"cmp"
	"errors"
	"fmt"
	"log/slog"
	"slices"
	"time"

	"github.com/cockroachdb/pebble/v2/vfs"
	"github.com/hashicorp/raft"

	"github.com/kvasirdb/kvasir/internal/sys/masterkey"
)

// The errors of Propose, Barrier and VerifyLeader.
var (
	// ErrNotLeader: another server leads, or none. Nothing was proposed.
	ErrNotLeader = errors.New("consensus: this server is not the leader")
	// ErrLeadershipLost: the server stopped leading while it waited. Whether the
	// command will be applied is unknown.
	ErrLeadershipLost = errors.New("consensus: leadership was lost, the outcome is unknown")
	// ErrTimeout: the context ended first. Whether the command will be applied is
	// unknown. It is joined by the context's error.
	ErrTimeout = errors.New("consensus: timed out, the outcome is unknown")
	// ErrClosed: the server is stopping. Whether a command under way will be applied
	// is unknown.
	ErrClosed = errors.New("consensus: closed")
	// ErrOtherGroup is an error of Open: the store was created with another Config.Group.
	ErrOtherGroup = errors.New("consensus: the servers of another group have this store")
)

// Server is one of the servers that form the Raft group.
type Server struct {
	// Name is unique. No two running servers may have the same one.
	Name string
	// Address is the host:port where the others reach its stream layer.
	Address string
}

// Config names the servers of the group and the store of this one. Durations that are zero get their
// defaults.
type Config struct {
	// Name is this server's name, one of Servers.
	Name string
	// Servers found a new group, and are the same on each of them then. Their order does not matter. Once the group
	// exists, its log says which servers it has, and Servers only says where to look for them.
	Servers []Server
	// Join keeps a server with an empty store from founding a group.
	Join bool
	// Group distinguishes the servers from earlier ones with the same names and addresses. Connections from
	// another group are refused. The store keeps the group that it was created with. Empty means the group in
	// the store; the first servers of a cluster have no group. At most 255 bytes.
	Group string
	// FS holds Dir.
	FS vfs.FS
	// Dir is the directory of the store. It belongs to this package alone.
	Dir string
	// MasterKeys encrypt the directory. Without any, it is not encrypted.
	MasterKeys masterkey.Keys
	// RequiresKey reports whether the state machine wants each server to have MasterKeys. Default: never.
	RequiresKey func() bool
	// Streams carries the traffic between the servers. Its address must be that of this server in Servers.
	// Open takes it over and closes it, even if Open fails.
	Streams raft.StreamLayer

	// HeartbeatTimeout is how long a follower waits for its leader, stretched by a
	// random factor of up to two. Default 500 ms.
	HeartbeatTimeout time.Duration
	// ElectionTimeout is how long a candidate waits for votes, stretched by a random
	// factor of up to two; at least HeartbeatTimeout. Default 500 ms.
	ElectionTimeout time.Duration
	// LeaderLease is how long a leader leads without hearing from a majority; at most
	// HeartbeatTimeout. Default 500 ms.
	LeaderLease time.Duration

	// SnapshotInterval is how often the need for a snapshot is considered, stretched
	// by a random factor of up to two. Default 1 min.
	SnapshotInterval time.Duration
	// SnapshotThreshold is how many log entries since the last snapshot call for a new
	// one. Default 1024.
	SnapshotThreshold uint64
	// TrailingLogs is how many log entries are kept behind the last one after a
	// snapshot, for followers that are a little behind. Default 4096.
	TrailingLogs uint64

	// CheckCommand, unless it is nil, gets each stored command before the server starts. Its error refuses the store.
	CheckCommand func(command []byte) error

	// Logger is nil for none.
	Logger *slog.Logger
	// Fatal is called when a write to the store has failed, because what is on disk is unknown after that. It
	// must end the process. If it returns, as in a test, the server must no longer be used. The default
	// panics.
	Fatal func(error)
}

// StateMachine is what commands are applied to. Its methods are called by one
// goroutine at a time and must not call back into this package.
type StateMachine interface {
	// Apply applies a committed command. The result must depend on nothing but the
	// commands so far: every server must come to the same state. Indexes grow, with
	// gaps. What it returns is what Propose returns on the proposing server.
	Apply(index uint64, command []byte) any
	// Snapshot returns the whole state, at most 1 GiB.
	Snapshot() ([]byte, error)
	// Restore replaces the whole state by one that Snapshot returned, here or on
	// another server.
	Restore(snapshot []byte) error
}

// withDefaults returns the configuration with defaults for empty fields.
func (c Config) withDefaults() Config {
	c.HeartbeatTimeout = cmp.Or(c.HeartbeatTimeout, 500*time.Millisecond)
	c.ElectionTimeout = cmp.Or(c.ElectionTimeout, max(500*time.Millisecond, c.HeartbeatTimeout))
	c.LeaderLease = cmp.Or(c.LeaderLease, min(500*time.Millisecond, c.HeartbeatTimeout))
	c.SnapshotInterval = cmp.Or(c.SnapshotInterval, time.Minute)
	c.SnapshotThreshold = cmp.Or(c.SnapshotThreshold, 1024)
	c.TrailingLogs = cmp.Or(c.TrailingLogs, 4096)
	c.Logger = cmp.Or(c.Logger, slog.New(slog.DiscardHandler))
	if c.RequiresKey == nil {
		c.RequiresKey = func() bool { return false }
	}
	if c.Fatal == nil {
		c.Fatal = func(err error) { panic(err) }
	}
	return c
}

// Validate returns what is wrong with a configuration. Open checks the ranges of the timeouts.
func (c Config) Validate() error {
	if c.FS == nil || c.Dir == "" {
		return errors.New("consensus: no file system or directory given")
	}
	if c.Streams == nil {
		return errors.New("consensus: no stream layer given")
	}
	if len(c.Group) > maxGroupBytes {
		return fmt.Errorf("consensus: the group's name has %d bytes: want at most %d", len(c.Group), maxGroupBytes)
	}
	names, addresses := map[string]bool{}, map[string]bool{}
	for _, s := range c.Servers {
		if s.Name == "" || s.Address == "" {
			return fmt.Errorf("consensus: server %q at %q needs a name and an address", s.Name, s.Address)
		}
		if names[s.Name] || addresses[s.Address] {
			return fmt.Errorf("consensus: server %s at %s is listed twice, by name or by address", s.Name, s.Address)
		}
		names[s.Name], addresses[s.Address] = true, true
	}
	i := slices.IndexFunc(c.Servers, func(s Server) bool { return s.Name == c.Name })
	if i < 0 {
		return fmt.Errorf("consensus: this server, %q, is not among the servers", c.Name)
	}
	if at := c.Streams.Addr().String(); at != c.Servers[i].Address {
		return fmt.Errorf("consensus: server %s is listed at %s, but its stream layer is at %s", c.Name, c.Servers[i].Address, at)
	}
	return nil
}

// raftConfig returns the configuration of the library.
func (c Config) raftConfig(logger *raftLogger) *raft.Config {
	conf := raft.DefaultConfig()
	conf.LocalID = raft.ServerID(c.Name)
	conf.HeartbeatTimeout = c.HeartbeatTimeout
	conf.ElectionTimeout = c.ElectionTimeout
	conf.LeaderLeaseTimeout = c.LeaderLease
	conf.SnapshotInterval = c.SnapshotInterval
	conf.SnapshotThreshold = c.SnapshotThreshold
	conf.TrailingLogs = c.TrailingLogs
	conf.Logger = logger
	conf.NoLegacyTelemetry = true
	conf.ShutdownOnRemove = false // only Close stops the library
	// Open restores the state machine itself. After an error the library would use an older snapshot, and
	// panic because of missing log entries.
	conf.NoSnapshotRestoreOnStart = true
	return conf
}

// header returns what this server says of itself in requests and replies.
func (c Config) header() raft.RPCHeader {
	self := c.Servers[slices.IndexFunc(c.Servers, func(s Server) bool { return s.Name == c.Name })]
	return raft.RPCHeader{ProtocolVersion: raft.ProtocolVersionMax, ID: []byte(self.Name), Addr: []byte(self.Address)}
}

// servers returns the servers in the form of the library.
func (c Config) servers() raft.Configuration {
	var out raft.Configuration
	for _, s := range c.Servers {
		out.Servers = append(out.Servers, raft.Server{
			Suffrage: raft.Voter,
			ID:       raft.ServerID(s.Name),
			Address:  raft.ServerAddress(s.Address),
		})
	}
	slices.SortFunc(out.Servers, func(a, b raft.Server) int { return cmp.Compare(a.ID, b.ID) })
	return out
}
