package pubsub

import (
	"context"
	"math"
)

// NodesNamespace is a namespace that does not exist, so that no client can publish or subscribe in it. It has the channels that nodes use
// among themselves. A node of an older release has no receivers there.
const NodesNamespace = math.MaxUint32

// Request passes some bytes to the handlers that all nodes have for a name, at most once, and returns the sum of their results. It waits as
// Receipt.Receivers does.
func (h *Hub) Request(ctx context.Context, name string, payload []byte) int {
	return h.Publish(&Message{NamespaceId: NodesNamespace, Channel: []byte(name), Payload: payload}).Receivers(ctx)
}

// OnRequest sets the handler of this node for a name. It must not wait.
func (h *Hub) OnRequest(name string, handle func(payload []byte) int) {
	h.onRequest.Store(name, handle)
}

// handlerOf returns the handler for a message, or nil if that is no request.
func (h *Hub) handlerOf(m *Message) func([]byte) int {
	if m.GetNamespaceId() != NodesNamespace {
		return nil
	}
	found, _ := h.onRequest.Load(string(m.GetChannel()))
	handle, _ := found.(func([]byte) int)
	return handle
}
