package pubsub

// Signals are messages of nodes to each other. They travel in a namespace that does not exist.
const signalNamespace = 0

// Signal passes some bytes to the handlers of all nodes, at most once. It does not wait.
func (h *Hub) Signal(payload []byte) {
	h.Publish(&Message{NamespaceId: signalNamespace, Payload: payload})
}

// OnSignal sets the handler of this node, which must not wait.
func (h *Hub) OnSignal(handle func(payload []byte)) { h.onSignal.Store(&handle) }
