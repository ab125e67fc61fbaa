package client_test

import (
	"errors"
	"testing"
	"time"

	"github.com/kvasirdb/kvasir/client"
	"github.com/kvasirdb/kvasir/internal/test/harness/slow"
)

func TestTransaction(t *testing.T) {
	slow.Test(t)
	t.Cleanup(conditionalCluster())
	ctx, a, b := t.Context(), []byte("a"), []byte("b")
	c, err := client.New(ctx, endpoints, client.WithNamespace("playground"))
	if err != nil {
		t.Fatal(err)
	}
	defer c.Close()
	set := func(value string) {
		t.Helper()
		if _, err := c.Commit(ctx, []client.Operation{{Key: a, Value: []byte(value), TTL: time.Hour}, {Key: b, Value: []byte(value)}}); err != nil {
			t.Fatal(err)
		}
	}
	want := func(t *testing.T, values string) []client.Value {
		t.Helper()
		got, err := c.GetAll(ctx, [][]byte{a, b})
		if err != nil || string(got[0].Value)+","+string(got[1].Value) != values {
			t.Fatalf("%+v, %v; want %s", got, err, values)
		}
		return got
	}
	t.Run("reads are of one moment, and conditions of the commit", func(t *testing.T) {
		set("1")
		calls := 0
		err := c.Transaction(ctx, func(tx *client.Transaction) error {
			first, _ := tx.Get(ctx, a)
			if calls++; calls == 1 {
				set("2")
			}
			second, err := tx.Get(ctx, b)
			if err == nil && string(first.Value) != string(second.Value) {
				t.Errorf("call %d reads %q and %q", calls, first.Value, second.Value)
			}
			if calls == 2 {
				set("3")
			}
			tx.Put(b, append(first.Value, '+'))
			return nil // even if a read has failed
		})
		if want(t, "3,3+"); err != nil || calls != 3 {
			t.Errorf("%v after %d calls", err, calls)
		}
	})
	t.Run("it reads its own writes", func(t *testing.T) {
		set("1")
		before := want(t, "1,1")[0].ExpiresAt
		err := c.Transaction(ctx, func(tx *client.Transaction) error {
			tx.Put(a, []byte("2"), client.TTL(client.KeepTTL))
			tx.Delete(b)
			if v, err := tx.Get(ctx, a); string(v.Value) != "2" || !v.ExpiresAt.Equal(before) {
				t.Errorf("%+v, %v", v, err)
			}
			if _, err := tx.Get(ctx, b); !errors.Is(err, client.ErrNotFound) {
				t.Errorf("after a delete: %v", err)
			}
			return nil
		})
		if got := want(t, "2,"); err != nil || got[1].Value != nil || !got[0].ExpiresAt.Equal(before) {
			t.Errorf("%+v, %v", got, err)
		}
	})
	t.Run("errors write nothing", func(t *testing.T) {
		set("1")
		own := errors.New("own")
		if err := c.Transaction(ctx, func(tx *client.Transaction) error { tx.Delete(a); return own }); err != own {
			t.Errorf("the error of the function: %v", err)
		}
		if err := c.Transaction(ctx, func(tx *client.Transaction) error { tx.Put(a, nil, client.IfAbsent()); return nil }); !errors.Is(err, client.ErrInvalidArgument) {
			t.Errorf("a put with a condition: %v", err)
		}
		if _, err := c.Batch(ctx, []client.Operation{{Key: a, Increment: true, By: 1}}); !errors.Is(err, client.ErrInvalidArgument) {
			t.Errorf("an increment in a batch: %v", err)
		}
		_, err := c.Commit(ctx, []client.Operation{{Key: a, Delete: true}, {Key: b, Check: true, If: client.IfAbsent()}})
		if e, ok := errors.AsType[*client.Error](err); !ok || !errors.Is(err, client.ErrConflict) || string(e.Key) != "b" || string(e.Present.Value) != "1" {
			t.Errorf("a condition that is not met: %+v", err)
		}
		want(t, "1,1")
	})
	t.Run("an identifier of the caller", func(t *testing.T) {
		set("1")
		id := client.RequestID("transfer 17", time.Now())
		for range 2 {
			if done, err := c.Commit(ctx, []client.Operation{{Key: a, Increment: true, By: -1}, {Key: b, Increment: true, By: 1}}, id); err != nil || done.Numbers[1] != 2 {
				t.Errorf("%+v, %v", done, err)
			}
		}
		want(t, "0,2")
	})
}
