package handoff

import (
	"cmp"
	"encoding/json"
	"errors"
	"fmt"
	"maps"
	"slices"
	"sync"

	"github.com/kvasirdb/kvasir/internal/core/mutant"
	"github.com/kvasirdb/kvasir/internal/core/topology"
	"github.com/kvasirdb/kvasir/internal/node/storage"
)

// metaAssignments is the store's key for the assignments, metaPulled the one for their progress.
const (
	metaAssignments = "assignments"
	metaPulled      = "pulled"
)

// assignment is a vnode that the node has to be filled with, as it is stored.
type assignment struct {
	Vnode uint32 `json:"vnode"`
	// Namespace is set if the assignment is for one namespace only: its N or quorums change, or the node is a
	// reporting node.
	Namespace uint32 `json:"namespace,omitempty"`
	// Epoch is the epoch in which the vnode began to move here (topology.Slot.Since), the node got the copy
	// (topology.Copy.Since), or the change of the namespace began.
	Epoch uint64 `json:"epoch"`
	// OldNodeLost is set if the slot's old node was declared lost. If only that node had confirmed the epoch that opened the
	// vnode, this no longer counts.
	OldNodeLost bool `json:"alone,omitempty"`
	// Keep is set if the node already holds the vnode, and only needs what other slots have.
	Keep     bool `json:"keep,omitempty"`
	Complete bool `json:"complete,omitempty"`
}

// before reports whether b replaces a: it is a later assignment of the same place, or the old node of the slot was
// declared lost since.
func (a assignment) before(b assignment) bool {
	return a.Epoch < b.Epoch || a.Epoch == b.Epoch && !a.OldNodeLost && b.OldNodeLost
}

func (a assignment) place() storage.Place {
	return storage.Place{Namespace: a.Namespace, Vnode: a.Vnode}
}

// Assignments are the vnodes that a node has to be filled with. Each was wiped once, before the node applied the epoch
// that assigned it. It accepts no writes until that epoch has passed its barrier, and is filled until it is complete.
// If the old node is declared lost, the vnode keeps its records, but is closed again until that epoch has passed its
// barrier.
type Assignments struct {
	store *storage.Store
	// writing is a lock that is held while assignments are written to disk: it holds a value while it is free.
	writing chan struct{}
	mu      struct {
		sync.Mutex
		// byPlace has namespace 0 for assignments of whole slots.
		byPlace map[storage.Place]assignment
		// open are the places that accept records, with namespace 0 for all that use the slot.
		open     map[storage.Place]bool
		progress map[storage.Place]progress
		pulled   []pulled
		// ingesting counts the files that are being ingested, by vnode. ended is signalled when one ends.
		ingesting map[uint32]int
		ended     *sync.Cond
	}
}

// pulled is the progress of an assignment with the records that one source has of a namespace.
type pulled struct {
	Vnode     uint32 `json:"vnode"`
	Assigned  uint32 `json:"assigned,omitempty"` // assignment.Namespace
	Epoch     uint64 `json:"epoch"`
	Namespace uint32 `json:"namespace"`
	Source    uint64 `json:"source"`
	// From is the first key that is missing.
	From []byte `json:"from,omitempty"`
	Done bool   `json:"done,omitempty"`
}

func (p pulled) of(a assignment) bool {
	return p.Vnode == a.Vnode && p.Assigned == a.Namespace && p.Epoch == a.Epoch
}

// errReassigned ends the filling of a vnode whose assignment was replaced or withdrawn.
var errReassigned = errors.New("the vnode was reassigned meanwhile")

// pulled returns the first key that is still missing of a source's records, or that none is.
func (a *Assignments) pulled(as assignment, namespace uint32, source uint64) (from []byte, done bool) {
	a.mu.Lock()
	defer a.mu.Unlock()
	for _, p := range a.mu.pulled {
		if p.of(as) && p.Namespace == namespace && p.Source == source {
			return p.From, p.Done
		}
	}
	return nil, false
}

// storeStreamed calls store to store records of an assignment, and notes the progress with their source on disk, unless done is
// set: complete notes that. If the place was reassigned, it calls drop instead, since the place may have been wiped.
// Storing may last. Only a topology that reassigns the place waits for it.
func (a *Assignments) storeStreamed(as assignment, namespace uint32, source uint64, from []byte, done bool, store func() error, drop func()) error {
	end, err := a.begin(as)
	if err != nil {
		drop()
		return err
	}
	err = store()
	end()
	if err != nil {
		return err
	}
	<-a.writing
	defer func() { a.writing <- struct{}{} }()
	all := a.all()
	if all[as.place()] != as {
		return errReassigned
	}
	a.mu.Lock()
	next := slices.DeleteFunc(slices.Clone(a.mu.pulled), func(p pulled) bool {
		now, ok := all[storage.Place{Namespace: p.Assigned, Vnode: p.Vnode}]
		return !ok || !p.of(now) || now.Complete || p.of(as) && p.Namespace == namespace
	})
	next = append(next, pulled{as.Vnode, as.Namespace, as.Epoch, namespace, source, from, done})
	a.mu.pulled = next
	a.mu.Unlock()
	if done {
		return nil
	}
	b, err := json.Marshal(next)
	if err != nil {
		panic(err) // it always encodes
	}
	return a.store.SetMeta(metaPulled, b)
}

// begin keeps the vnode of an assignment from being wiped until end is called.
func (a *Assignments) begin(as assignment) (end func(), _ error) {
	<-a.writing
	defer func() { a.writing <- struct{}{} }()
	a.mu.Lock()
	defer a.mu.Unlock()
	if a.mu.byPlace[as.place()] != as {
		return nil, errReassigned
	}
	a.mu.ingesting[as.Vnode]++
	return func() {
		a.mu.Lock()
		defer a.mu.Unlock()
		if a.mu.ingesting[as.Vnode]--; a.mu.ingesting[as.Vnode] == 0 {
			delete(a.mu.ingesting, as.Vnode)
		}
		a.mu.ended.Broadcast()
	}, nil
}

// waitForIngests waits until no file is being ingested into vnodes.
// REQUIRES: a.writing is held, so that no ingestion begins.
func (a *Assignments) waitForIngests(vnodes ...uint32) {
	a.mu.Lock()
	defer a.mu.Unlock()
	for _, v := range vnodes {
		for a.mu.ingesting[v] > 0 {
			a.mu.ended.Wait()
		}
	}
}

// progress is what this process has done for an assignment.
type progress struct {
	records, bytes uint64
	waitsFor       string
	// filled has the namespaces that need nothing more, by their identifiers, with the ChangedEpoch that they had.
	filled map[uint32]uint64
}

// noteFilled notes that an assignment has all that it needs of a namespace, if the assignment still holds.
func (a *Assignments) noteFilled(as assignment, ns *topology.Namespace) {
	a.mu.Lock()
	defer a.mu.Unlock()
	if a.mu.byPlace[as.place()] != as {
		return
	}
	p := a.mu.progress[as.place()]
	if p.filled == nil {
		p.filled = map[uint32]uint64{}
	}
	p.filled[ns.ID] = ns.ChangedEpoch
	a.mu.progress[as.place()] = p
}

// isFilled reports whether noteFilled was called for a namespace that has not changed since.
func (a *Assignments) isFilled(as assignment, ns *topology.Namespace) bool {
	a.mu.Lock()
	defer a.mu.Unlock()
	epoch, ok := a.mu.progress[as.place()].filled[ns.ID]
	return ok && epoch == ns.ChangedEpoch
}

// LoadAssignments reads the assignments that a store keeps. Errors are those of the store.
func LoadAssignments(store *storage.Store) (*Assignments, error) {
	a := &Assignments{store: store, writing: make(chan struct{}, 1)}
	a.writing <- struct{}{}
	a.mu.ingesting, a.mu.ended = map[uint32]int{}, sync.NewCond(&a.mu)
	a.mu.byPlace, a.mu.open, a.mu.progress = map[storage.Place]assignment{}, map[storage.Place]bool{}, map[storage.Place]progress{}
	var list []assignment
	if err := cmp.Or(load(store, metaAssignments, &list), load(store, metaPulled, &a.mu.pulled)); err != nil {
		return nil, err
	}
	for _, as := range list {
		a.mu.byPlace[as.place()] = as
	}
	return a, nil
}

// load decodes what a store keeps under a key, if anything.
func load(store *storage.Store, key string, into any) error {
	b, err := store.Meta(key)
	if errors.Is(err, storage.ErrNotFound) {
		return nil
	}
	if err != nil {
		return err
	}
	if err := json.Unmarshal(b, into); err != nil {
		return fmt.Errorf("%w: %s: %w", storage.ErrCorrupt, key, err)
	}
	return nil
}

// Prepare wipes the places that a topology newly assigns to a node, once for every assignment, and returns when that is
// on disk. Only then can a place be opened: records of an earlier assignment must be gone before the first write. After
// a crash the topology can be older than the assignments. They then stay.
func (a *Assignments) Prepare(self uint64, next *topology.Topology) error {
	known := a.all()
	changed := false
	for p, as := range assigned(self, next) {
		changed = changed || known[p].before(as)
	}
	if !changed {
		return nil // most topologies assign nothing to this node, and need not wait for the disk
	}
	<-a.writing
	defer func() { a.writing <- struct{}{} }()
	all := a.all()
	var vnodes []uint32
	var places []storage.Place
	fresh := false
	for p, as := range assigned(self, next) {
		known := all[p]
		if !known.before(as) {
			continue
		}
		all[p], fresh = as, true
		switch {
		case known.Epoch == as.Epoch: // its records stay
		case p.Namespace == 0:
			vnodes = append(vnodes, p.Vnode)
		case !as.Keep:
			places = append(places, p)
		}
	}
	if !fresh {
		return nil
	}
	if mutant.On("no-wipe") {
		places, vnodes = nil, nil
	}
	for _, p := range places {
		a.waitForIngests(p.Vnode)
	}
	a.waitForIngests(vnodes...)
	// Single places go first: a restart repeats everything until the assignments are on disk, with the vnodes.
	if err := a.store.Wipe(places); err != nil {
		return err
	}
	var namespaces []uint32
	for i := range next.Namespaces {
		namespaces = append(namespaces, next.Namespaces[i].ID)
	}
	if err := a.store.WipeVnodes(namespaces, vnodes, metaAssignments, encodeAssignments(all)); err != nil {
		return err
	}
	a.replace(all)
	return nil
}

// assigned returns the assignments of a topology for a node.
func assigned(self uint64, t *topology.Topology) map[storage.Place]assignment {
	out := map[storage.Place]assignment{}
	for v, slot := range t.Incoming(self) {
		s := t.Ring[v].Slots[slot]
		as := assignment{Vnode: v, Epoch: s.Since, OldNodeLost: s.Phase == topology.WriteNewReadNone}
		out[as.place()] = as
	}
	for i := range t.Ring {
		for _, c := range t.Ring[i].Copies {
			if c.Node == self && c.State == topology.Filling {
				as := assignment{Vnode: uint32(i), Namespace: c.Namespace, Epoch: c.Since}
				out[as.place()] = as
			}
		}
	}
	for i := range t.Namespaces {
		ns := &t.Namespaces[i]
		if ns.Change == 0 {
			continue
		}
		for v := range t.Ring {
			for j, s := range t.Slots(uint32(v), ns.Wide()) {
				if filled, keep := ns.Filled(j); filled && (s.Write[0] == self || s.Write[1] == self) {
					as := assignment{Vnode: uint32(v), Namespace: ns.ID, Epoch: ns.Since, Keep: keep}
					out[as.place()] = as
				}
			}
		}
	}
	return out
}

// Settle deletes the assignments that a topology no longer has. Those of later epochs stay, since after a crash the
// topology can be older than they are.
func (a *Assignments) Settle(self uint64, t *topology.Topology) error {
	if len(a.all()) == 0 {
		return nil
	}
	<-a.writing
	defer func() { a.writing <- struct{}{} }()
	all := a.all()
	now := assigned(self, t)
	before := len(all)
	maps.DeleteFunc(all, func(p storage.Place, as assignment) bool {
		_, ok := now[p]
		return !ok && as.Epoch <= t.Epoch
	})
	if len(all) == before {
		return nil
	}
	if err := a.store.SetMeta(metaAssignments, encodeAssignments(all)); err != nil {
		return err
	}
	a.replace(all)
	return nil
}

// complete marks a vnode as filled, and returns when that is on disk.
func (a *Assignments) complete(done assignment) error {
	<-a.writing
	defer func() { a.writing <- struct{}{} }()
	all := a.all()
	if all[done.place()] != done {
		return nil // it was reassigned
	}
	a.updateProgress(done, func(p *progress) { p.filled = nil })
	done.Complete = true
	all[done.place()] = done
	if err := a.store.SetMeta(metaAssignments, encodeAssignments(all)); err != nil {
		return err
	}
	a.replace(all)
	return nil
}

// Open reports whether a vnode that was assigned in an epoch accepts records of a namespace. Until then writes do not
// count here. So enough of the other replicas have the writes of that epoch for the reads of the epoch before to find
// them. A complete vnode has been open, perhaps before a restart.
func (a *Assignments) Open(namespace, vnode uint32, assigned uint64) bool {
	a.mu.Lock()
	defer a.mu.Unlock()
	own := storage.Place{Namespace: namespace, Vnode: vnode}
	for _, p := range []storage.Place{own, {Vnode: vnode}} {
		if as, ok := a.mu.byPlace[p]; ok && as.Epoch == assigned && (as.Complete || a.mu.open[own] || a.mu.open[p]) {
			return true
		}
	}
	return false
}

// Sweep removes the records of places that the node no longer needs. It checks that while no assignment can begin: a
// place that is being assigned is left to Prepare.
func (a *Assignments) Sweep(needed func(storage.Place) bool) (swept []storage.Place, _ error) {
	<-a.writing
	defer func() { a.writing <- struct{}{} }()
	held, err := a.store.Held()
	if err != nil {
		return nil, err
	}
	all := a.all()
	for _, p := range held {
		_, own := all[p]
		_, whole := all[storage.Place{Vnode: p.Vnode}]
		if !own && !whole && !needed(p) {
			swept = append(swept, p)
		}
	}
	if len(swept) == 0 {
		return nil, nil
	}
	for _, p := range swept {
		a.waitForIngests(p.Vnode)
	}
	return swept, a.store.Wipe(swept)
}

// open opens a vnode for records of a namespace, if the assignment still holds.
func (a *Assignments) open(as assignment, namespace uint32) {
	a.mu.Lock()
	defer a.mu.Unlock()
	if a.mu.byPlace[as.place()] == as {
		a.mu.open[storage.Place{Namespace: namespace, Vnode: as.Vnode}] = true
	}
}

func (a *Assignments) all() map[storage.Place]assignment {
	a.mu.Lock()
	defer a.mu.Unlock()
	return maps.Clone(a.mu.byPlace)
}

// replace replaces all assignments, and closes the places that were reassigned.
func (a *Assignments) replace(all map[storage.Place]assignment) {
	a.mu.Lock()
	defer a.mu.Unlock()
	old := a.mu.byPlace
	a.mu.byPlace = all
	same := func(p storage.Place) bool {
		n, ok := all[p]
		return ok && n.Epoch == old[p].Epoch && n.OldNodeLost == old[p].OldNodeLost
	}
	maps.DeleteFunc(a.mu.open, func(p storage.Place, _ bool) bool { return !same(p) && !same(storage.Place{Vnode: p.Vnode}) })
	maps.DeleteFunc(a.mu.progress, func(p storage.Place, _ progress) bool { return !same(p) })
}

func (a *Assignments) updateProgress(as assignment, change func(*progress)) {
	a.mu.Lock()
	defer a.mu.Unlock()
	p := a.mu.progress[as.place()]
	change(&p)
	a.mu.progress[as.place()] = p
}

// Filling is the state of an assignment.
type Filling struct {
	Vnode uint32
	// Namespace is set if it is for one namespace only.
	Namespace uint32
	Epoch     uint64
	Complete  bool
	// Closed is set while the node accepts no records of the vnode.
	Closed bool
	// Records and Bytes were stored since the process started.
	Records, Bytes uint64
	// WaitsFor is why it has to wait, or "".
	WaitsFor string
}

// Fillings returns all assignments in order of vnode.
func (a *Assignments) Fillings() []Filling {
	a.mu.Lock()
	defer a.mu.Unlock()
	opened := make(map[uint32]bool, len(a.mu.open)) // vnodes, for some namespace
	for p := range a.mu.open {
		opened[p.Vnode] = true
	}
	out := make([]Filling, 0, len(a.mu.byPlace))
	for _, as := range inOrder(a.mu.byPlace) {
		p := a.mu.progress[as.place()]
		f := Filling{Vnode: as.Vnode, Namespace: as.Namespace, Epoch: as.Epoch, Complete: as.Complete, Records: p.records, Bytes: p.bytes}
		if !as.Complete {
			f.WaitsFor = p.waitsFor
			f.Closed = !as.Keep && !a.mu.open[as.place()] && (as.Namespace != 0 || !opened[as.Vnode])
		}
		out = append(out, f)
	}
	return out
}

// inOrder returns assignments in order of vnode and namespace.
func inOrder(all map[storage.Place]assignment) []assignment {
	return slices.SortedFunc(maps.Values(all), func(a, b assignment) int {
		return cmp.Or(cmp.Compare(a.Vnode, b.Vnode), cmp.Compare(a.Namespace, b.Namespace))
	})
}

func encodeAssignments(all map[storage.Place]assignment) []byte {
	b, err := json.Marshal(inOrder(all))
	if err != nil {
		panic(err) // numbers always encode
	}
	return b
}
