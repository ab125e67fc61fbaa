package topology_test

import (
	"testing"

	"github.com/kvasirdb/kvasir/internal/core/topology"
)

func TestParseRights(t *testing.T) {
	for text, want := range map[string]topology.Rights{"read": topology.Read, "write, read": topology.Read | topology.Write, "read,write,report,manage,operate": topology.OfNamespace | topology.Operate} {
		got, err := topology.ParseRights(text)
		if err != nil || got != want || topology.RightsFromProto(got.Proto()) != got {
			t.Errorf("%q is %s, %v", text, got, err)
		}
		if again, err := topology.ParseRights(got.String()); again != got || err != nil {
			t.Errorf("%s is read as %s, %v", got, again, err)
		}
	}
	for _, text := range []string{"", "none", "read;write", "admin"} {
		if got, err := topology.ParseRights(text); err == nil {
			t.Errorf("%q is %s", text, got)
		}
	}
}
