package main

import (
	"context"
	"errors"
	"fmt"
	"net"
	"strconv"
	"strings"

	"github.com/kvasirdb/kvasir/internal/cli/bench/ycsb"
)

// system is a store with three replicas on this machine, for one round.
type system interface {
	// start starts the servers, and returns when all replicas are ready.
	start(context.Context) error
	// stores returns the stores that the threads use in turn.
	// REQUIRES: start has succeeded.
	stores() []ycsb.Store
	// servers returns the processes.
	servers() []server
	// check returns an error if a server has ended.
	check() error
	// stop ends all processes, even if start failed.
	stop() error
}

// transactional is a system that can make a write depend on what is stored.
type transactional interface {
	// conditional returns a store whose writes only succeed if there is a record already. It may be empty at first.
	// REQUIRES: start has succeeded.
	conditional(context.Context) (transactions, error)
}

// server is a process of a system.
type server struct {
	name string
	pid  int
	// replica is set if the process stores data, and does not only control others.
	replica bool
}

// guarantees say what a system promises, because that explains much of its speed.
type guarantees struct {
	// Write says when a write is acknowledged, Read what a read returns.
	Write string `json:"write"`
	Read  string `json:"read"`
}

// place is where a system runs.
type place struct {
	// bin is the directory of the programs of Kvasir, peers that of the other systems, and dir that of the data.
	bin, peers, dir string
	// threads is the number of operations in progress at the same time.
	threads int
	// limit is nil unless the memory of the servers is limited.
	limit *resourceLimit
}

// kind is a system that can be measured.
type kind struct {
	name string
	guarantees
	// missing returns why the system cannot run on this machine. May be nil.
	missing func() error
	// version returns the version of the system.
	version func(place) (string, error)
	create  func(place) system
}

// kinds are in the order of the tables.
var kinds = []kind{kvasirKind, etcdKind, natsKind, olricKind, redisKind, minimalKind}

func names() []string {
	out := make([]string, len(kinds))
	for i, k := range kinds {
		out[i] = k.name
	}
	return out
}

func find(name string) (kind, error) {
	for _, k := range kinds {
		if k.name == name {
			return k, nil
		}
	}
	return kind{}, fmt.Errorf("system %q: want one or more of %s", name, strings.Join(names(), ", "))
}

// replicas is the number of replicas of each system.
const replicas = 3

// each calls load for every record, for systems that cannot store several at once.
func each(keys, values [][]byte, load func(key, value []byte) error) error {
	for i := range keys {
		if err := load(keys[i], values[i]); err != nil {
			return err
		}
	}
	return nil
}

// noScan is part of a store without scans in key order.
type noScan struct{}

func (noScan) Scan(context.Context, []byte, int) error {
	return fmt.Errorf("scan: %w", errors.ErrUnsupported)
}

func address(port int) string { return net.JoinHostPort("127.0.0.1", strconv.Itoa(port)) }
