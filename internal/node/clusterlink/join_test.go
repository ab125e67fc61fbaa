package clusterlink

import (
	"fmt"
	"log/slog"
	"testing"

	"github.com/kvasirdb/kvasir/internal/core/hlc"
	"github.com/kvasirdb/kvasir/internal/core/topology"
	"github.com/kvasirdb/kvasir/internal/node/replica"
	kvv1 "github.com/kvasirdb/kvasir/proto/kvasir/kv/v1"
	replicav1 "github.com/kvasirdb/kvasir/proto/kvasir/replica/v1"
)

func TestRepeatsAreDropped(t *testing.T) {
	complete := hlc.At(1000)
	clock := replica.NewClock(func() int64 { return 5000 }, 0, nil, slog.New(slog.DiscardHandler))
	entries := entriesOf([]*kvv1.Change{
		{Key: []byte("repeat"), Version: &kvv1.Version{Timestamp: uint64(complete)}},
		{Key: []byte("new"), Version: &kvv1.Version{Timestamp: uint64(complete + 1)}},
		{Key: []byte("old expiry"), Version: &kvv1.Version{Timestamp: 1, ChangedMs: 999}},
		{Key: []byte("new expiry"), Version: &kvv1.Version{Timestamp: 1, ChangedMs: 1000}},
	}, complete, clock)
	if got := fmt.Sprintf("%q", topology.Convert(entries, (*replicav1.Entry).GetKey)); got != `["new" "new expiry"]` {
		t.Errorf("%s are stored", got)
	}
}
