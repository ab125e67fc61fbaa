package view

import (
	"maps"
	"testing"

	adminv1 "github.com/kvasirdb/kvasir/proto/kvasir/admin/v1"
)

// A replica without a Merkle tree estimates from its tables, which still have what a cache has evicted.
func TestANamespaceWithALimitHasItsCountedSize(t *testing.T) {
	estimates := []*adminv1.GetNodeUseResponse{{Vnodes: []*adminv1.VnodeUse{{NamespaceId: 1, Keys: 5, Bytes: 3000}, {NamespaceId: 2, Keys: 1, Bytes: 70}}}}
	counted := []*adminv1.NamespaceUse{{NamespaceId: 1, SizeBytes: 1000}, {NamespaceId: 1, SizeBytes: 990}, {NamespaceId: 1}, {NamespaceId: 2}}
	if got, want := SizesOf(estimates, counted), (map[uint32]NamespaceSize{1: {5, 1000}, 2: {1, 70}}); !maps.Equal(got, want) {
		t.Errorf("the sizes are %v, want %v", got, want)
	}
}
