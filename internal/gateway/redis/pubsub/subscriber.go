package pubsub

import (
	"context"
	"slices"
)

// Subscriber is a client of this node, with the messages that wait for it. One goroutine at a time may use it.
type Subscriber struct {
	hub   *Hub
	end   context.CancelCauseFunc
	ready chan struct{}

	// The rest is guarded by the lock of the hub. waiting[:taken] are being written, and count until that is done.
	topics       map[Topic]struct{}
	waiting      []Delivery
	taken, bytes int
	ended        bool
}

// Delivery is a message, with the subscription that it has matched.
type Delivery struct {
	Topic Topic
	*queuedMessage
}

// queuedMessage is a message that waits for some subscribers.
type queuedMessage struct {
	*Message
	receivers int
}

// NewSubscriber returns a subscriber, which must be closed. If it falls too far behind, the hub calls end with ErrTooSlow, and
// gives it no further messages. The write that is under way must end then, because it holds memory that no longer counts.
func (h *Hub) NewSubscriber(end context.CancelCauseFunc) *Subscriber {
	return &Subscriber{hub: h, end: end, ready: make(chan struct{}, 1), topics: map[Topic]struct{}{}}
}

// Subscribe adds a subscription, or changes its label. The label, which may be empty, chooses the messages of Hub.Notify that
// it gets besides those that are published. The only error is ErrFull.
func (s *Subscriber) Subscribe(topic Topic, label string) error {
	mu := &s.hub.mu
	mu.Lock()
	defer mu.Unlock()
	if _, has := s.topics[topic]; !has {
		if mu.subscribedBytes+len(topic.Name)+itemBytes > maxSubscribedBytes {
			return ErrFull
		}
		s.topics[topic] = struct{}{}
		mu.subscribedBytes += len(topic.Name) + itemBytes
		mu.subscriptions++
	}
	ns := mu.namespaces[topic.Namespace]
	if ns == nil {
		ns = &namespace{channels: map[string]map[*Subscriber]string{}, patterns: map[string]map[*Subscriber]string{}}
		mu.namespaces[topic.Namespace] = ns
	}
	topics := ns.topics(topic.Pattern)
	if topics[topic.Name] == nil {
		if topics[topic.Name] = map[*Subscriber]string{}; topic.Pattern {
			ns.listed = nil
		}
	}
	topics[topic.Name][s] = label
	return nil
}

// Unsubscribe ends a subscription, if there is one. Its messages that wait already stay.
func (s *Subscriber) Unsubscribe(topic Topic) {
	s.hub.mu.Lock()
	defer s.hub.mu.Unlock()
	s.unsubscribe(topic)
}

// REQUIRES: the lock of the hub is held.
func (s *Subscriber) unsubscribe(topic Topic) {
	if _, has := s.topics[topic]; !has {
		return
	}
	mu := &s.hub.mu
	delete(s.topics, topic)
	mu.subscribedBytes -= len(topic.Name) + itemBytes
	mu.subscriptions--
	ns := mu.namespaces[topic.Namespace]
	topics := ns.topics(topic.Pattern)
	if delete(topics[topic.Name], s); len(topics[topic.Name]) == 0 {
		if delete(topics, topic.Name); topic.Pattern {
			ns.listed = nil
		}
	}
	if len(ns.channels)+len(ns.patterns) == 0 {
		delete(mu.namespaces, topic.Namespace)
	}
}

// Close ends all subscriptions, and drops the messages that wait.
func (s *Subscriber) Close() {
	s.hub.mu.Lock()
	defer s.hub.mu.Unlock()
	for topic := range s.topics {
		s.unsubscribe(topic)
	}
	s.release(len(s.waiting))
}

// Ready returns a channel that has a value when messages may wait.
func (s *Subscriber) Ready() <-chan struct{} { return s.ready }

// Drain calls write with the messages that wait now, if there are any, and returns its error.
func (s *Subscriber) Drain(write func([]Delivery) error) error {
	mu := &s.hub.mu
	mu.Lock()
	taken := slices.Clip(s.waiting)
	s.taken = len(taken)
	mu.Unlock()
	if len(taken) == 0 {
		return nil
	}
	err := write(taken)
	mu.Lock()
	defer mu.Unlock()
	s.release(s.taken)
	return err
}

// REQUIRES: the lock of the hub is held.
func (s *Subscriber) add(d Delivery) {
	mu := &s.hub.mu
	if d.receivers++; d.receivers == 1 {
		mu.waitingBytes += sizeOf(d.Message)
	}
	mu.waitingBytes += itemBytes
	mu.behind[s] = struct{}{}
	s.waiting = append(s.waiting, d)
	if s.bytes += sizeOf(d.Message); s.bytes > maxSubscriberBytes {
		s.evict()
	}
	select {
	case s.ready <- struct{}{}:
	default:
	}
}

// release forgets the first n messages that wait.
// REQUIRES: the lock of the hub is held.
func (s *Subscriber) release(n int) {
	mu := &s.hub.mu
	for _, d := range s.waiting[:n] {
		if d.receivers--; d.receivers == 0 {
			mu.waitingBytes -= sizeOf(d.Message)
		}
		mu.waitingBytes -= itemBytes
		s.bytes -= sizeOf(d.Message)
	}
	// A copy, since the old array would keep the messages in memory, and a write may still read it.
	if s.waiting, s.taken = append([]Delivery(nil), s.waiting[n:]...), 0; len(s.waiting) == 0 {
		delete(mu.behind, s)
	}
}

// REQUIRES: the lock of the hub is held.
func (s *Subscriber) evict() {
	s.release(len(s.waiting))
	s.ended = true
	s.hub.slow.Inc()
	s.end(ErrTooSlow)
}
