package topology_test

import (
	"fmt"
	"strings"
	"testing"

	"github.com/kvasirdb/kvasir/internal/core/topology"
	topologyv1 "github.com/kvasirdb/kvasir/proto/kvasir/topology/v1"
)

// A cluster that only reads from another one has a link's token, but no users.
func TestTokensOfLinksAreHiddenWithoutUsers(t *testing.T) {
	top, err := topology.FromProto(&topologyv1.Topology{
		ClusterId: "c", Epoch: 1, Vnodes: 2, Settings: topology.DefaultSettings().Proto(), Links: []*topologyv1.Link{{Id: 1, Token: "SECRET"}},
	})
	if err != nil {
		t.Fatal(err)
	}
	if seen := top.WithoutAccess().Links; len(seen) != 1 || seen[0].Route.Token != "" {
		t.Errorf("people see %+v", seen)
	}
}

func TestBackupTargetWithPasswordIsRefused(t *testing.T) {
	for _, target := range []string{"s3://KEY:SECRET@bucket/prefix", "https://user:SECRET@host/bucket"} {
		s := topology.DefaultSettings()
		s.Backup.Target = target
		_, err := new(topology.Topology).CheckSettings(s)
		if text := strings.ReplaceAll(fmt.Sprint(err), "AWS_SECRET", ""); !strings.Contains(text, "contains a password") || strings.Contains(text, "SECRET") {
			t.Errorf("%s: %v", target, err)
		}
	}
}
