package antientropy

import (
	"testing"
	"testing/synctest"
	"time"
)

func TestYieldToClients(t *testing.T) {
	for _, tc := range []struct {
		name         string
		perStep      uint64
		urgent       bool
		hashed, want time.Duration
	}{
		{"busy", busyOperations, false, 50 * time.Millisecond, 5 * time.Second},
		{"idle", 0, false, 50 * time.Millisecond, yieldStep},
		{"urgent", busyOperations, true, 50 * time.Millisecond, 0},
		{"nothing has changed", busyOperations, false, 0, 0},
		{"a huge vnode", busyOperations, false, time.Minute, maxYield},
	} {
		synctest.Test(t, func(t *testing.T) {
			began, operations := time.Now(), uint64(0)
			yieldToClients(t.Context(), func() uint64 { operations += tc.perStep; return operations }, tc.hashed, func() bool { return tc.urgent })
			if got := time.Since(began); got != tc.want {
				t.Errorf("%s: rests for %s of virtual time, want %s", tc.name, got, tc.want)
			}
		})
	}
}
