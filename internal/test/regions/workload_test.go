package regions

import (
	"errors"
	"fmt"
	"math/rand/v2"
	"reflect"
	"slices"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/kvasirdb/kvasir/client"
)

// workload writes and reads keys in several places, and remembers what each may hold. The keys in use change with time, so that earlier
// ones come to rest, and their tombstones are removed.
type workload struct {
	t       *testing.T
	began   time.Time
	stopped atomic.Bool
	clients sync.WaitGroup
	mu      sync.Mutex
	keys    map[string]*keyHistory
	done    int
}

type keyHistory struct {
	// latest is the greatest acknowledged version, and deleted its kind. latestAt has that version for each place.
	latest   client.Version
	deleted  bool
	latestAt map[string]client.Version
	// deletions is how many have begun, and unsure how many of them were not acknowledged.
	deletions, unsure int
}

func newWorkload(t *testing.T) *workload {
	return &workload{t: t, began: time.Now(), keys: map[string]*keyHistory{}}
}

// start adds a client. Its reads must return all earlier writes of its place.
func (w *workload) start(place string, c *client.Client, seed uint64, opts ...client.CallOption) {
	rng := rand.New(rand.NewPCG(seed, 0))
	w.clients.Go(func() {
		defer c.Close()
		for ; !w.stopped.Load(); time.Sleep(time.Duration(rng.IntN(600)) * time.Millisecond) {
			newest := int(time.Since(w.began)/time.Second) + 10
			switch key := fmt.Sprint(newest - rng.IntN(10)); rng.IntN(8) {
			case 0:
				_, _ = c.SetTTL(w.t.Context(), []byte(key), time.Duration(1+rng.IntN(100))*time.Hour, opts...) // the places must agree on it
			case 1:
				w.read(place, c, key, opts)
			case 2:
				w.read(place, c, fmt.Sprint(rng.IntN(newest)), opts)
			default:
				w.write(place, c, key, rng.IntN(3) == 0, opts)
			}
		}
	})
}

func (w *workload) with(key string, f func(*keyHistory)) {
	w.mu.Lock()
	defer w.mu.Unlock()
	if w.keys[key] == nil {
		w.keys[key] = &keyHistory{latestAt: map[string]client.Version{}, deleted: true}
	}
	f(w.keys[key])
}

func (w *workload) write(place string, c *client.Client, key string, deletes bool, opts []client.CallOption) {
	var r client.Receipt
	var err error
	if opts = append(slices.Clip(opts), client.WithoutRetries()); deletes {
		w.with(key, func(h *keyHistory) { h.deletions, h.unsure = h.deletions+1, h.unsure+1 })
		r, err = c.Delete(w.t.Context(), []byte(key), opts...)
	} else {
		r, err = c.Put(w.t.Context(), []byte(key), fmt.Appendf(nil, "%s %s", place, time.Since(w.began)), opts...)
	}
	if err != nil {
		return
	}
	w.with(key, func(h *keyHistory) {
		if w.done++; deletes {
			h.unsure--
		}
		if r.Version.Compare(h.latest) > 0 {
			h.latest, h.deleted = r.Version, deletes
		}
		if r.Version.Compare(h.latestAt[place]) > 0 {
			h.latestAt[place] = r.Version
		}
	})
}

func (w *workload) read(place string, c *client.Client, key string, opts []client.CallOption) {
	var least client.Version
	w.with(key, func(h *keyHistory) { least = h.latestAt[place] })
	v, err := c.Get(w.t.Context(), []byte(key), opts...)
	w.with(key, func(h *keyHistory) {
		if err == nil && v.Receipt.Version.Compare(least) < 0 || errors.Is(err, client.ErrNotFound) && h.deletions == 0 && least != (client.Version{}) {
			w.t.Errorf("after %s, %s reads version %v of key %s, and had acknowledged %v", time.Since(w.began), place, v.Receipt.Version, key, least)
		}
	})
}

func (w *workload) stop() {
	w.stopped.Store(true)
	w.clients.Wait()
}

// check checks that all places have the same records, and the latest write of each key.
func (w *workload) check(places ...map[string]client.Record) {
	w.t.Helper()
	if w.t.Logf("%d writes of %d keys", w.done, len(w.keys)); w.done < len(w.keys) {
		w.t.Error("too few writes have succeeded")
	}
	for key, h := range w.keys {
		got, found := places[0][key]
		switch {
		case found && got.Version.Compare(h.latest) < 0:
			w.t.Errorf("key %s has version %v after %v (a deletion: %t)", key, got.Version, h.latest, h.deleted)
		case !found && !h.deleted && h.unsure == 0:
			w.t.Errorf("key %s has lost version %v", key, h.latest)
		}
		for i, other := range places {
			if !reflect.DeepEqual(other[key], got) {
				w.t.Errorf("key %s is %+v in place 0, and %+v in place %d", key, got, other[key], i)
			}
		}
	}
}
