package migration

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"net"
	"slices"

	"github.com/gomodule/redigo/redis"
)

// serverState is what a server says of itself in INFO.
type serverState struct {
	// runID changes when the server restarts.
	runID        string
	shuttingDown bool
	// history is the replication ID, and offset the end of the commands so far. history is "" if the server does not say.
	history string
	offset  int64
	// primary is the address of the server that a replica follows, and "" for a primary. linked is set while the replica is connected to it.
	// writable is set if the replica accepts writes of its own.
	primary          string
	linked, writable bool
	// changes counts the writes since the last snapshot on disk, which ended in the second savedAt.
	changes, savedAt int64
	evictedKeys      int64
	// libraries counts the libraries of functions.
	libraries int64
}

func stateOf(conn redis.Conn) (serverState, error) {
	info, err := redis.String(conn.Do("info"))
	number := func(name string) int64 { return numberOf(infoField(info, name)) }
	s := serverState{
		runID: infoField(info, "run_id"), shuttingDown: infoField(info, "shutdown_in_milliseconds") != "",
		history: infoField(info, "master_replid"), offset: number("master_repl_offset"),
		changes: number("rdb_changes_since_last_save"), savedAt: number("rdb_last_save_time"),
		evictedKeys: number("evicted_keys"), libraries: number("number_of_libraries"),
	}
	if host := infoField(info, "master_host"); host != "" {
		s.primary = net.JoinHostPort(host, infoField(info, "master_port"))
		s.linked = infoField(info, "master_link_status") == "up"
		s.writable = infoField(info, "slave_read_only") == "0"
	}
	return s, err
}

// isRefusal reports whether a server has answered with an error, as it does to a user who lacks the permission.
func isRefusal(err error) bool {
	_, is := errors.AsType[redis.Error](err)
	return is
}

// helloField returns a field of the reply to HELLO, or "". Unlike INFO, that needs no permission.
func helloField(conn redis.Conn, name string) string {
	reply, _ := redis.Values(conn.Do("hello", 2)) // a failure of the connection shows at the next command
	for pair := range slices.Chunk(reply, 2) {
		if field, _ := redis.String(pair[0], nil); field == name {
			value, _ := redis.String(pair[len(pair)-1], nil)
			return value
		}
	}
	return ""
}

// version returns a number by which versions can be compared.
func version(major, minor int) int { return 1000*major + minor }

// versionOf returns that of a server, or 0.
func versionOf(conn redis.Conn) int {
	var major, minor int
	_, _ = fmt.Sscanf(helloField(conn, "version"), "%d.%d", &major, &minor) // a proxy may not say
	return version(major, minor)
}

// Gaps are what a copy of the keys of a Redis lacks.
type Gaps struct {
	// Stale, unless it is nil, says that the server is a replica that has lost its primary.
	Stale error
}

// Gaps returns those that INFO shows. There are none for a user who lacks the permission for that.
func (r *Redis) Gaps(ctx context.Context) (g Gaps, _ error) {
	s := &redisStore{Redis: r}
	defer s.close()
	states, err := s.states(ctx)
	if isRefusal(err) {
		return g, nil
	}
	for i, state := range states {
		g.Stale = cmp.Or(g.Stale, state.checkLink(s.layout.Primaries[i]))
	}
	return g, err
}

// checkLink returns an error if a server is a replica whose keys may be old.
func (s serverState) checkLink(host string) error {
	if s.primary == "" || s.linked {
		return nil
	}
	return fmt.Errorf("%s is a replica that has lost its primary %s, so it may lack writes: name the primary, or promote the replica", host, s.primary)
}

// maxChain bounds the replicas of replicas that are followed up to their primary.
const maxChain = 8

// origin returns the state of the primary that takes the writes of a server, which is that server unless it is a replica. A replica
// cannot say how far behind it is: it calls its link up until it has heard nothing for a minute.
func (r *Redis) origin(ctx context.Context, host string, s serverState) (serverState, error) {
	for range maxChain {
		if err := s.checkLink(host); err != nil || s.primary == "" {
			return s, err
		}
		if s.writable {
			return s, fmt.Errorf("%s is a replica that accepts writes, and does not pass them on: name the primary, or set replica-read-only to yes", host)
		}
		primary := seenFromHere(s.primary, host)
		next, err := r.stateAt(ctx, primary)
		if err == nil && next.history != s.history {
			err = errors.New("the server there has another replication ID")
		}
		if err != nil {
			return s, fmt.Errorf("%s is a replica, and its primary %s cannot be asked for later writes (%v): name the primary", host, primary, err)
		}
		host, s = primary, next
	}
	return s, fmt.Errorf("%s is a replica at the end of a long chain: name the primary", host)
}

// seenFromHere replaces a loopback address that a server has named by the host of that server.
func seenFromHere(address, namedBy string) string {
	host, port, _ := net.SplitHostPort(address)
	server, _, _ := net.SplitHostPort(namedBy)
	isLoopback := func(host string) bool { return host == "localhost" || net.ParseIP(host).IsLoopback() }
	if isLoopback(host) && !isLoopback(server) {
		return net.JoinHostPort(cmp.Or(server, host), port)
	}
	return address
}

func (r *Redis) stateAt(ctx context.Context, host string) (serverState, error) {
	conn, err := r.Dial(ctx, host)
	if err != nil {
		return serverState{}, err
	}
	defer conn.Close()
	defer context.AfterFunc(ctx, func() { conn.raw.Close() })()
	return stateOf(conn)
}

// states returns the state of each server of the layout.
func (s *redisStore) states(ctx context.Context) (all []serverState, _ error) {
	if err := s.open(ctx); err != nil {
		return nil, err
	}
	for _, conn := range s.conns {
		stop := context.AfterFunc(ctx, func() { conn.raw.Close() })
		state, err := stateOf(conn)
		stop()
		if err != nil {
			return nil, s.closeAfter(err)
		}
		all = append(all, state)
	}
	return all, nil
}

// checkSettled returns an error while slots of a cluster move.
func (s *redisStore) checkSettled(ctx context.Context) error {
	if err := s.open(ctx); err != nil {
		return err
	}
	for _, conn := range s.conns {
		if err := s.CheckSettled(conn, s.layout); err != nil {
			return err
		}
	}
	return nil
}
