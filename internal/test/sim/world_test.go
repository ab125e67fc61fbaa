package sim

import (
	"context"
	"errors"
	"net"
	"slices"
	"sync"
	"testing"
	"time"

	"github.com/kvasirdb/kvasir/internal/test/sim/simnet"
)

// interrupting is a context that calls a function when its deadline is read, which is the first thing that a dialer does.
type interrupting struct {
	context.Context
	do func()
}

func (c interrupting) Deadline() (time.Time, bool) {
	c.do()
	return c.Context.Deadline()
}

// An instance crashes just as it begins to connect, before the network knows of the attempt.
func TestCrashedInstanceConnectsToNobody(t *testing.T) {
	w := &World{Net: simnet.New(1)}
	l, err := w.Net.Listen("witness:1")
	if err != nil {
		t.Fatal(err)
	}
	defer l.Close()
	in := &instance{p: &process{w: w, host: "node"}}
	crash := func() {
		in.ended.Store(true)
		w.Net.Crash("node")
	}
	if _, err := in.dial(interrupting{t.Context(), crash}, "witness:1"); !errors.Is(err, net.ErrClosed) {
		t.Errorf("the attempt ends with %v", err)
	}
}

// Clients that share a host would also share a user. Without the race detector this seldom fails.
func TestClientsGetHostsOfTheirOwn(t *testing.T) {
	w := &World{}
	hosts := make([]string, 100)
	var connecting sync.WaitGroup
	for i := range hosts {
		connecting.Go(func() { hosts[i] = w.hostOf(Operator) })
	}
	connecting.Wait()
	slices.Sort(hosts)
	if different := len(slices.Compact(hosts)); different != len(hosts) {
		t.Errorf("%d clients have %d hosts", len(hosts), different)
	}
}
