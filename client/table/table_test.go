package table_test

import (
	"errors"
	"fmt"
	"maps"
	"math/rand/v2"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"google.golang.org/protobuf/types/known/durationpb"

	"github.com/kvasirdb/kvasir/client"
	"github.com/kvasirdb/kvasir/client/kvasirtest"
	"github.com/kvasirdb/kvasir/client/table"
)

type user struct {
	ID          int
	Email, City string
	Age         int
}

var (
	byEmail = table.Index[user]{Name: "email", Unique: true, Key: func(u user) table.Key {
		if u.Email == "" {
			return nil
		}
		return table.Key{u.Email}
	}}
	byCity = table.Index[user]{Name: "city", Key: func(u user) table.Key { return table.Key{u.City, u.Age} }}
)

func must[T any](result T, err error) T {
	if err != nil {
		panic(err)
	}
	return result
}

func want(t *testing.T, what string, err, wanted error) {
	t.Helper()
	if !errors.Is(err, wanted) {
		t.Fatalf("%s: %v, want %v", what, err, wanted)
	}
}

func start(t *testing.T, partition string) (*client.Client, *kvasirtest.Clock) {
	t.Parallel()
	c, clock := kvasirtest.New(t, client.WithNamespace("app"), client.WithTimeout(time.Minute))
	want(t, "create", c.CreateNamespace(t.Context(), "app", client.NamespaceSettings{Conditional: true, Partition: partition}), nil)
	return c, clock
}

func open(t *testing.T, c *client.Client, indexes ...table.Index[user]) *table.Table[user] {
	return must(table.Open(t.Context(), c, table.Schema[user]{Name: "user", Key: func(u user) table.Key { return table.Key{u.ID} }, Indexes: indexes}))
}

// allPages returns the records of a query, and checks that only the last page is short.
func allPages(t *testing.T, users *table.Table[user], q table.Query) (all []user) {
	for token := ""; ; {
		page, next, err := users.Page(t.Context(), q, token)
		if err != nil || next != "" && len(page) != q.Limit {
			t.Fatalf("%+v: %v, %q, %v", q, page, next, err)
		}
		if all, token = append(all, page...), next; next == "" {
			return all
		}
	}
}

func drawUser(rng *rand.Rand) user {
	return user{ID: rng.IntN(12) - 3, Email: []string{"", "a", "a#", "a b", "b", "c"}[rng.IntN(6)], City: []string{"", "x", "x-y"}[rng.IntN(3)], Age: rng.IntN(4)}
}

func TestAgainstAMap(t *testing.T) {
	for _, partition := range []string{"none", "shards:4", "prefix:#:2", "key"} {
		t.Run(partition, func(t *testing.T) {
			c, _ := start(t, partition)
			ctx, users := t.Context(), open(t, c, byEmail, byCity)
			rng, model := rand.New(rand.NewPCG(1, 2)), map[int]user{}
			for range 100 {
				writeAndCompare(t, users, model, rng)
				q, wanted := drawQuery(model, rng)
				if got := allPages(t, users, q); !slices.Equal(got, wanted) {
					t.Fatalf("pages of %+v: %v, want %v", q, got, wanted)
				}
				if partition == "key" { // it has no scans in transactions
					continue
				}
				want(t, "list", c.Transaction(ctx, func(tx *client.Transaction) error {
					got, err := users.In(tx).List(ctx, q)
					if err == nil && !slices.Equal(got, wanted[:min(len(wanted), q.Limit)]) {
						t.Fatalf("list of %+v: %v, want %v", q, got, wanted)
					}
					return err
				}), nil)
			}
			want(t, "check", errors.Join(users.CheckIndex(ctx, "email"), users.CheckIndex(ctx, "city")), nil)
		})
	}
}

func writeAndCompare(t *testing.T, users *table.Table[user], model map[int]user, rng *rand.Rand) {
	ctx, u := t.Context(), drawUser(rng)
	owner, isTaken := user{}, false
	for _, other := range model {
		if other.Email == u.Email && u.Email != "" {
			owner, isTaken = other, true
		}
	}
	if found, err := users.Find(ctx, "email", u.Email); found != owner || errors.Is(err, client.ErrNotFound) == isTaken {
		t.Fatalf("find %q: %v, %v, want %v", u.Email, found, err, owner)
	}
	old, exists := model[u.ID]
	if found, err := users.Get(ctx, u.ID); found != old || errors.Is(err, client.ErrNotFound) == exists {
		t.Fatalf("get %d: %v, %v, want %v", u.ID, found, err, old)
	}
	var refusal error
	if isTaken && owner.ID != u.ID {
		refusal = table.ErrDuplicate
	}
	switch rng.IntN(5) {
	case 0:
		want(t, "delete", users.Delete(ctx, u.ID), nil)
		delete(model, u.ID)
		return
	case 1:
		if exists {
			refusal = table.ErrExists
		}
		want(t, "insert", users.Insert(ctx, u), refusal)
	default:
		want(t, "put", users.Put(ctx, u), refusal)
	}
	if refusal == nil {
		model[u.ID] = u
	}
}

func drawQuery(model map[int]user, rng *rand.Rand) (q table.Query, wanted []user) {
	city, from, before := drawUser(rng).City, rng.IntN(2), 1+rng.IntN(4)
	q = table.Query{Index: "city", Match: table.Key{city}, From: table.Key{from}, Before: table.Key{before}, Limit: 1 + rng.IntN(3), Reverse: rng.IntN(2) == 0}
	for _, id := range slices.Sorted(maps.Keys(model)) {
		if u := model[id]; u.City == city && from <= u.Age && u.Age < before {
			wanted = append(wanted, u)
		}
	}
	slices.SortStableFunc(wanted, func(a, b user) int { return a.Age - b.Age })
	if q.Reverse {
		slices.Reverse(wanted)
	}
	return q, wanted
}

func TestATransactionContinuesAfterARefusal(t *testing.T) {
	c, _ := start(t, "none")
	ctx, users := t.Context(), open(t, c, byEmail, byCity)
	want(t, "transaction", c.Transaction(ctx, func(tx *client.Transaction) error {
		in := users.In(tx)
		want(t, "first", in.Insert(ctx, user{ID: 1, Email: "a"}), nil)
		want(t, "same e-mail", in.Insert(ctx, user{ID: 2, Email: "a"}), table.ErrDuplicate)
		want(t, "free the e-mail", in.Put(ctx, user{ID: 1, Email: "b"}), nil)
		return in.Insert(ctx, user{ID: 3, Email: "a"})
	}), nil)
	if got := allPages(t, users, table.Query{Limit: 1}); !slices.Equal(got, []user{{ID: 1, Email: "b"}, {ID: 3, Email: "a"}}) {
		t.Errorf("the table has %v", got)
	}
	want(t, "check", errors.Join(users.CheckIndex(ctx, "email"), users.CheckIndex(ctx, "city")), nil)
}

func TestEntriesExpireWithTheirRecord(t *testing.T) {
	c, clock := start(t, "prefix:#:2")
	ctx, users := t.Context(), open(t, c, byEmail)
	want(t, "insert", users.Insert(ctx, user{ID: 1, Email: "a"}, client.TTL(time.Hour)), nil)
	want(t, "put", users.Put(ctx, user{ID: 1, Email: "b"}), nil)
	want(t, "insert", users.Insert(ctx, user{ID: 2, Email: "c"}, client.TTL(time.Hour)), nil)
	want(t, "keep for ever", users.Put(ctx, user{ID: 2, Email: "c"}, client.TTL(client.Never)), nil)
	users = open(t, c, byEmail, byCity)
	want(t, "add", users.AddIndex(ctx, "city"), nil)
	want(t, "check", errors.Join(users.CheckIndex(ctx, "email"), users.CheckIndex(ctx, "city")), nil)
	clock.Advance(2 * time.Hour)
	want(t, "the e-mail of the expired record", users.Insert(ctx, user{ID: 3, Email: "b"}), nil)
	want(t, "the e-mail of the other one", users.Insert(ctx, user{ID: 4, Email: "c"}), table.ErrDuplicate)
	want(t, "check", errors.Join(users.CheckIndex(ctx, "email"), users.CheckIndex(ctx, "city")), nil)
}

func TestAnIndexIsAddedWhileTheTableIsInUse(t *testing.T) {
	c, _ := start(t, "prefix:#:2")
	ctx, outdated, users := t.Context(), open(t, c), open(t, c, byCity)
	var writers sync.WaitGroup
	for id := range 100 {
		writers.Go(func() { _ = outdated.Insert(ctx, user{ID: id}) }) // counted below
	}
	writers.Wait()
	_, _, err := users.Page(ctx, table.Query{Index: "city"}, "")
	want(t, "a page before", err, table.ErrIndexNotReady)
	for i, writer := range []*table.Table[user]{outdated, outdated, users, users} {
		writers.Go(func() {
			for n := range 50 {
				err := writer.Put(ctx, user{ID: 4*n + i, City: fmt.Sprint(n % 3)})
				if err != nil && (writer == users || !errors.Is(err, table.ErrOutdatedSchema)) {
					t.Error(err)
				}
			}
		})
	}
	want(t, "add", users.AddIndex(ctx, "city"), nil)
	writers.Wait()
	want(t, "check", users.CheckIndex(ctx, "city"), nil)
	records, indexed := allPages(t, users, table.Query{Limit: 70}), allPages(t, users, table.Query{Index: "city", Limit: 70})
	if len(records) < 150 || len(indexed) != len(records) {
		t.Errorf("the table has %d records, and the index %d", len(records), len(indexed))
	}
	want(t, "an outdated write", outdated.Delete(ctx, 1), table.ErrOutdatedSchema)
	want(t, "drop", outdated.DropIndex(ctx, "city"), nil)
	want(t, "a write after the drop", outdated.Delete(ctx, 1), nil)
	for entry := range c.Scan(ctx, client.Range{Prefix: []byte("user.city#")}) {
		t.Fatalf("the entry %q is left", entry.Key)
	}
}

func TestAUniqueIndexOverDuplicates(t *testing.T) {
	c, _ := start(t, "none")
	ctx, before, users := t.Context(), open(t, c), open(t, c, byEmail)
	for _, changed := range []int{1, 2} { // one of them has the entry, and the other one must not delete it
		want(t, "put", errors.Join(before.Put(ctx, user{ID: 1, Email: "a"}), before.Put(ctx, user{ID: 2, Email: "a"})), nil)
		want(t, "add", users.AddIndex(ctx, "email"), table.ErrDuplicate)
		_, err := users.Find(ctx, "email", "a")
		want(t, "find", err, table.ErrIndexNotReady)
		owner := must(c.Get(ctx, []byte("user.email#a#"))).Value
		want(t, "change", users.Put(ctx, user{ID: changed, Email: "b"}), nil)
		_, err = c.Get(ctx, []byte("user.email#a#"))
		if wasOwner := strings.HasSuffix(string(owner), fmt.Sprint(changed, "#")); wasOwner != errors.Is(err, client.ErrNotFound) {
			t.Errorf("the entry of %q, after user %d has changed: %v", owner, changed, err)
		}
		want(t, "add again", errors.Join(users.AddIndex(ctx, "email"), users.CheckIndex(ctx, "email"), users.DropIndex(ctx, "email")), nil)
	}
}

func TestCheckIndexFindsDamage(t *testing.T) {
	c, _ := start(t, "none")
	ctx, users := t.Context(), open(t, c, byEmail)
	want(t, "put", users.Put(ctx, user{ID: 1, Email: "a"}), nil)
	entry := []byte("user.email#a#")
	for what, damage := range map[string]func(){
		"a missing entry": func() { must(c.Delete(ctx, entry)) },
		"a further entry": func() { must(c.Put(ctx, []byte("user.email#b#"), must(c.Get(ctx, entry)).Value)) },
		"an expiry":       func() { must(c.SetTTL(ctx, entry, time.Hour)) },
	} {
		damage()
		want(t, what, users.CheckIndex(ctx, "email"), table.ErrIndexDamaged)
		want(t, "repair", errors.Join(users.DropIndex(ctx, "email"), users.AddIndex(ctx, "email"), users.CheckIndex(ctx, "email")), nil)
	}
}

func TestImportedRecordsNeedAddIndex(t *testing.T) {
	c, _ := start(t, "none")
	ctx := t.Context()
	must(c.Put(ctx, []byte("user#00000000000000000001#"), []byte(`{"ID":1,"Email":"a"}`)))
	users := open(t, c, byEmail)
	_, err := users.Find(ctx, "email", "a")
	want(t, "find", err, table.ErrIndexNotReady)
	want(t, "add", users.AddIndex(ctx, "email"), nil)
	if found := must(users.Find(ctx, "email", "a")); found.ID != 1 {
		t.Errorf("found %v", found)
	}
}

func TestProtobuf(t *testing.T) {
	c, _ := start(t, "none")
	ctx := t.Context()
	durations := must(table.Open(ctx, c, table.Schema[*durationpb.Duration]{
		Name: "duration", Namespace: "redis", Key: func(d *durationpb.Duration) table.Key { return table.Key{d.GetSeconds()} },
	}))
	for _, d := range []time.Duration{0, 1500 * time.Millisecond} { // the first one is stored as no bytes
		want(t, "insert", durations.Insert(ctx, durationpb.New(d)), nil)
		if got := must(durations.Get(ctx, int(d.Seconds()))).AsDuration(); got != d {
			t.Errorf("%s, want %s", got, d)
		}
	}
	if stored := must(c.Get(ctx, []byte("duration#00000000000000000001#"), client.Namespace("redis"))).Value; stored[0] != 1<<3 {
		t.Errorf("the value %q does not begin with field 1", stored)
	}
}

func TestMistakes(t *testing.T) {
	c, _ := start(t, "none")
	ctx, users := t.Context(), open(t, c, byEmail, byCity)
	key := func(u user) table.Key { return table.Key{u.Email} }
	opening := func(schema table.Schema[user]) error { _, err := table.Open(ctx, c, schema); return err }
	second := func(_ user, err error) error { return err }
	for what, err := range map[string]error{
		"a name with a separator": opening(table.Schema[user]{Name: "a#b", Key: key}),
		"no key":                  opening(table.Schema[user]{Name: "a"}),
		"an index twice":          opening(table.Schema[user]{Name: "a", Key: key, Indexes: []table.Index[user]{byCity, byCity}}),
		"a key without parts":     second(users.Get(ctx)),
		"an unknown index":        second(users.Find(ctx, "name", "a")),
		"an index of several":     second(users.Find(ctx, "city", "a")),
		"a key that JSON changes": must(table.Open(ctx, c, table.Schema[user]{Name: "b", Key: key})).Put(ctx, user{Email: "\xff"}),
	} {
		want(t, what, err, client.ErrInvalidArgument)
	}
	notUnique := table.Index[user]{Name: "email", Key: byEmail.Key}
	want(t, "another kind of index", open(t, c, notUnique, byCity).Put(ctx, user{}), table.ErrOutdatedSchema)
	if err := opening(table.Schema[user]{Name: "a", Key: key, Namespace: "default"}); err == nil || !strings.Contains(err.Error(), "kvctl namespace set") {
		t.Errorf("in a plain namespace: %v", err)
	}
}
