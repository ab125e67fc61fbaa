package pubsub

import (
	"context"
	"slices"
	"sync"
	"time"

	"google.golang.org/grpc"

	"github.com/kvasirdb/kvasir/internal/transport/rpc"
	adminv1 "github.com/kvasirdb/kvasir/proto/kvasir/admin/v1"
)

const (
	// peerTimeout is how long clients wait for another node. A node that takes longer is late, and nobody waits for it.
	peerTimeout = time.Second
	// callTimeout is how long a node may take for a request, besides the time for its transfer.
	callTimeout = 10 * time.Second
	// maxOutboxBytes bounds the messages for a node that is late. Further ones are dropped. Those for other nodes need no bound,
	// since their publishers wait.
	maxOutboxBytes = 8 << 20
	// requestBytes is how many bytes of messages fill a request.
	requestBytes = 1 << 20
)

// outboxes have the messages for other nodes. The lock also guards each outbox and each receipt.
type outboxes struct {
	sync.Mutex
	of       map[uint64]*outbox
	sequence uint64
	sending  sync.WaitGroup
}

// outbox has the messages for one node, from those of the request under way on. A goroutine sends them while there are any.
type outbox struct {
	conn      grpc.ClientConnInterface
	queue     []*Receipt
	bytes     int
	lateUntil time.Time
}

func (o *outbox) late(now time.Time) bool {
	return now.Before(o.lateUntil) || len(o.queue) > 0 && !now.Before(o.queue[0].deadline)
}

// Receipt counts the receivers of a message.
type Receipt struct {
	hub       *Hub
	message   *Message
	deadline  time.Time
	receivers int
	// awaited are the outboxes whose answers are missing and worth waiting for. complete is closed when there are none.
	awaited  map[*outbox]struct{}
	complete chan struct{}
}

// Publish delivers a message on this node and begins to send it to the others. Every subscriber gets the messages of
// one goroutine in the order of its calls. The caller must wait for Receivers before it takes further messages from its client.
func (h *Hub) Publish(m *Message) *Receipt {
	now := time.Now()
	r := &Receipt{hub: h, message: m, deadline: now.Add(peerTimeout), receivers: h.deliver(m, ""), awaited: map[*outbox]struct{}{}, complete: make(chan struct{})}
	h.outboxes.Lock()
	defer h.outboxes.Unlock()
	for node, conn := range h.cfg.Peers {
		o := h.outboxes.of[node]
		if o == nil {
			o = &outbox{}
			h.outboxes.of[node] = o
		}
		switch {
		case !o.late(now):
			r.awaited[o] = struct{}{}
		case m.GetCountOnly():
			continue
		case len(o.queue) > 0 && o.bytes+sizeOf(m) > maxOutboxBytes:
			h.dropped.Inc()
			continue
		}
		o.conn, o.queue, o.bytes = conn, append(o.queue, r), o.bytes+sizeOf(m)
		if len(o.queue) == 1 {
			h.outboxes.sending.Go(func() {
				for h.send(o) {
				}
			})
		}
	}
	if len(r.awaited) == 0 {
		close(r.complete)
	}
	return r
}

// Receivers waits until the other nodes have the message, and returns how many subscriptions it has matched. Those on nodes
// that have not answered within a second of Publish are left out.
func (r *Receipt) Receivers(ctx context.Context) int {
	select {
	case <-r.complete:
	case <-ctx.Done():
	case <-time.After(time.Until(r.deadline)):
	}
	r.hub.outboxes.Lock()
	defer r.hub.outboxes.Unlock()
	return r.receivers
}

// send sends the first messages of an outbox in one request, and reports whether there are more.
func (h *Hub) send(o *outbox) (more bool) {
	h.outboxes.Lock()
	h.outboxes.sequence++
	request := &adminv1.DeliverRequest{Incarnation: h.cfg.Incarnation, BootId: h.cfg.BootID, Sequence: h.outboxes.sequence}
	conn, size := o.conn, 0
	for _, r := range o.queue {
		request.Messages = append(request.Messages, r.message)
		if size += sizeOf(r.message); size >= requestBytes {
			break
		}
	}
	h.outboxes.Unlock()

	ctx, cancel := context.WithTimeout(rpc.MeantFor(h.ctx, h.cfg.Cluster), callTimeout+rpc.TransferTime(int64(size)))
	defer cancel()
	response, _ := adminv1.NewChannelServiceClient(conn).Deliver(ctx, request) // a failure has no receivers
	n, receivers := len(request.Messages), response.GetReceivers()
	if len(receivers) != n {
		h.dropped.Add(float64(n))
	}

	h.outboxes.Lock()
	defer h.outboxes.Unlock()
	if now := time.Now(); !now.Before(o.queue[0].deadline) {
		o.lateUntil = now.Add(peerTimeout)
	}
	for i, r := range o.queue[:n] {
		if i < len(receivers) {
			r.receivers += int(receivers[i])
		}
		if _, awaited := r.awaited[o]; awaited {
			if delete(r.awaited, o); len(r.awaited) == 0 {
				close(r.complete)
			}
		}
	}
	if o.queue, o.bytes = slices.Delete(o.queue, 0, n), o.bytes-size; len(o.queue) == 0 {
		o.conn, o.queue = nil, nil
	}
	return len(o.queue) > 0
}

// sender is the last request of another node.
type sender struct {
	sync.Mutex
	bootID   string
	sequence uint64
}

// Deliver implements adminv1.ChannelServiceServer.
//
// A node has one request under way, but sends the next one after it has given up. If this node was paused, it then finds both,
// and may serve the second one first. It drops the first one then, so that no subscriber gets messages out of order.
func (h *Hub) Deliver(_ context.Context, r *adminv1.DeliverRequest) (*adminv1.DeliverResponse, error) {
	known, _ := h.senders.LoadOrStore(r.GetIncarnation(), &sender{})
	last, response := known.(*sender), &adminv1.DeliverResponse{}
	last.Lock()
	defer last.Unlock()
	if last.bootID == r.GetBootId() && r.GetSequence() <= last.sequence {
		return response, nil
	}
	last.bootID, last.sequence = r.GetBootId(), r.GetSequence()
	for _, m := range r.GetMessages() {
		response.Receivers = append(response.Receivers, uint32(h.deliver(m, "")))
	}
	return response, nil
}

// Subscribers returns how many subscribers each channel or pattern has, on all nodes that answer within a second.
func (h *Hub) Subscribers(ctx context.Context, r *adminv1.ListSubscriptionsRequest) map[string]int {
	ctx, cancel := context.WithTimeout(rpc.MeantFor(ctx, h.cfg.Cluster), peerTimeout)
	defer cancel()
	lists, asked := make(chan *adminv1.ListSubscriptionsResponse), 1
	go func() {
		list, _ := h.ListSubscriptions(ctx, r)
		lists <- list
	}()
	for node, conn := range h.cfg.Peers {
		if !h.isLate(node) {
			asked++
			go func() {
				list, _ := adminv1.NewChannelServiceClient(conn).ListSubscriptions(ctx, r) // a node that fails counts as empty
				lists <- list
			}()
		}
	}
	counts := map[string]int{}
	for range asked {
		for _, e := range (<-lists).GetEntries() {
			counts[string(e.GetName())] += int(e.GetSubscribers())
		}
	}
	return counts
}

func (h *Hub) isLate(node uint64) bool {
	h.outboxes.Lock()
	defer h.outboxes.Unlock()
	o := h.outboxes.of[node]
	return o != nil && o.late(time.Now())
}
