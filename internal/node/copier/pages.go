package copier

import (
	"bytes"
	"context"
	"errors"
	"slices"
	"sync"

	"golang.org/x/sync/errgroup"

	"github.com/kvasirdb/kvasir/client"
	"github.com/kvasirdb/kvasir/internal/client/clientopt"
	"github.com/kvasirdb/kvasir/internal/core/metamorphic"
	"github.com/kvasirdb/kvasir/internal/core/mutant"
	"github.com/kvasirdb/kvasir/internal/core/partition"
	"github.com/kvasirdb/kvasir/internal/core/topology"
	"github.com/kvasirdb/kvasir/internal/core/varint"
	"github.com/kvasirdb/kvasir/internal/redis/collection"
)

// The key of a page has the partition key of its collection, so it changes with the rule. A change of a page does not name the collection,
// and RENAME may have moved that since. So the target has an index with the owner of each collection, and all pages of a collection are in
// the partition of that owner (rule 9).

// pageMover gives pages their keys in the target.
type pageMover struct {
	*copier
	// known caches the index, by the identifiers of collections.
	known struct {
		sync.Mutex
		byID map[string]placement
	}
}

// collectionsAtOnce is how many collections are placed concurrently, so that their entries share rounds.
const collectionsAtOnce = 64

var maxKnown = metamorphic.Limit("copier.maxKnown", 1<<14, 2)

// placement is an entry of the index. It has the version of the owner page that it is from.
type placement struct {
	// owner is nil if there is no entry. leaving is set while some pages may still be in the partition of that key.
	owner, leaving []byte
	version        client.Version
}

// indexKey returns the key of a collection's entry. It is that of a page without an owner, which the sweeper deletes after the switch.
func (m *pageMover) indexKey(id []byte) []byte {
	other := topology.Convert(id, func(b byte) byte { return ^b })
	return m.target.Partition.PageKey(other, other, partition.OwnerPage+1)
}

// place returns some records with their keys in the target, apart from the pages that are not needed.
func (m *pageMover) place(ctx context.Context, records []*copied) (placed []*copied, err error) {
	if !mutant.On("notes-taken-for-pages") { // they have no owner, and the source cannot be asked for one during a hold
		records = slices.DeleteFunc(records, func(r *copied) bool { return collection.IsNote(r.Key) })
	}
	if m.target.Partition != partition.None {
		if err := m.followOwners(ctx, records); err != nil {
			return nil, err
		}
	}
	for _, r := range records {
		if !partition.IsPage(r.Key) {
			placed = append(placed, r)
			continue
		}
		id, number := partition.SplitPageKey(r.Key)
		p := placement{owner: []byte{}}
		if m.target.Partition != partition.None && partition.IsTimer(r.Key) {
			p.owner = r.Value // a deletion names no owner, so the timer stays until the sweeper finds that its hash has another
		} else if m.target.Partition != partition.None {
			if p, err = m.lookUp(ctx, id); err == nil && p.owner == nil && !r.Deleted {
				p, err = m.askSource(ctx, id, r.Key)
			}
		}
		if err != nil {
			return nil, err
		}
		if p.owner != nil {
			r.Key, placed = m.target.Partition.PageKey(p.owner, id, number), append(placed, r)
		}
	}
	return placed, nil
}

// followOwners places the collections whose owner pages are among some records. A collection has only one live owner page.
func (m *pageMover) followOwners(ctx context.Context, records []*copied) error {
	group, ctx := errgroup.WithContext(ctx)
	group.SetLimit(collectionsAtOnce)
	for _, r := range records {
		if !partition.IsPage(r.Key) || r.Deleted {
			continue
		}
		if id, number := partition.SplitPageKey(r.Key); number == partition.OwnerPage {
			group.Go(func() error {
				_, err := m.follow(ctx, id, r)
				return err
			})
		}
	}
	return group.Wait()
}

// askSource places a collection whose owner page has not been copied yet. It has no owner if it is garbage. The answer may be later than
// the watermark. That does not move the horizon: only conversions move pages, and their last watermark follows all that the source has served.
func (m *pageMover) askSource(ctx context.Context, id, page []byte) (placement, error) {
	key := m.source.Partition.PageKey(page, id, partition.OwnerPage)
	v, err := m.get(ctx, m.from, m.source, key)
	if err == nil && mutant.On("notes-taken-for-pages") && !m.scanning() {
		err = m.readAhead(ctx)
	}
	if err != nil || v.Value == nil {
		return placement{}, err
	}
	return m.follow(ctx, id, copiedOf(key, v.Value, false, v.Receipt.Version, v.ExpiresAt))
}

// get returns a page, which has no value if it is absent.
func (m *pageMover) get(ctx context.Context, c *client.Client, ns *topology.Namespace, key []byte) (v client.Value, _ error) {
	err := m.insist(ctx, func(ctx context.Context) (err error) {
		if v, err = c.Get(ctx, key, client.Namespace(ns.Name), clientopt.Raw()); errors.Is(err, client.ErrNotFound) {
			return nil
		}
		return err
	})
	return v, err
}

// lookUp returns the entry of a collection. It completes a move that an earlier copier has begun.
func (m *pageMover) lookUp(ctx context.Context, id []byte) (placement, error) {
	m.known.Lock()
	p, isKnown := m.known.byID[string(id)]
	m.known.Unlock()
	if isKnown {
		return p, nil
	}
	v, err := m.get(ctx, m.own, m.target, m.indexKey(id))
	if err != nil {
		return placement{}, err
	}
	p, in := placement{version: v.Receipt.Version}, varint.Reader{Rest: v.Value}
	if v.Value != nil {
		p.owner, p.leaving = in.Bytes(), in.Rest
	}
	return m.settle(ctx, id, p)
}

// follow places a collection by one of its owner pages, unless it was placed by a later one.
func (m *pageMover) follow(ctx context.Context, id []byte, ownerPage *copied) (placement, error) {
	old, err := m.lookUp(ctx, id)
	p := placement{owner: bytes.Clone(ownerPage.Value), version: client.Version{Timestamp: ownerPage.Timestamp, Incarnation: ownerPage.Incarnation}}
	if err != nil || old.owner != nil && old.version.Compare(p.version) >= 0 {
		return old, err
	}
	if _, same := m.target.Partition.OfAll([][]byte{old.owner, p.owner}); !same && !mutant.On("renamed-pages-stay") {
		p.leaving = old.owner
	}
	if err := m.save(ctx, id, p); err != nil {
		return p, err
	}
	return m.settle(ctx, id, p)
}

func (m *pageMover) save(ctx context.Context, id []byte, p placement) error {
	value := append(varint.AppendBytes(nil, p.owner), p.leaving...)
	return m.store(ctx, []*copied{{Key: m.indexKey(id), Value: value, Timestamp: p.version.Timestamp, Incarnation: p.version.Incarnation}}, false)
}

// settle moves the pages that a collection has left behind, and remembers its entry.
func (m *pageMover) settle(ctx context.Context, id []byte, p placement) (_ placement, err error) {
	for token := []byte(nil); len(p.leaving) > 0; {
		var page []client.Record
		if err := m.insist(ctx, func(ctx context.Context) (err error) {
			var next []byte
			if page, next, err = m.own.ScanPage(ctx, client.Range{Prefix: partition.PagePrefix(id)}, token, client.Namespace(m.target.Name), clientopt.Raw()); err == nil {
				token = next
			}
			return err
		}); err != nil {
			return p, err
		}
		page = slices.DeleteFunc(page, func(r client.Record) bool {
			_, left := m.target.Partition.OfAll([][]byte{r.Key, p.leaving})
			return !left
		})
		if err := m.move(ctx, page, p.owner); err != nil {
			return p, err
		}
		if len(token) == 0 {
			p.leaving = nil
			if err := m.save(ctx, id, p); err != nil {
				return p, err
			}
		}
	}
	m.known.Lock()
	defer m.known.Unlock()
	if m.known.byID == nil || len(m.known.byID) >= maxKnown {
		m.known.byID = map[string]placement{}
	}
	m.known.byID[string(id)] = p
	return p, nil
}

// move stores pages in the partition of an owner, and then deletes them where they were.
func (m *pageMover) move(ctx context.Context, pages []client.Record, owner []byte) error {
	moved, deleted := topology.Convert(pages, copiedOfRecord), topology.Convert(pages, copiedOfRecord)
	for i, page := range pages {
		id, number := partition.SplitPageKey(page.Key)
		moved[i].Key, deleted[i].Deleted, deleted[i].Value = m.target.Partition.PageKey(owner, id, number), true, nil
	}
	if err := m.store(ctx, moved, false); err != nil {
		return err
	}
	return m.store(ctx, deleted, false)
}
