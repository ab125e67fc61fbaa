// Package monitor carries the lines of MONITOR from the nodes that receive commands to the clients that monitor their namespace. It checks
// no permissions.
//
// A monitor announces its namespace to all nodes again and again. A node reports the commands of a namespace only until the last
// announcement expires, so a monitor whose node has died costs nothing for long, and a node that restarts joins in by itself. The lines
// travel in batches, as messages of package pubsub. No command ever waits for them: a node that cannot send its lines fast enough drops
// some, and says so.
package monitor

import (
	"context"
	"maps"
	"strconv"
	"sync"
	"sync/atomic"
	"time"

	"github.com/kvasirdb/kvasir/internal/gateway/redis/pubsub"
)

const (
	// AnnounceInterval is how often a monitor has to call Announce.
	AnnounceInterval = time.Second
	// lease is for how long an announcement counts. A node may miss two.
	lease = 3*AnnounceInterval + AnnounceInterval/2
	// maxPendingBytes bounds the lines that wait at a node, besides those that are being sent.
	maxPendingBytes = 4 << 20

	announcement = "monitor"
)

// Topic returns where the lines of a namespace arrive. Each message has whole lines.
func Topic(namespace uint32) pubsub.Topic {
	return pubsub.Topic{Namespace: pubsub.NodesNamespace, Name: "monitor/" + strconv.FormatUint(uint64(namespace), 10)}
}

// Relay is safe for concurrent use.
type Relay struct {
	hub   *pubsub.Hub
	spawn func(func())
	// watched has the timer that ends the lease of each monitored namespace. It is replaced under mu, and nil instead of empty.
	watched atomic.Pointer[map[uint32]*time.Timer]
	mu      struct {
		sync.Mutex
		pending      map[uint32]*batch
		pendingBytes int
		// sending is set while a goroutine sends the pending lines.
		sending bool
	}
}

// batch is the lines of a namespace, and the number of later ones that were dropped.
type batch struct {
	lines   []byte
	dropped int
}

// New returns the relay of a node. spawn starts a goroutine, for which the node waits before it closes the hub.
func New(hub *pubsub.Hub, spawn func(func())) *Relay {
	r := &Relay{hub: hub, spawn: spawn}
	r.mu.pending = map[uint32]*batch{}
	hub.OnRequest(announcement, r.renew)
	return r
}

// Announce returns when the nodes that answer report the commands of a namespace.
func (r *Relay) Announce(ctx context.Context, namespace uint32) {
	r.hub.Request(ctx, announcement, strconv.AppendUint(nil, uint64(namespace), 10))
}

func (r *Relay) renew(payload []byte) int {
	id, err := strconv.ParseUint(string(payload), 10, 32)
	if err != nil {
		return 0
	}
	namespace := uint32(id)
	r.mu.Lock()
	defer r.mu.Unlock()
	if timer := r.timers()[namespace]; timer != nil && timer.Stop() {
		timer.Reset(lease)
		return 1
	}
	var timer *time.Timer
	timer = time.AfterFunc(lease, func() {
		r.mu.Lock()
		defer r.mu.Unlock()
		if r.timers()[namespace] == timer { // otherwise an announcement has come just now
			r.setTimer(namespace, nil)
		}
	})
	r.setTimer(namespace, timer)
	return 1
}

func (r *Relay) timers() map[uint32]*time.Timer {
	if timers := r.watched.Load(); timers != nil {
		return *timers
	}
	return nil
}

// setTimer begins to watch a namespace, or ends that if the timer is nil.
// REQUIRES: r.mu is held.
func (r *Relay) setTimer(namespace uint32, timer *time.Timer) {
	next := map[uint32]*time.Timer{}
	maps.Copy(next, r.timers())
	next[namespace] = timer
	if timer == nil {
		delete(next, namespace)
	}
	if len(next) == 0 {
		r.watched.Store(nil)
	} else {
		r.watched.Store(&next)
	}
}

// Idle reports whether nobody monitors any namespace. It is one atomic load.
func (r *Relay) Idle() bool { return r.watched.Load() == nil }

// Watches reports whether somebody monitors a namespace.
func (r *Relay) Watches(namespace uint32) bool { return r.timers()[namespace] != nil }

// Report sends a command to the monitors of a namespace. It does not wait, and does not keep the arguments.
func (r *Relay) Report(namespace uint32, c Command) {
	line := c.appendLine(nil, time.Now())
	r.mu.Lock()
	defer r.mu.Unlock()
	b := r.mu.pending[namespace]
	if b == nil {
		b = &batch{}
		r.mu.pending[namespace] = b
	}
	if b.dropped > 0 || r.mu.pendingBytes+len(line) > maxPendingBytes {
		b.dropped++
	} else {
		b.lines = append(b.lines, line...)
		r.mu.pendingBytes += len(line)
	}
	if !r.mu.sending {
		r.mu.sending = true
		r.spawn(r.send)
	}
}

// send publishes the pending lines until there are none.
func (r *Relay) send() {
	for batches := r.take(); len(batches) > 0; batches = r.take() {
		var receipts []*pubsub.Receipt
		for namespace, b := range batches {
			if b.dropped > 0 {
				b.lines = droppedNotice(b.dropped).appendLine(b.lines, time.Now())
			}
			topic := Topic(namespace)
			receipts = append(receipts, r.hub.Publish(&pubsub.Message{NamespaceId: topic.Namespace, Channel: []byte(topic.Name), Payload: b.lines}))
		}
		for _, receipt := range receipts {
			receipt.Receivers(context.Background()) // the hub bounds its queues only if publishers wait, which takes a second at most
		}
	}
}

func (r *Relay) take() map[uint32]*batch {
	r.mu.Lock()
	defer r.mu.Unlock()
	batches := r.mu.pending
	r.mu.pending, r.mu.pendingBytes = map[uint32]*batch{}, 0
	r.mu.sending = len(batches) > 0
	return batches
}
