package main

import (
	"fmt"
	"os"
	"strings"
	"testing"
)

// A further arena of glibc is 64 MiB at an address that is a multiple of that. Its beginning is in use, and the rest is reserved. Go's heap
// looks the same, but grows by 4 MiB at a time.
func TestMallocHasOneArena(t *testing.T) {
	maps, err := os.ReadFile("/proc/self/maps")
	if err != nil {
		t.Fatal(err)
	}
	const arena = 64 << 20
	for line := range strings.Lines(string(maps)) {
		var from, to uint64
		var rights string
		if _, err := fmt.Sscanf(line, "%x-%x %s", &from, &to, &rights); err != nil {
			t.Fatalf("%q: %v", line, err)
		}
		if rights == "---p" && to%arena == 0 && to-from < arena && to-from > arena-(1<<20) {
			t.Errorf("another arena ends with %s", line)
		}
	}
}
