package client_test

import (
	"context"
	"errors"
	"iter"
	"strings"
	"testing"
	"time"

	"github.com/kvasirdb/kvasir/client"
)

func errorOf[T any](_ T, err error) error { return err }

func firstError[T any](all iter.Seq2[T, error]) error {
	for _, err := range all {
		return err
	}
	return nil
}

// An option that a method cannot honour is an error if the caller would otherwise get another result than it has asked for.
func TestOptionsAreNotIgnored(t *testing.T) {
	accounts(t, func(t *testing.T, c *client.Client, in client.CallOption) {
		ctx, k, v := t.Context(), []byte("k"), []byte("1")
		stored, err := c.Put(ctx, k, v, in)
		if err != nil {
			t.Fatal(err)
		}
		type o = client.CallOption
		puts, all, few := []client.Operation{{Key: k, Value: v}}, client.Range{}, client.Range{Limit: 1}
		inTransaction := func(opts ...o) func(*client.Transaction) error {
			return func(tx *client.Transaction) error { tx.Put(k, v, opts...); return nil }
		}
		same := func(old []byte) ([]byte, error) { return old, nil }
		hour, soon := client.TTL(time.Hour), time.Now().Add(time.Minute)
		for name, err := range map[string]error{
			"Batch with TTL":                 errorOf(c.Batch(ctx, puts, in, hour)),
			"Batch with ExpiresAt":           errorOf(c.Batch(ctx, puts, in, client.ExpiresAt(soon))),
			"Commit with TTL":                errorOf(c.Commit(ctx, puts, in, hour)),
			"Transaction with TTL":           c.Transaction(ctx, inTransaction(), in, hour),
			"Restore with TTL":               c.Restore(ctx, []client.Record{{Key: k, Version: stored.Version}}, in, hour),
			"Put with Until":                 errorOf(c.Put(ctx, k, v, in, client.Until(soon))),
			"Commit with W":                  errorOf(c.Commit(ctx, puts, in, client.W("all"))),
			"Increment with W":               errorOf(c.Increment(ctx, k, 0, in, client.W("3"))),
			"Append with W":                  errorOf(c.Append(ctx, k, nil, in, client.W("all"))),
			"Restore with W":                 c.Restore(ctx, []client.Record{{Key: k, Version: stored.Version}}, in, client.W("all")),
			"Get with IfAbsent":              errorOf(c.Get(ctx, k, in, client.IfAbsent())),
			"Get with FromTime":              errorOf(c.Get(ctx, k, in, client.FromTime(soon))),
			"GetAll with IfAbsent":           errorOf(c.GetAll(ctx, [][]byte{k}, in, client.IfAbsent())),
			"GetAll with FromReplica":        errorOf(c.GetAll(ctx, [][]byte{k}, in, client.FromReplica("node1"))),
			"Put with FromReplica":           errorOf(c.Put(ctx, k, v, in, client.FromReplica("node1"))),
			"Update with IfAbsent":           errorOf(c.Update(ctx, k, same, in, client.IfAbsent())),
			"Put with IfPresent":             errorOf(c.Put(ctx, k, v, in, client.IfVersion(client.Version{Timestamp: 1}), client.IfPresent())),
			"Transaction with IfAbsent":      c.Transaction(ctx, func(*client.Transaction) error { return nil }, in, client.IfAbsent()),
			"Transaction.Put with Namespace": c.Transaction(ctx, inTransaction(client.Namespace("default")), in),
			"Transaction.Put with W":         c.Transaction(ctx, inTransaction(client.W("all")), in),
			"TryLock with ExpiresAt":         errorOf(c.TryLock(ctx, []byte("l1"), time.Hour, in, client.ExpiresAt(soon))),
			"TryLock with IfPresent":         errorOf(c.TryLock(ctx, []byte("l2"), time.Hour, in, client.IfPresent())),
			"Scan with Share":                firstError(c.Scan(ctx, all, in, client.Share(0, 2))),
			"Scan with From":                 firstError(c.Scan(ctx, all, in, client.From([]byte("token")))),
			"Scan with MinVersion":           firstError(c.Scan(ctx, all, in, client.MinVersion(stored.Version))),
			"Scan with FromReplica":          firstError(c.Scan(ctx, all, in, client.FromReplica("node1"))),
			"DeleteRange with Share":         errorOf(c.DeleteRange(ctx, client.Deletion{Prefix: []byte("none")}, in, client.Share(0, 2))),
			"ReportRows with Share":          firstError(c.ReportRows(ctx, client.Report{}, client.RowOptions{}, in, client.Share(0, 2))),
			"ReportRows with MaxStaleness":   firstError(c.ReportRows(ctx, client.Report{MaxStaleness: -time.Second}, client.RowOptions{}, in)),
			"Watch with Limit":               firstError(c.Watch(ctx, few, in)),
			"Watch with FromStart":           firstError(c.Watch(ctx, all, in, client.FromTime(time.Now()), client.FromStart())),
			"Mirror with Limit":              errorOf(c.Mirror(ctx, few, in)),
			"Mirror with Until":              errorOf(c.Mirror(ctx, all, in, client.Until(soon))),
		} {
			if _, option, _ := strings.Cut(name, " with "); !errors.Is(err, client.ErrInvalidArgument) || !strings.Contains(err.Error(), option) {
				t.Errorf("%s: %v", name, err)
			}
		}
	})
}

// Programs pass the same options to all their calls. Those that mean nothing for a call do no harm.
func TestSharedOptions(t *testing.T) {
	accounts(t, func(t *testing.T, c *client.Client, in client.CallOption) {
		ctx, k := t.Context(), []byte("k")
		opts := []client.CallOption{in, client.TTL(time.Hour), client.W("quorum"), client.R("all"), client.Repair(client.RepairOff), client.WithoutRetries()}
		for i, err := range []error{
			errorOf(c.Put(ctx, k, []byte("1"), opts...)), errorOf(c.Get(ctx, k, opts...)), errorOf(c.Increment(ctx, k, 1, opts...)),
			errorOf(c.GetAll(ctx, [][]byte{k}, opts...)), firstError(c.Scan(ctx, client.Range{}, opts...)), errorOf(c.Delete(ctx, k, opts...)),
			errorOf(c.Batch(ctx, []client.Operation{{Key: k, TTL: time.Minute}, {Key: []byte("other"), Delete: true}}, opts...)),
			c.Transaction(ctx, func(tx *client.Transaction) error { tx.Put(k, nil, opts...); return nil }, opts...),
			errorOf(c.TryLock(ctx, []byte("lock"), time.Minute, opts...)), errorOf(c.DeleteRange(ctx, client.Deletion{All: true}, opts...)),
		} {
			if err != nil {
				t.Errorf("call %d: %v", i, err)
			}
		}
	})
}

// The errors of a lock that has ended speak of the lock, and its key is the one that it was acquired with.
func TestEndedLock(t *testing.T) {
	accounts(t, func(t *testing.T, c *client.Client, in client.CallOption) {
		ctx, key := context.Background(), []byte("job")
		lock, err := c.TryLock(ctx, key, time.Second, in)
		if err != nil {
			t.Fatal(err)
		}
		copy(key, "xyz")
		if err := lock.Renew(ctx); err != nil {
			t.Errorf("after the caller has reused the bytes of the key: %v", err)
		}
		time.Sleep(2 * time.Second)
		want := func(err error, text string) {
			t.Helper()
			if !errors.Is(err, client.ErrConflict) || !strings.HasPrefix(err.Error(), text) {
				t.Errorf("%v, want a conflict with %q", err, text)
			}
		}
		want(lock.Renew(ctx), `the lock "job" ended before it was renewed`)
		if err := lock.Keep(ctx); err == nil || !strings.HasPrefix(err.Error(), `the lock "job" may have ended`) {
			t.Errorf("Keep returns %v", err)
		}
		want(lock.Release(ctx), `the lock "job" ended before it was released`)
		if _, err := c.Put(ctx, []byte("job"), []byte("bob"), in, client.TTL(time.Hour)); err != nil {
			t.Fatal(err)
		}
		want(lock.Release(ctx), `the lock "job" ended before it was released, and is now held by "bob" until 2`)
	})
}

func TestBatchKeepsAnExactExpiry(t *testing.T) {
	accounts(t, func(t *testing.T, c *client.Client, conditional client.CallOption) {
		for _, in := range []client.CallOption{conditional, client.Namespace("default")} {
			ops := []client.Operation{
				{Key: []byte("near"), ExpiresAt: time.Date(2031, 1, 2, 3, 4, 5, 1e6, time.UTC)},
				{Key: []byte("far"), ExpiresAt: time.Date(9000, 1, 1, 0, 0, 0, 0, time.UTC)},
			}
			if _, err := c.Batch(t.Context(), ops, in); err != nil {
				t.Fatal(err)
			}
			for _, op := range ops {
				if got, err := c.Get(t.Context(), op.Key, in); err != nil || !got.ExpiresAt.Equal(op.ExpiresAt) {
					t.Errorf("%s expires at %s, want %s: %v", op.Key, got.ExpiresAt, op.ExpiresAt, err)
				}
			}
		}
	})
}
