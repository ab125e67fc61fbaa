package client_test

import (
	"bytes"
	"encoding/base64"
	"errors"
	"fmt"
	"math/rand/v2"
	"net/url"
	"slices"
	"testing"

	"github.com/kvasirdb/kvasir/client"
)

func TestPages(t *testing.T) {
	withRules(t, testPages, "key", "none", "shards:8")
	t.Run("plain", func(t *testing.T) { testPages(t, clientOf(t, "default")) })
}

func testPages(t *testing.T, c *client.Client) {
	ctx, rng := t.Context(), rand.New(rand.NewPCG(1, 2))
	var ops []client.Operation
	var stored []string
	for i := range 90 { // some are deleted, and some fill the page of a node
		op := client.Operation{Key: fmt.Appendf(nil, "order/%02d", i), Delete: i%3 == 0}
		if !op.Delete {
			op.Value, stored = make([]byte, rng.IntN(8)/7*300<<10), append(stored, string(op.Key))
		}
		ops = append(ops, op)
	}
	for some := range slices.Chunk(append(ops, client.Operation{Key: []byte("other")}), 10) {
		if _, err := c.Batch(ctx, some); err != nil {
			t.Fatal(err)
		}
	}
	orders := client.Range{Prefix: []byte("order/")}
	for _, reverse := range []bool{false, true} {
		want, options := slices.Clone(stored), []client.CallOption{}
		if reverse {
			slices.Reverse(want)
			options = append(options, client.Reverse())
		}
		for _, size := range []int{0, 1, 7, 20, 60, 61} {
			var got []string
			orders.Limit = size
			for token, first := []byte(nil), true; first || len(token) > 0; first = false {
				page, next, err := c.ScanPage(ctx, orders, token, options...)
				if err != nil || (size > 0 && len(page) != min(size, len(want)-len(got))) || (size > 0 && len(page) == 0) {
					t.Fatalf("size %d, reverse %t: %d records after %d, %v", size, reverse, len(page), len(got), err)
				}
				for _, rec := range page {
					got = append(got, string(rec.Key))
				}
				token = next
			}
			if !slices.Equal(got, want) {
				t.Errorf("size %d, reverse %t: %q", size, reverse, got)
			}
		}
	}

	orders.Limit = 20
	_, token, _ := c.ScanPage(ctx, orders, nil)
	decoded, _ := base64.RawURLEncoding.DecodeString(string(token))
	if url.QueryEscape(string(token)) != string(token) || bytes.Contains(decoded, []byte("order/")) {
		t.Errorf("the token is not for a browser: %s", token)
	}
	refuses := func(what string, r client.Range, token []byte, options ...client.CallOption) {
		if _, _, err := c.ScanPage(ctx, r, token, options...); !errors.Is(err, client.ErrInvalidArgument) {
			t.Errorf("%s: %v", what, err)
		}
	}
	refuses("a cut token", orders, token[:len(token)-4])
	refuses("a short token", orders, []byte("AA"))
	refuses("another range", client.Range{Prefix: []byte("o"), Limit: 20}, token)
	refuses("another direction", orders, token, client.Reverse())
	orders.Limit = 3
	if page, _, err := c.ScanPage(ctx, orders, token); err != nil || len(page) != 3 || string(page[0].Key) != stored[20] {
		t.Errorf("another size: %d records, %v", len(page), err)
	}
}

// The write is only in the head of its partition when the second page is read.
func TestALaterPageHasAcknowledgedWrites(t *testing.T) {
	withRules(t, func(t *testing.T, c *client.Client) {
		mustPut(t, c, "a/1", "")
		mustPut(t, c, "c/1", "")
		_, token, _ := c.ScanPage(t.Context(), client.Range{Limit: 1}, nil)
		mustPut(t, c, "b/1", "")
		page, _, err := c.ScanPage(t.Context(), client.Range{Limit: 1}, token)
		if err != nil || len(page) != 1 || string(page[0].Key) != "b/1" {
			t.Errorf("%+v, %v", page, err)
		}
	}, "prefix:/:1", "shards:8")
}
