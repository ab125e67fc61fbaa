package keyspace

import (
	"context"
	"iter"
	"slices"
	"testing"
	"time"

	"github.com/kvasirdb/kvasir/client"
	"github.com/kvasirdb/kvasir/internal/client/clientopt"
	"github.com/kvasirdb/kvasir/internal/core/hlc"
)

// changes is a Cluster whose watch delivers these, and ends.
type changes []client.Change

func (all changes) Watch(context.Context, client.Range, ...client.CallOption) iter.Seq2[client.Change, error] {
	return func(yield func(client.Change, error) bool) {
		for _, c := range all {
			if !yield(c, nil) {
				return
			}
		}
	}
}

func TestEvents(t *testing.T) {
	now := time.Now()
	at := func(d time.Duration) uint64 { return uint64(hlc.At(now.Add(d).UnixMilli())) }
	old, key := client.Version{Timestamp: at(-time.Second)}, []byte("k")
	for name, c := range map[string]struct {
		change client.Change
		want   []string
	}{
		"a write before the beginning": {client.Change{Kind: client.Stored, Key: key, Version: old, Timestamp: old.Timestamp}, nil},
		"a late write":                 {client.Change{Kind: client.Stored, Key: key, Version: old, Timestamp: old.Timestamp, Late: true}, []string{"set"}},
		"an expiry":                    {client.Change{Kind: client.Expired, Key: key, Version: old, Timestamp: at(0), ExpiresAt: now}, []string{"expired"}},
		"the expiry of a last field": {
			client.Change{Kind: client.Expired, Key: key, Version: old, Timestamp: at(0), ExpiresAt: now, Value: []byte(clientopt.ByMembers)}, []string{"hexpired", "del"},
		},
	} {
		var events []string
		cluster := changes{{Kind: client.Watermark, Now: at(0)}, c.change}
		_ = New(Config{Cluster: cluster, Collections: true, Emit: func(event string, _ []byte) { events = append(events, event) }}).Run(t.Context())
		if !slices.Equal(events, c.want) {
			t.Errorf("%s has the events %q, want %q", name, events, c.want)
		}
	}
}
