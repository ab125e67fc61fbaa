package pubsub

import (
	"context"
	"errors"
	"maps"
	"slices"
	"strconv"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/proto"

	adminv1 "github.com/kvasirdb/kvasir/proto/kvasir/admin/v1"
)

// wire leads to a hub, or to a node that is down if that is nil.
type wire struct {
	grpc.ClientConnInterface
	to *Hub
	// open is closed while calls get through.
	open chan struct{}
}

func wireTo(h *Hub) *wire {
	w := &wire{to: h, open: make(chan struct{})}
	close(w.open)
	return w
}

func (w *wire) Invoke(ctx context.Context, _ string, request, response any, _ ...grpc.CallOption) (err error) {
	select {
	case <-w.open:
	case <-ctx.Done():
		return ctx.Err()
	}
	if w.to == nil {
		return status.Error(codes.Unavailable, "connection refused")
	}
	var got proto.Message
	switch r := request.(type) {
	case *adminv1.DeliverRequest:
		got, err = w.to.Deliver(ctx, r)
	case *adminv1.ListSubscriptionsRequest:
		got, err = w.to.ListSubscriptions(ctx, r)
	}
	proto.Merge(response.(proto.Message), got)
	return err
}

func newHub(t *testing.T, wires ...*wire) *Hub {
	peers := map[uint64]grpc.ClientConnInterface{}
	for i, w := range wires {
		peers[uint64(i)] = w
	}
	h := New(Config{BootID: "first", Peers: maps.All(peers), Metrics: prometheus.NewRegistry()})
	t.Cleanup(h.Close)
	return h
}

// subscribe returns a subscriber of a channel, and a context that ends if it is too slow.
func subscribe(t *testing.T, h *Hub, channel string) (*Subscriber, context.Context) {
	ctx, end := context.WithCancelCause(t.Context())
	s := h.NewSubscriber(end)
	if err := s.Subscribe(Topic{Name: channel}, ""); err != nil {
		t.Fatal(err)
	}
	return s, ctx
}

func payloads(s *Subscriber) (out []string) {
	_ = s.Drain(func(all []Delivery) error {
		for _, d := range all {
			out = append(out, string(d.Payload))
		}
		return nil
	})
	return out
}

func message(channel, payload string) *Message {
	return &Message{Channel: []byte(channel), Payload: []byte(payload)}
}

// Publishers wait once for a node that hangs, and never for one that is down. What waits for it is bounded, and it gets
// that in order when it is back.
func TestNodeHangs(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		healthy, hanging := newHub(t), newHub(t)
		stuck := &wire{to: hanging, open: make(chan struct{})}
		h := newHub(t, wireTo(healthy), stuck, wireTo(nil))
		prompt, _ := subscribe(t, healthy, "c")
		delayed, _ := subscribe(t, hanging, "c")
		began := time.Now()
		for i := range 100 {
			payload := strconv.Itoa(1000+i) + strings.Repeat(" ", 200<<10)
			if n := h.Publish(message("c", payload)).Receivers(t.Context()); n != 1 || !slices.Equal(payloads(prompt), []string{payload}) {
				t.Fatalf("message %d has %d receivers, or has not reached the healthy node", i, n)
			}
		}
		if n := h.Subscribers(t.Context(), &adminv1.ListSubscriptionsRequest{})["c"]; n != 1 || time.Since(began) != peerTimeout {
			t.Errorf("%d subscribers after %s in virtual time, want 1 after %s", n, time.Since(began), peerTimeout)
		}
		close(stuck.open)
		time.Sleep(2 * peerTimeout)
		if got := payloads(delayed); len(got) != maxOutboxBytes/(200<<10) || !slices.IsSorted(got) {
			t.Errorf("the node gets %d messages when it is back; in order: %t", len(got), slices.IsSorted(got))
		}
		if n := h.Publish(message("c", "")).Receivers(t.Context()); n != 2 {
			t.Errorf("then a message has %d receivers, want 2", n)
		}
	})
}

func TestOvertakenRequestIsDropped(t *testing.T) {
	h := newHub(t)
	s, _ := subscribe(t, h, "c")
	for _, r := range []struct {
		node, sequence uint64
		boot, payload  string
	}{{1, 8, "a", "second"}, {1, 7, "a", "first"}, {2, 1, "b", "other node"}, {1, 1, "c", "restarted"}} {
		_, _ = h.Deliver(t.Context(), &adminv1.DeliverRequest{Incarnation: r.node, BootId: r.boot, Sequence: r.sequence, Messages: []*Message{message("c", r.payload)}})
	}
	if got := payloads(s); !slices.Equal(got, []string{"second", "other node", "restarted"}) {
		t.Errorf("the subscriber gets %q", got)
	}
}

// A message counts once however many wait for it, and the subscriber that is furthest behind makes room.
func TestWaitingMessagesAreBounded(t *testing.T) {
	h := newHub(t)
	payload := make([]byte, 1<<20)
	ended := map[*Subscriber]context.Context{}
	behind := func(channel string, subscribers, messages int) (last *Subscriber) {
		for range subscribers {
			s, ctx := subscribe(t, h, channel)
			last, ended[s] = s, ctx
		}
		for range messages {
			h.Publish(&Message{Channel: []byte(channel), Payload: payload})
		}
		return last
	}
	behind("many", 200, 10)
	worst := behind("a", 1, 30)
	behind("b", 1, 20)
	behind("c", 1, 20)
	for s, ctx := range ended {
		if errors.Is(context.Cause(ctx), ErrTooSlow) != (s == worst) {
			t.Errorf("the subscriber of %v has ended with %v", s.topics, context.Cause(ctx))
		}
		s.Close()
	}
	if mu := &h.mu; mu.waitingBytes != 0 || mu.subscribedBytes != 0 || len(mu.behind)+len(mu.namespaces) != 0 {
		t.Errorf("without subscribers, %d and %d bytes are counted", mu.waitingBytes, mu.subscribedBytes)
	}
}

func TestSubscriptionsAreBounded(t *testing.T) {
	s, _ := subscribe(t, newHub(t), "c")
	for i := 0; !errors.Is(s.Subscribe(Topic{Name: strconv.Itoa(i) + strings.Repeat("x", 8000)}, ""), ErrFull); i++ {
		if i*8000 > maxSubscribedBytes {
			t.Fatal("there is no limit")
		}
	}
}
