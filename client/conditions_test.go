package client_test

import (
	"context"
	"errors"
	"fmt"
	"hash/crc32"
	"math"
	"testing"
	"time"

	"github.com/kvasirdb/kvasir/client"
	"github.com/kvasirdb/kvasir/internal/transport/kverror"
	adminv1 "github.com/kvasirdb/kvasir/proto/kvasir/admin/v1"
)

// withRules runs a test in a conditional namespace of each partition rule.
func withRules(t *testing.T, test func(t *testing.T, c *client.Client), rules ...string) {
	t.Cleanup(cluster())
	for _, rule := range rules {
		t.Run(rule, func(t *testing.T) {
			name := namespaceOf(t)
			createNamespace(name, &adminv1.NamespaceSettings{Conditional: new(true), Partition: &rule})
			test(t, clientOf(t, name))
		})
	}
}

func namespaceOf(t *testing.T) string {
	return fmt.Sprint("test", crc32.ChecksumIEEE([]byte(t.Name())))
}

func clientOf(t *testing.T, namespace string) *client.Client {
	c, err := client.New(t.Context(), endpoints, client.WithNamespace(namespace))
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { c.Close() })
	return c
}

func mustPut(t *testing.T, c *client.Client, key, value string, opts ...client.CallOption) {
	t.Helper()
	if _, err := c.Put(t.Context(), []byte(key), []byte(value), opts...); err != nil {
		t.Fatal(err)
	}
}

func reasonOf(err error) string {
	if e, ok := errors.AsType[*client.Error](err); ok {
		return e.Reason
	}
	if err != nil {
		return err.Error()
	}
	return ""
}

func TestConditionsOnValues(t *testing.T) {
	const absent, unmet = "(absent)", "CONDITION_FAILED"
	withRules(t, func(t *testing.T, c *client.Client) {
		ctx, key, other := t.Context(), []byte("a/key"), []byte("b/other")
		for i, test := range []struct {
			stored string
			when   client.CallOption
			reason string
		}{
			{"10", client.IfAtLeast(10), ""},
			{"10", client.IfAtLeast(11), unmet},
			{"10", client.IfAtMost(10), ""},
			{"10", client.IfAtMost(9), unmet},
			{"-1", client.IfAtLeast(0), unmet},
			{"1", client.IfBetween(0, 0), unmet},
			{"9223372036854775807", client.IfAtLeast(math.MaxInt64), ""},
			{absent, client.IfBetween(0, 0), ""},
			{absent, client.IfAtLeast(1), unmet},
			{"ten", client.IfAtLeast(1), "NOT_A_NUMBER"},
			{"", client.IfAtMost(1), "NOT_A_NUMBER"},
			{"10", client.IfBetween(11, 9), "BAD_REQUEST"},
			{"\xff", client.IfEquals([]byte("\xff")), ""},
			{"ab", client.IfEquals([]byte("a")), unmet},
			{"", client.IfEquals(nil), ""},
			{"a", client.IfEquals(nil), unmet},
			{absent, client.IfEquals(nil), unmet},
		} {
			for way, write := range map[string]func() error{
				"put": func() error {
					_, err := c.Put(ctx, key, []byte("new"), test.when)
					return err
				},
				"batch": func() error {
					results, err := c.Batch(ctx, []client.Operation{{Key: key, Value: []byte("new"), If: test.when}})
					if err != nil {
						return err
					}
					return results[0].Err
				},
				"commit": func() error {
					_, err := c.Commit(ctx, []client.Operation{{Key: other, Increment: true, By: 1}, {Key: key, Value: []byte("new"), If: test.when}})
					return err
				},
			} {
				op := client.Operation{Key: key, Value: []byte(test.stored)}
				if test.stored == absent {
					op = client.Operation{Key: key, Delete: true}
				}
				if _, err := c.Commit(ctx, []client.Operation{op}); err != nil {
					t.Fatal(err)
				}
				err := write()
				after, _ := c.Get(ctx, key)
				wrote := string(after.Value) == "new"
				if reasonOf(err) != test.reason || wrote != (test.reason == "") || errors.Is(err, client.ErrConflict) != (test.reason == unmet) {
					t.Errorf("case %d, %s: %v, and the value is %q; want the reason %q", i, way, err, after.Value, test.reason)
				}
			}
		}

		mustPut(t, c, "a/key", "5")
		for _, options := range [][]client.CallOption{{client.IfAbsent(), client.IfAtLeast(1)}, {client.IfEquals(nil), client.IfPresent()}, {client.IfAtLeast(2), client.IfAtMost(1)}} {
			if _, err := c.Increment(ctx, key, 1, options...); !errors.Is(err, client.ErrInvalidArgument) {
				t.Errorf("two conditions: %v", err)
			}
		}
		if _, err := c.Increment(ctx, key, 1, client.IfAtLeast(6), client.IfAtMost(9)); !errors.Is(err, client.ErrConflict) {
			t.Errorf("the first of two bounds: %v", err)
		}
		id := client.RequestID("once", time.Now())
		for range 2 {
			if n, err := c.Increment(ctx, key, -5, client.IfAtLeast(5), id); err != nil || n.Value != 0 {
				t.Errorf("a repeated request: %v, %v", n.Value, err)
			}
		}
		if _, err := c.Increment(ctx, key, -5, client.IfAtLeast(4), id); reasonOf(err) != kverror.ReasonRequestReused {
			t.Errorf("the same identifier with another bound: %v", err)
		}
	}, "key", "prefix:/:1", "none", "shards:8")
}

func TestUpdateKeepsTheExpiry(t *testing.T) {
	withRules(t, func(t *testing.T, c *client.Client) {
		ctx, key, later := t.Context(), []byte("hold"), time.Now().Add(48*time.Hour).Truncate(time.Millisecond)
		expiryAfter := func(opts ...client.CallOption) time.Time {
			t.Helper()
			if _, err := c.Update(ctx, key, func(old []byte) ([]byte, error) { return append(old, '+'), nil }, opts...); err != nil {
				t.Fatal(err)
			}
			v, _ := c.Get(ctx, key)
			return v.ExpiresAt
		}
		first := expiryAfter(client.TTL(time.Hour))
		if got := expiryAfter(); first.IsZero() || !got.Equal(first) {
			t.Errorf("the value expires at %v, and did at %v", got, first)
		}
		if got := expiryAfter(client.ExpiresAt(later)); !got.Equal(later) {
			t.Errorf("with ExpiresAt: %v", got)
		}
		if got := expiryAfter(client.TTL(client.Never)); !got.IsZero() {
			t.Errorf("with Never: %v", got)
		}
	}, "key")
}

// The context ends after a conflict, before the next attempt.
func TestErrorOfAnEndedContext(t *testing.T) {
	withRules(t, func(t *testing.T, c *client.Client) {
		key := []byte("contended")
		ctx, cancel := context.WithCancel(t.Context())
		defer cancel()
		err := c.Transaction(ctx, func(tx *client.Transaction) error {
			_, _ = tx.Get(ctx, key)
			mustPut(t, c, "contended", "other")
			err := tx.Validate(ctx)
			cancel()
			return err
		})
		if !errors.Is(err, context.Canceled) || errors.Is(err, client.ErrConflict) {
			t.Errorf("%#v", err)
		}
	}, "key")
}
