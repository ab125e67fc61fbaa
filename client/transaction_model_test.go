package client_test

import (
	"errors"
	"fmt"
	"maps"
	"math/rand/v2"
	"slices"
	"strconv"
	"testing"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials/insecure"

	"github.com/kvasirdb/kvasir/client"
	adminv1 "github.com/kvasirdb/kvasir/proto/kvasir/admin/v1"
)

// Random transactions read, scan, write and increment a few keys, and do the same to a map.
func TestTransactionsAgainstAMap(t *testing.T) {
	withRules(t, func(t *testing.T, c *client.Client) {
		const seed = 1
		ctx, rng, stored := t.Context(), rand.New(rand.NewPCG(seed, 2)), map[string]int64{}
		for n := range 120 {
			model, isMet, calls := maps.Clone(stored), true, 0
			var steps []string
			err := c.Transaction(ctx, func(tx *client.Transaction) error {
				calls++
				for range 1 + rng.IntN(7) {
					key, number := fmt.Sprintf("%c/%d", "aab"[rng.IntN(3)], rng.IntN(3)), rng.Int64N(7)-3
					switch verb := []string{"put", "delete", "get", "scan", "scan", "add", "add", "add"}[rng.IntN(8)]; verb {
					case "put":
						tx.Put([]byte(key), strconv.AppendInt(nil, number, 10))
						model[key] = number
					case "delete":
						tx.Delete([]byte(key))
						delete(model, key)
					case "add":
						least := rng.Int64N(9) - 7
						tx.Increment([]byte(key), number, client.IfAtLeast(least), client.IfAtMost(least+12))
						isMet = isMet && least <= model[key] && model[key] <= least+12
						model[key] += number
					case "get":
						v, err := tx.Get(ctx, []byte(key))
						want, found := model[key]
						if isMet && (found == errors.Is(err, client.ErrNotFound) || (found && string(v.Value) != fmt.Sprint(want))) {
							t.Errorf("seed %d, transaction %d: after %q, %s is %q, %v; want %v", seed, n, steps, key, v.Value, err, model)
						}
					case "scan":
						got, want, err := scanBoth(t, rng, tx, model)
						if isMet && (err != nil || !slices.Equal(got, want)) {
							t.Errorf("seed %d, transaction %d: after %q, a scan has %q, %v; want %q", seed, n, steps, got, err, want)
						}
					}
					steps = append(steps, fmt.Sprint(model))
				}
				return nil
			})
			if calls != 1 || (isMet && err != nil) || (!isMet && !errors.Is(err, client.ErrConflict)) {
				t.Fatalf("seed %d, transaction %d: %v after %d calls, conditions met: %t, %q", seed, n, err, calls, isMet, steps)
			}
			if isMet {
				stored = model
			}
			now := map[string]int64{}
			for rec, err := range c.Scan(ctx, client.Range{}, client.NoSnapshot()) {
				if err != nil {
					t.Fatal(err)
				}
				now[string(rec.Key)], _ = strconv.ParseInt(string(rec.Value), 10, 64)
			}
			if !maps.Equal(now, stored) {
				t.Fatalf("seed %d, transaction %d: the keys are %v after %q; want %v", seed, n, now, steps, stored)
			}
		}
	}, "prefix:/:1", "none", "shards:8")
}

func scanBoth(t *testing.T, rng *rand.Rand, tx *client.Transaction, model map[string]int64) (got, want []string, _ error) {
	r, options := client.Range{Prefix: []byte("a/"), Start: fmt.Append(nil, "a/", rng.IntN(2)), Limit: rng.IntN(4)}, []client.CallOption{}
	for _, key := range slices.Sorted(maps.Keys(model)) {
		if key >= string(r.Start) && key < "b" {
			want = append(want, fmt.Sprint(key, "=", model[key]))
		}
	}
	if rng.IntN(2) == 0 {
		options = append(options, client.Reverse())
		slices.Reverse(want)
	}
	if r.Limit > 0 {
		want = want[:min(len(want), r.Limit)]
	}
	records, err := tx.Scan(t.Context(), r, options...)
	for _, rec := range records {
		got = append(got, fmt.Sprintf("%s=%s", rec.Key, rec.Value))
	}
	return got, want, err
}

// Somebody changes a key between the scan of a transaction and its commit.
func TestScannedRangesConflict(t *testing.T) {
	withRules(t, func(t *testing.T, c *client.Client) {
		ctx, n := t.Context(), 0
		put := func(key string) { mustPut(t, c, key, "v") }
		remove := func(key string) { _, _ = c.Delete(ctx, []byte(key)) }
		retime := func(key string) { _, _ = c.SetTTL(ctx, []byte(key), time.Hour) }
		for name, test := range map[string]struct {
			change       func(key string)
			key          string
			limit, calls int
		}{
			"a key appears":            {put, "/in/3", 0, 2},
			"a value changes":          {put, "/in/2", 0, 2},
			"a key goes":               {remove, "/in/4", 0, 2},
			"an expiry changes":        {retime, "/in/4", 0, 2},
			"a key beside the range":   {put, "/out", 0, 1},
			"a key before the limit":   {put, "/in/1", 1, 2},
			"a key after the limit":    {put, "/in/3", 1, 1},
			"a key in a range's spare": {put, "/in/5", 3, 2},
		} {
			for _, written := range []string{"/sum", "/in/9", "other/sum"} {
				n++
				account, calls := fmt.Sprint(n), 0
				put(account + "/in/2")
				put(account + "/in/4")
				err := c.Transaction(ctx, func(tx *client.Transaction) error {
					_, err := tx.Scan(ctx, client.Range{Prefix: []byte(account + "/in/"), Limit: test.limit})
					if calls++; calls == 1 {
						test.change(account + test.key)
					}
					tx.Put([]byte(account+written), nil)
					return err
				})
				if err != nil || calls != test.calls {
					t.Errorf("%s, with a write of %s: %v after %d calls, want %d", name, written, err, calls, test.calls)
				}
			}
		}
	}, "prefix:/:1", "none", "shards:8")
}

func TestLimitsOfScansInTransactions(t *testing.T) {
	scan := func(c *client.Client, ranges ...client.Range) error {
		return c.Transaction(t.Context(), func(tx *client.Transaction) error {
			for _, r := range ranges {
				_, _ = tx.Scan(t.Context(), r)
			}
			tx.Put([]byte("written"), nil)
			return nil
		})
	}
	a, b := client.Range{Prefix: []byte("a/")}, client.Range{Prefix: []byte("b/")}
	withRules(t, func(t *testing.T, c *client.Client) {
		hasAnyRange := t.Name() != "TestLimitsOfScansInTransactions/prefix:/:1"
		for _, ranges := range [][]client.Range{{a, b}, {{}}} {
			if err := scan(c, ranges...); (err == nil) != hasAnyRange || (err != nil && reasonOf(err) != "NOT_ONE_PARTITION") {
				t.Errorf("%+v: %v", ranges, err)
			}
		}
		var ops []client.Operation
		for i := range 1001 {
			ops = append(ops, client.Operation{Key: fmt.Append(nil, "a/", i)})
		}
		if _, err := c.Batch(t.Context(), ops); err != nil {
			t.Fatal(err)
		}
		if err := scan(c, a); !errors.Is(err, client.ErrInvalidArgument) {
			t.Errorf("1,001 records: %v", err)
		}
		if err := scan(c, client.Range{Prefix: a.Prefix, Limit: 1000}); err != nil {
			t.Errorf("1,000 records: %v", err)
		}
	}, "prefix:/:1", "none", "shards:8")
	if err := scan(clientOf(t, "default"), a); reasonOf(err) != "NOT_CONDITIONAL" {
		t.Errorf("a plain namespace: %v", err)
	}
}

// The amount of an increment comes from a key that changes before the commit. The refusal of the old amount does not count.
func TestUnmetBoundAfterAStaleRead(t *testing.T) {
	withRules(t, func(t *testing.T, c *client.Client) {
		ctx, calls := t.Context(), 0
		mustPut(t, c, "price", "30")
		mustPut(t, c, "balance", "20")
		buy := func(tx *client.Transaction) error {
			v, err := tx.Get(ctx, []byte("price"))
			if calls++; calls == 1 {
				mustPut(t, c, "price", "15")
			}
			price, _ := strconv.ParseInt(string(v.Value), 10, 64)
			tx.Increment([]byte("balance"), -price, client.IfAtLeast(price))
			return err
		}
		if err := c.Transaction(ctx, buy); err != nil || calls != 2 {
			t.Errorf("%v after %d calls", err, calls)
		}
		e, _ := errors.AsType[*client.Error](c.Transaction(ctx, buy))
		if e == nil || !e.Is(client.ErrConflict) || string(e.Key) != "balance" || string(e.Present.Value) != "5" || calls != 3 {
			t.Errorf("%+v after %d calls", e, calls)
		}
	}, "none")
}

func TestScansOfAReadOnlyNamespace(t *testing.T) {
	withRules(t, func(t *testing.T, c *client.Client) {
		ctx := t.Context()
		mustPut(t, c, "a/1", "in")
		mustPut(t, c, "b/1", "out")
		makeReadOnly(t, c)
		err := c.Transaction(ctx, func(tx *client.Transaction) error {
			records, _ := tx.Scan(ctx, client.Range{Prefix: []byte("a/")})
			v, err := tx.Get(ctx, []byte("b/1"))
			if len(records) != 1 || string(v.Value) != "out" {
				t.Errorf("%+v and %q", records, v.Value)
			}
			return err
		})
		if err != nil {
			t.Error(err)
		}
	}, "prefix:/:1", "none", "shards:8")
}

func makeReadOnly(t *testing.T, c *client.Client) {
	cc, err := grpc.NewClient(endpoints[0], grpc.WithTransportCredentials(insecure.NewCredentials()))
	if err != nil {
		t.Fatal(err)
	}
	defer cc.Close()
	request := &adminv1.UpdateNamespaceRequest{Name: namespaceOf(t), Settings: &adminv1.NamespaceSettings{ReadOnly: new(true)}}
	if _, err := adminv1.NewControlServiceClient(cc).UpdateNamespace(t.Context(), request); err != nil {
		t.Fatal(err)
	}
	for !errors.Is(err, client.ErrReadOnly) {
		if _, err = c.Put(t.Context(), []byte("z/1"), nil); err != nil && !errors.Is(err, client.ErrReadOnly) {
			t.Fatal(err)
		}
	}
}
