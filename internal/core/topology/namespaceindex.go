package topology

import (
	"cmp"
	"slices"
	"sort"
	"strings"
	"sync/atomic"

	"google.golang.org/protobuf/proto"

	topologyv1 "github.com/kvasirdb/kvasir/proto/kvasir/topology/v1"
)

// namespaceIndex is the index of a topology's namespaces. The next topology shares it, or derives
// its own from the differences, so that another namespace is cheap when there are thousands. Only
// more ever changes.
type namespaceIndex struct {
	// all is the topology's Namespaces, with room for more behind them.
	all []Namespace
	// more is how much of all's memory is in use by any topology. A later topology appends its
	// additional namespaces there.
	more *atomic.Int64
	// byName has the positions in all, in order of the names.
	byName []int32
	// encoded[i] is all[i] as a field of an encoded topologyv1.Topology.
	encoded []string
	// widths has one namespace for every pair of N and AlsoN.
	widths []*Namespace
	// err is why a namespace is not valid, or nil.
	err error
}

// of reports whether this is the index of some namespaces.
func (x *namespaceIndex) of(all []Namespace) bool {
	return x != nil && len(x.all) == len(all) && (len(all) == 0 || &x.all[0] == &all[0])
}

// with returns the namespaces with some more, whose identifiers are greater. The first call appends
// to the shared memory, where no other topology reads. Later calls copy.
func (x *namespaceIndex) with(more ...Namespace) []Namespace {
	was := int64(len(x.all))
	if room := cap(x.all) - len(x.all); room >= len(more) && x.more.CompareAndSwap(was, was+int64(len(more))) {
		return append(x.all, more...)
	}
	return append(slices.Clip(x.all), more...)
}

// AddNamespace adds a namespace to a draft. Its identifier is greater than those of the others.
func (t *Topology) AddNamespace(ns Namespace) {
	if t.namespaces.of(t.Namespaces) {
		t.Namespaces = t.namespaces.with(ns)
	} else {
		t.Namespaces = append(slices.Clip(t.Namespaces), ns)
	}
}

// next returns the index of other namespaces, in order of identifier.
func (x *namespaceIndex) next(all []Namespace) *namespaceIndex {
	if x.of(all) {
		return x
	}
	if x == nil || x.err != nil {
		x = &namespaceIndex{}
	}
	n := &namespaceIndex{all: all, more: x.more, encoded: make([]string, len(all))}
	same := 0 // how many at the beginning share their memory
	if len(x.all) > 0 && len(x.all) <= len(all) && &x.all[0] == &all[0] {
		same = len(x.all)
	} else {
		n.more = &atomic.Int64{}
		n.more.Store(int64(len(all)))
	}
	moved := make([]int32, len(x.all)) // the new positions, or -1
	var fresh []int32
	for i, j := 0, 0; i < len(x.all) || j < len(all); {
		switch {
		case i < len(x.all) && (i < same || j < len(all) && x.all[i] == all[j]):
			moved[i], n.encoded[j] = int32(j), x.encoded[i]
			i, j = i+1, j+1
		case i < len(x.all) && (j == len(all) || x.all[i].ID <= all[j].ID):
			moved[i] = -1
			i++
		default:
			fresh = append(fresh, int32(j))
			encoded, err := encodeField(fieldNamespaces, all[j].Proto())
			if n.encoded[j] = encoded; n.err == nil {
				n.err = cmp.Or(all[j].validate(), err)
			}
			j++
		}
	}
	n.order(x.byName, moved, fresh)
	n.findWidths(x.widths, fresh, slices.Contains(moved, -1))
	return n
}

// only returns the index of some of the namespaces, given by their positions in ascending order.
func (x *namespaceIndex) only(positions []int) *namespaceIndex {
	n := &namespaceIndex{all: make([]Namespace, len(positions)), more: &atomic.Int64{}, encoded: make([]string, len(positions)), byName: make([]int32, len(positions))}
	n.more.Store(int64(len(positions)))
	for i, at := range positions {
		n.all[i], n.encoded[i], n.byName[i] = x.all[at], x.encoded[at], int32(i)
	}
	slices.SortFunc(n.byName, func(a, b int32) int { return strings.Compare(n.all[a].Name, n.all[b].Name) })
	n.widths = widths(nil, n.all)
	return n
}

// fewChanges is up to how many new namespaces are inserted into the order of names one by one.
const fewChanges = 16

// order finds the order of names from the previous order, the new positions of its namespaces, and
// the positions of new ones.
func (x *namespaceIndex) order(was, moved, fresh []int32) {
	x.byName = make([]int32, 0, len(x.all))
	for _, i := range was {
		if moved[i] >= 0 {
			x.byName = append(x.byName, moved[i])
		}
	}
	if len(fresh) > fewChanges {
		x.byName = append(x.byName, fresh...)
		slices.SortFunc(x.byName, func(a, b int32) int { return strings.Compare(x.all[a].Name, x.all[b].Name) })
		return
	}
	for _, j := range fresh {
		i, _ := x.find(x.all[j].Name)
		x.byName = slices.Insert(x.byName, i, j)
	}
}

// find returns the position of a name in byName, or where it belongs.
func (x *namespaceIndex) find(name string) (int, bool) {
	return slices.BinarySearchFunc(x.byName, name, func(i int32, name string) int { return strings.Compare(x.all[i].Name, name) })
}

func (x *namespaceIndex) findWidths(was []*Namespace, fresh []int32, fewer bool) {
	if fewer {
		x.widths = widths(nil, x.all)
		return
	}
	x.widths = was
	for _, i := range fresh {
		x.widths = widths(x.widths, x.all[i:i+1])
	}
}

// widths adds a namespace to found for every pair of N and AlsoN that it lacks.
func widths(found []*Namespace, all []Namespace) []*Namespace {
	for i := range all {
		ns := &all[i]
		if !slices.ContainsFunc(found, func(o *Namespace) bool { return o.N == ns.N && o.AlsoN == ns.AlsoN && o.Placed() == ns.Placed() }) {
			found = append(slices.Clip(found), ns)
		}
	}
	return found
}

// fieldNamespaces is the number of the field Topology.namespaces.
const fieldNamespaces = 7

// Marshal encodes the result of Proto, at less cost if there are many namespaces or users.
func (t *Topology) Marshal() ([]byte, error) {
	pb := t.restProto()
	pb.Ring, pb.Partial, pb.Links = RingProto(t.Ring), t.Partial, Convert(t.Links, Link.Proto)
	b, err := proto.Marshal(pb)
	if err != nil {
		return nil, err
	}
	return t.Access.appendTo(append(b, strings.Join(t.namespaces.next(t.Namespaces).encoded, "")...)), nil
}

// Namespace returns the namespace of a name, or nil.
func (t *Topology) Namespace(name string) *Namespace {
	if !t.namespaces.of(t.Namespaces) { // t is being changed
		if i := slices.IndexFunc(t.Namespaces, func(ns Namespace) bool { return ns.Name == name }); i >= 0 {
			return &t.Namespaces[i]
		}
		return nil
	}
	if i, found := t.namespaces.find(name); found {
		return &t.Namespaces[t.namespaces.byName[i]]
	}
	return nil
}

// namespaceAt returns the position of the namespace with an identifier, or where it belongs. Each call of a replica asks several times,
// and slices.BinarySearchFunc would copy the namespaces that it compares.
func (t *Topology) namespaceAt(id uint32) (int, bool) {
	i := sort.Search(len(t.Namespaces), func(i int) bool { return t.Namespaces[i].ID >= id })
	return i, i < len(t.Namespaces) && t.Namespaces[i].ID == id
}

// NamespaceByID returns the namespace of an identifier, or nil.
func (t *Topology) NamespaceByID(id uint32) *Namespace {
	if i, found := t.namespaceAt(id); found {
		return &t.Namespaces[i]
	}
	return nil
}

// Widths returns one namespace for every pair of N and AlsoN in use, with places and without. All namespaces with the same
// pair use the same slots of a vnode.
func (t *Topology) Widths() []*Namespace {
	if t.namespaces.of(t.Namespaces) {
		return t.namespaces.widths
	}
	return widths(nil, t.Namespaces) // t is being changed
}

// Width returns the largest N in use, and at least one once the ring has formed.
func (t *Topology) Width() int {
	w := 0
	for _, ns := range t.Widths() {
		w = max(w, ns.Wide())
	}
	return w
}

// diffNamespaces returns the differences between the namespaces of two topologies.
func diffNamespaces(old, next *Topology) (changed []*topologyv1.Namespace, removed []uint32) {
	was, now := old.Namespaces, next.Namespaces
	if len(was) > 0 && len(was) <= len(now) && &was[0] == &now[0] {
		was, now = nil, now[len(was):] // some were added, and nothing else
	}
	for i, j := 0, 0; i < len(was) || j < len(now); {
		switch {
		case j == len(now) || i < len(was) && was[i].ID < now[j].ID:
			removed = append(removed, was[i].ID)
			i++
		case i < len(was) && was[i] == now[j]:
			i, j = i+1, j+1
		default:
			if i < len(was) && was[i].ID == now[j].ID {
				i++
			}
			changed = append(changed, now[j].Proto())
			j++
		}
	}
	return changed, removed
}

// patchNamespaces returns a topology's namespaces with some changed, new or removed.
func (t *Topology) patchNamespaces(changed []*topologyv1.Namespace, removed []uint32) ([]Namespace, error) {
	if len(changed)+len(removed) == 0 {
		return t.Namespaces, nil
	}
	fresh := make([]Namespace, 0, len(changed))
	replaced := make(map[uint32]bool, len(changed)+len(removed))
	for _, id := range removed {
		replaced[id] = true
	}
	for _, pb := range changed {
		ns, err := NamespaceFromProto(pb)
		if err != nil {
			return nil, err
		}
		fresh, replaced[ns.ID] = append(fresh, ns), true
	}
	ascending := func(a, b Namespace) int { return cmp.Compare(a.ID, b.ID) }
	slices.SortFunc(fresh, ascending)
	if n := len(t.Namespaces); len(removed) == 0 && t.namespaces.of(t.Namespaces) && (n == 0 || t.Namespaces[n-1].ID < fresh[0].ID) {
		return t.namespaces.with(fresh...), nil
	}
	out := make([]Namespace, 0, len(t.Namespaces)+len(fresh))
	for i := range t.Namespaces {
		if !replaced[t.Namespaces[i].ID] {
			out = append(out, t.Namespaces[i])
		}
	}
	out = append(out, fresh...)
	slices.SortFunc(out, ascending)
	return out, nil
}
