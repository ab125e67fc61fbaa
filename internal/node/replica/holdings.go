package replica

import (
	"context"
	"slices"

	"github.com/kvasirdb/kvasir/internal/core/topology"
	"github.com/kvasirdb/kvasir/internal/node/storage"
	replicav1 "github.com/kvasirdb/kvasir/proto/kvasir/replica/v1"
)

// Holdings are the places in which a node had records, or had made promises, when it was asked. With this list
// nobody has to ask about each place, so the work depends on what is stored, not on the number of namespaces.
type Holdings struct {
	// Places is in order.
	Places []storage.Place
	// epoch is that of the node's topology at the time.
	epoch uint64
	// incomplete is set if the list may be incomplete: the node lost records to bit rot, or its topology changed
	// meanwhile.
	incomplete bool
}

// Lacked reports whether a node that is a replica of a place certainly had nothing there. Under another topology
// it may have handed the place over, or not have received it yet.
func (h *Holdings) Lacked(t *topology.Topology, p storage.Place, ns *topology.Namespace) bool {
	if h == nil || h.incomplete || h.epoch > t.Epoch || h.epoch < max(t.Ring[p.Vnode].ChangedEpoch, ns.ChangedEpoch) {
		return false
	}
	_, found := slices.BinarySearchFunc(h.Places, p, storage.Place.Compare)
	return !found
}

// AskHoldings asks a node for its places. The question selects those with records or with promises, of all vnodes
// or of one. call makes one call to the node. Errors are those of call.
func AskHoldings(ctx context.Context, question *replicav1.Held, call func(context.Context, *replicav1.Call) (*replicav1.Reply, error)) (*Holdings, error) {
	h := &Holdings{}
	for next := (storage.Place{Vnode: question.GetVnode()}); ; {
		reply, err := call(ctx, &replicav1.Call{Operation: &replicav1.Call_Held{Held: &replicav1.Held{
			Namespace: next.Namespace, Vnode: next.Vnode, Promised: question.GetPromised(), OneVnode: question.GetOneVnode(),
		}}})
		if err != nil {
			return nil, err
		}
		page := reply.GetHeld()
		for i, ns := range page.GetNamespaces()[:min(len(page.GetNamespaces()), len(page.GetVnodes()))] {
			next = storage.Place{Namespace: ns, Vnode: page.GetVnodes()[i]}
			h.Places = append(h.Places, next)
		}
		h.incomplete = h.incomplete || page.GetDamaged() || h.epoch != 0 && h.epoch != page.GetEpoch()
		h.epoch = page.GetEpoch()
		if !page.GetTruncated() || len(page.GetVnodes()) == 0 {
			return h, nil
		}
		if question.GetOneVnode() {
			next.Namespace++
		} else {
			next.Vnode++
		}
	}
}
