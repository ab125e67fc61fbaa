// Package pubsub implements Redis Pub/Sub across nodes, with at-most-once delivery: it stores nothing and never resends. It
// neither checks rights nor speaks RESP: package redis does both.
package pubsub

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"iter"
	"maps"
	"slices"
	"sync"
	"sync/atomic"

	"github.com/prometheus/client_golang/prometheus"
	"google.golang.org/grpc"

	"github.com/kvasirdb/kvasir/internal/redis/engine"
	"github.com/kvasirdb/kvasir/internal/redis/glob"
	adminv1 "github.com/kvasirdb/kvasir/proto/kvasir/admin/v1"
)

// Config is the configuration of a hub. All fields are required.
type Config struct {
	// Cluster, Incarnation and BootID name this start of this node.
	Cluster     string
	Incarnation uint64
	BootID      string
	// Peers yields the other nodes that answer at the moment, by their incarnations.
	Peers   iter.Seq2[uint64, grpc.ClientConnInterface]
	Metrics prometheus.Registerer
}

// Bounds of memory.
const (
	// maxSubscribedBytes bounds the subscriptions of a node, of which each counts itemBytes besides its name.
	maxSubscribedBytes = 32 << 20
	// maxSubscriberBytes bounds the messages that wait for one subscriber, as Redis does. maxWaitingBytes bounds those for all
	// of them, where a message counts once, and itemBytes for each receiver.
	maxSubscriberBytes = 32 << 20
	maxWaitingBytes    = 64 << 20
	itemBytes          = 128
)

// ErrFull means that the node has no room for further subscriptions.
var ErrFull = fmt.Errorf("the subscriptions of this node have reached their limit of %d MiB: connect to another node, or use patterns", maxSubscribedBytes>>20)

// ErrTooSlow means that a subscriber has missed messages, because too many were waiting for it.
var ErrTooSlow = errors.New("the subscriber reads its messages too slowly")

// Message is what is published. Nobody may change one that a hub has got.
type Message = adminv1.ChannelMessage

func sizeOf(m *Message) int { return len(m.GetChannel()) + len(m.GetPayload()) + itemBytes }

// Topic is a channel or a pattern in a namespace.
type Topic struct {
	Namespace uint32
	Name      string
	Pattern   bool
}

// Hub has the subscriptions of one node, and forwards messages to the hubs of the others. It is safe for concurrent use.
type Hub struct {
	onSignal atomic.Pointer[func([]byte)]
	// onRequest has the handlers of OnRequest by their names.
	onRequest sync.Map
	adminv1.UnimplementedChannelServiceServer
	cfg           Config
	dropped, slow prometheus.Counter
	outboxes      outboxes
	// senders has a *sender for the incarnation of each node that has delivered messages.
	senders sync.Map
	ctx     context.Context
	cancel  context.CancelFunc

	mu struct {
		sync.Mutex
		namespaces map[uint32]*namespace
		// behind are the subscribers for which messages wait.
		behind                        map[*Subscriber]struct{}
		subscribedBytes, waitingBytes int
		subscriptions                 int
	}
}

// namespace has the subscribers of channels and patterns, each with its label: see Subscriber.Subscribe.
type namespace struct {
	channels, patterns map[string]map[*Subscriber]string
	// listed has the keys of patterns, or is nil after they have changed. It is replaced and never changed, so that messages
	// are matched without the lock: a pattern can take long.
	listed [][]byte
}

func (ns *namespace) topics(patterns bool) map[string]map[*Subscriber]string {
	if patterns {
		return ns.patterns
	}
	return ns.channels
}

// New returns a hub, which must be closed.
func New(cfg Config) *Hub {
	counter := func(name, help string) prometheus.Counter {
		return prometheus.NewCounter(prometheus.CounterOpts{Namespace: "kvasir", Subsystem: "pubsub", Name: name, Help: help})
	}
	h := &Hub{
		cfg:     cfg,
		dropped: counter("dropped_messages_total", "Messages that may not have reached another node, because it was slow or failed."),
		slow:    counter("slow_subscribers_total", "Subscribers that were disconnected because too many messages waited for them."),
	}
	h.ctx, h.cancel = context.WithCancel(context.Background())
	h.mu.namespaces, h.mu.behind, h.outboxes.of = map[uint32]*namespace{}, map[*Subscriber]struct{}{}, map[uint64]*outbox{}
	cfg.Metrics.MustRegister(h.dropped, h.slow, prometheus.NewGaugeFunc(prometheus.GaugeOpts{
		Namespace: "kvasir", Subsystem: "pubsub", Name: "subscriptions", Help: "Subscriptions of Redis clients to channels and patterns.",
	}, func() float64 {
		h.mu.Lock()
		defer h.mu.Unlock()
		return float64(h.mu.subscriptions)
	}))
	return h
}

// Close drops the messages for other nodes, and waits for the goroutines that send them.
// REQUIRES: nobody publishes any longer.
func (h *Hub) Close() {
	h.cancel()
	h.outboxes.sending.Wait()
}

// Notify delivers a message to the subscriptions of this node that have a label.
func (h *Hub) Notify(m *Message, label string) { h.deliver(m, label) }

// deliver returns how many subscriptions of this node a message matches. If there is a label, only those with it count.
func (h *Hub) deliver(m *Message, label string) (receivers int) {
	if handle := h.onSignal.Load(); handle != nil && m.GetNamespaceId() == signalNamespace {
		(*handle)(m.GetPayload())
		return 0
	}
	if handle := h.handlerOf(m); handle != nil {
		return handle(m.GetPayload())
	}
	topics := []Topic{{m.GetNamespaceId(), string(m.GetChannel()), false}}
	for _, pattern := range h.patterns(m.GetNamespaceId()) {
		if matches(pattern, m.GetChannel()) && !bytes.HasPrefix(m.GetChannel(), []byte(engine.ShardPrefix)) {
			topics = append(topics, Topic{m.GetNamespaceId(), string(pattern), true})
		}
	}
	shared := &queuedMessage{Message: m}
	h.mu.Lock()
	defer h.mu.Unlock()
	ns := h.mu.namespaces[m.GetNamespaceId()]
	if ns == nil {
		return 0
	}
	for _, topic := range topics {
		for s, has := range ns.topics(topic.Pattern)[topic.Name] {
			if s.ended || label != "" && has != label {
				continue
			}
			if receivers++; !m.GetCountOnly() {
				s.add(Delivery{topic, shared})
			}
		}
	}
	for h.mu.waitingBytes > maxWaitingBytes {
		slices.MaxFunc(slices.Collect(maps.Keys(h.mu.behind)), func(a, b *Subscriber) int { return a.bytes - b.bytes }).evict()
	}
	return receivers
}

// matches is glob.Matches, except that in Redis not even * matches a channel without a name.
func matches(pattern, channel []byte) bool {
	return glob.Matches(pattern, channel) && (len(channel) > 0 || len(pattern) == 0)
}

func (h *Hub) patterns(id uint32) [][]byte {
	h.mu.Lock()
	defer h.mu.Unlock()
	ns := h.mu.namespaces[id]
	if ns == nil {
		return nil
	}
	if ns.listed == nil {
		for pattern := range ns.patterns {
			ns.listed = append(ns.listed, []byte(pattern))
		}
	}
	return ns.listed
}

// Topics returns how many channels and patterns of a namespace have subscribers on this node.
func (h *Hub) Topics(id uint32) (channels, patterns int) {
	h.mu.Lock()
	defer h.mu.Unlock()
	if ns := h.mu.namespaces[id]; ns != nil {
		return len(ns.channels), len(ns.patterns)
	}
	return 0, 0
}

// LocalSubscribers is Subscribers for this node alone.
func (h *Hub) LocalSubscribers(ctx context.Context, r *adminv1.ListSubscriptionsRequest) map[string]int {
	list, _ := h.ListSubscriptions(ctx, r) // it never fails
	counts := map[string]int{}
	for _, e := range list.GetEntries() {
		counts[string(e.GetName())] = int(e.GetSubscribers())
	}
	return counts
}

// ListSubscriptions implements adminv1.ChannelServiceServer.
func (h *Hub) ListSubscriptions(_ context.Context, r *adminv1.ListSubscriptionsRequest) (*adminv1.ListSubscriptionsResponse, error) {
	counts := map[string]int{}
	h.mu.Lock()
	if ns := h.mu.namespaces[r.GetNamespaceId()]; ns != nil {
		topics := ns.topics(r.GetPatterns())
		for _, name := range r.GetNames() {
			counts[string(name)] = len(topics[string(name)])
		}
		if len(r.GetNames()) == 0 {
			for name, subscribers := range topics {
				counts[name] = len(subscribers)
			}
		}
	}
	h.mu.Unlock()
	list := &adminv1.ListSubscriptionsResponse{}
	for name, n := range counts {
		if n > 0 && (r.Like == nil || matches(r.GetLike(), []byte(name))) {
			list.Entries = append(list.Entries, &adminv1.ListSubscriptionsResponse_Entry{Name: []byte(name), Subscribers: uint32(n)})
		}
	}
	return list, nil
}
