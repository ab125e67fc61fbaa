// Package contract tests the rules of package provision, for every provisioner.
package contract

import (
	"context"
	"maps"
	"sync"
	"testing"
)

// Provisioner is one under test.
type Provisioner struct {
	Launch, End func(ctx context.Context, name string) error
	// Running returns the identifiers of the instances that run, by their names.
	Running func(context.Context) (map[string]string, error)
	HasDisk func(name string) bool
}

// Test launches and ends node6 and node7.
func Test(t *testing.T, p Provisioner) {
	together := func(call func(context.Context, string) error, names ...string) map[string]string {
		t.Helper()
		var calls sync.WaitGroup
		for _, name := range names {
			calls.Go(func() {
				if err := call(t.Context(), name); err != nil {
					t.Errorf("%s: %v", name, err)
				}
			})
		}
		calls.Wait()
		running, err := p.Running(t.Context())
		if err != nil {
			t.Fatal(err)
		}
		return running
	}
	others := together(p.End, "node6") // which does not exist
	interrupted, cancel := context.WithCancel(t.Context())
	cancel()
	_ = p.Launch(interrupted, "node6") // it may take effect, or not

	launched := together(p.Launch, "node6", "node7", "node6", "node6")
	if len(launched) != len(others)+2 || launched["node6"] == "" || launched["node7"] == "" || !p.HasDisk("node6") {
		t.Errorf("after overlapping launches, %v run, and node6 has a disk: %t", launched, p.HasDisk("node6"))
	}
	if again := together(p.Launch, "node6"); !maps.Equal(again, launched) {
		t.Errorf("a repeated launch changes %v to %v", launched, again)
	}
	if p.Launch(t.Context(), "../node8") == nil {
		t.Error("a path is accepted as a name")
	}
	delete(launched, "node6")
	if left := together(p.End, "node6", "node6"); !maps.Equal(left, launched) || p.HasDisk("node6") || !p.HasDisk("node7") {
		t.Errorf("after the end of node6, %v run; its disk exists: %t, that of node7: %t", left, p.HasDisk("node6"), p.HasDisk("node7"))
	}
	if left := together(p.End, "node6", "node7"); !maps.Equal(left, others) || p.HasDisk("node7") {
		t.Errorf("in the end %v run, want %v; node7 has a disk: %t", left, others, p.HasDisk("node7"))
	}
}
