package migration

import (
	"cmp"
	"context"
	"fmt"
	"maps"
	"slices"
	"time"

	"github.com/cespare/xxhash/v2"

	"github.com/kvasirdb/kvasir/client"
	"github.com/kvasirdb/kvasir/internal/core/topology"
	"github.com/kvasirdb/kvasir/internal/redis/database"
	"github.com/kvasirdb/kvasir/internal/sys/chans"
	"github.com/kvasirdb/kvasir/internal/tools/dump"
)

// expirySlack is by how much two expiries may differ, since they are read as times to live.
const expirySlack = 2 * time.Second

// unequal is a key whose entries in two stores differ.
type unequal struct {
	a, b *entry
	// contents is set if only these do. lacking is set if no namespace can have the key.
	contents, lacking bool
	// state is equal for equal states of a.
	state string
}

// differences yields those among some keys, a portion at a time. The entries are filled meanwhile.
func differences(ctx context.Context, a, b store, keys []string, yield func([]unequal) error) error {
	these, err := describe(ctx, a, keys)
	if err != nil {
		return err
	}
	those, err := describe(ctx, b, keys)
	if err != nil {
		return err
	}
	for from, to := range portions(these, those) {
		if err := cmp.Or(fill(ctx, these[from:to]), fill(ctx, those[from:to])); err != nil {
			return err
		}
		var found []unequal
		for i := from; i < to; i++ {
			if u, differ, err := differ(ctx, these[i], those[i]); err != nil {
				return err
			} else if differ {
				found = append(found, u)
			}
		}
		if err := yield(found); err != nil {
			return err
		}
	}
	return nil
}

func differ(ctx context.Context, a, b *entry) (u unequal, _ bool, _ error) {
	u = unequal{a: a, b: b, state: fmt.Sprint(a.kind, a.length)}
	u.lacking = a.excluded
	apart := time.Duration(min(max(a.expiresAt-b.expiresAt, b.expiresAt-a.expiresAt), 1<<40)) * time.Millisecond
	if a.refused != "" || b.refused != "" || a.kind != b.kind || apart > expirySlack {
		return u, true, nil
	}
	if u.contents = true; a.length != b.length && a.kind != "string" {
		return u, true, nil
	}
	var digests [2]string
	for i, e := range []*entry{a, b} {
		var err error
		digests[i], err = e.digest(ctx)
		if refusal, is := err.(dump.Refusal); is {
			e.refused = refusal
			return u, true, nil
		} else if err != nil {
			return u, false, err
		}
	}
	if digests[0] == digests[1] {
		return u, false, nil
	}
	u.state = fmt.Sprint(xxhash.Sum64String(digests[0]))
	return u, true, nil
}

// walk passes the keys of a to one function, and those that only b has to another. Keys that the Redis has no place for are only counted.
func walk(ctx context.Context, r *Redis, a, b store, ofA, onlyInB func([]string) error) (outside int, _ error) {
	within := func(yield func([]string) error) func([]string) error {
		return func(keys []string) error {
			before := len(keys)
			keys = slices.DeleteFunc(keys, func(key string) bool { return !r.has(key) })
			outside += before - len(keys)
			return yield(keys)
		}
	}
	if err := a.scan(ctx, within(ofA)); err != nil {
		return outside, err
	}
	err := b.scan(ctx, within(func(keys []string) error {
		entries, err := kinds(ctx, a, keys)
		if entries = slices.DeleteFunc(entries, func(e *entry) bool { return e.kind != absent }); err != nil || len(entries) == 0 {
			return err
		}
		return onlyInB(topology.Convert(entries, func(e *entry) string { return e.key }))
	}))
	return outside, err
}

// Difference is a key that is not the same in a Redis and a namespace.
type Difference struct {
	Database int
	Key      string
	How      string
	// Busy is set if Redis has changed the key between the attempts. A follower may just be behind then.
	Busy bool
	// Lacking is set if no namespace can have the key, and for a library of functions, whose name is Key.
	Lacking bool
}

// Comparison is the result of Compare.
type Comparison struct {
	// Keys counts those of Redis. Outside counts those of the namespace that belong to databases which were not compared.
	Keys, Different, Busy, Outside int
	// Stale, unless it is nil, says why the keys of Redis may be old.
	Stale error
	// Unfinished is set if a follower runs, or has not reached its end. Near expiries are then compared as that end will set them.
	Unfinished bool
}

// Keys that differ are compared again, so many times after such a pause, and up to so many together.
const (
	rechecks     = 3
	recheckPause = 400 * time.Millisecond
	maxSuspects  = 50_000
)

// Compare compares all keys, with their contents and expiries. progress gets the count so far.
func Compare(ctx context.Context, r *Redis, n Namespace, progress func(Comparison), found func(Difference)) (c Comparison, err error) {
	from := &redisStore{Redis: r}
	defer from.close()
	from.unfit = func(number int, key string, why error) error {
		c.Keys++
		c.Different++
		found(Difference{Database: number, Key: key, How: "cannot be compared: " + why.Error(), Lacking: true})
		return nil
	}
	// A suspect has the state in which it was first seen.
	suspects, busy := map[string]string{}, map[string]bool{}
	settle := func() error {
		for left := rechecks; left > 0 && len(suspects) > 0; left-- {
			chans.Await(ctx, time.After(recheckPause))
			before := suspects
			suspects = map[string]string{}
			for keys := range slices.Chunk(slices.Sorted(maps.Keys(before)), pageKeys) {
				if err := differences(ctx, from, n, keys, func(all []unequal) error {
					for _, u := range all {
						key := u.a.key
						if busy[key] = busy[key] || before[key] != u.state || u.a.refused == errChanged; left > 1 {
							suspects[key] = u.state
						} else {
							found(c.count(r, u, busy[key]))
						}
					}
					return nil
				}); err != nil {
					return err
				}
			}
		}
		clear(busy)
		return nil
	}
	check := func(keys []string) error {
		err := differences(ctx, from, n, keys, func(all []unequal) error {
			for _, u := range all {
				alike, err := u.differsInLastDigits(ctx)
				if err != nil {
					return err
				}
				if !alike {
					suspects[u.a.key] = u.state
				}
			}
			return nil
		})
		if progress(c); err == nil && len(suspects) >= maxSuspects {
			err = settle()
		}
		return err
	}
	c.Outside, err = walk(ctx, r, from, n, func(keys []string) error {
		c.Keys += len(keys)
		return check(keys)
	}, check)
	if err == nil {
		err = settle()
	}
	if err == nil {
		err = compareLibraries(ctx, from, n, func(name, how string) {
			c.Different++
			found(Difference{Key: name, How: how, Lacking: true})
		})
	}
	if err != nil {
		return c, err
	}
	gaps, err := r.Gaps(ctx)
	c.Stale = gaps.Stale
	_, absence := n.Client.Get(ctx, []byte(checkpointKey), client.Namespace(n.Name))
	c.Unfinished = absence == nil
	return c, err
}

// count counts a key of a Redis and a namespace, and describes it.
func (c *Comparison) count(r *Redis, u unequal, busy bool) Difference {
	number, key, _ := database.Split([]byte(u.a.key))
	d := Difference{Database: number + max(r.Database, 0), Key: string(key), Busy: busy, Lacking: u.lacking}
	if busy {
		c.Busy++
	} else {
		c.Different++
	}
	switch a, b := u.a, u.b; {
	case a.refused != "" || b.refused != "":
		d.How = "cannot be compared: " + string(cmp.Or(a.refused, b.refused))
	case b.kind == absent:
		d.How = "only in Redis"
	case a.kind == absent:
		d.How = "only in Kvasir"
	case a.kind != b.kind:
		d.How = fmt.Sprintf("a %s in Redis, and a %s in Kvasir", a.kind, b.kind)
	case !u.contents:
		d.How = fmt.Sprintf("expires %s in Redis, and %s in Kvasir", expiryText(a), expiryText(b))
	case a.kind == "string":
		d.How = "the values differ"
	case a.length != b.length:
		d.How = fmt.Sprintf("the %s has %d members in Redis, and %d in Kvasir", a.kind, a.length, b.length)
	case a.kind == "hash":
		d.How = "the fields of the hash differ, or their expiries"
	default:
		d.How = fmt.Sprintf("the members of the %s differ", a.kind)
	}
	return d
}

func expiryText(e *entry) string {
	if e.expiresAt == 0 {
		return "never"
	}
	return "at " + time.UnixMilli(e.expiresAt).UTC().Format(time.RFC3339)
}
