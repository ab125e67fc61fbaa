package connect_test

import (
	"strings"
	"testing"

	"google.golang.org/grpc/codes"

	"github.com/kvasirdb/kvasir/internal/test/clitest"
	"github.com/kvasirdb/kvasir/internal/test/sim"
	"github.com/kvasirdb/kvasir/internal/transport/kverror"
	adminv1 "github.com/kvasirdb/kvasir/proto/kvasir/admin/v1"
)

var errRefused = kverror.Errorf(codes.FailedPrecondition, "REFUSED", "the test refuses this")

// A command that is refused after its first change says what it has changed.
func TestRefusalAfterAChange(t *testing.T) {
	clitest.Simulate(t, sim.Config{Nodes: 3}, func(t *testing.T, f *clitest.Cluster) {
		clitest.Intercept(f, func(r *adminv1.ConvertNamespaceRequest) error {
			if r.GetDryRun() {
				return nil
			}
			return errRefused
		})
		clitest.Intercept(f, func(r *adminv1.UpdateSettingsRequest) error {
			if r.GetDryRun() {
				return nil
			}
			return errRefused
		})
		const accepted = "had already accepted"
		for _, line := range []string{"namespace set default --redis", "backup schedule /mnt/backups"} {
			if r := f.Run(strings.Fields(line)...).Want(t, 1, "refuses this"); strings.Contains(r.Stderr, accepted) {
				t.Errorf("%s has changed nothing, and says: %s", line, r.Stderr)
			}
		}
		f.Run("namespace", "set", "default", "--redis", "--ttl", "1h").Want(t, 1, "refuses this", accepted, "change namespace default")
		f.Run("backup", "schedule", "/mnt/backups", "--continuous", "-o", "json").Want(t, 1, `"reason":"REFUSED"`, accepted, "change namespace default")
	})
}

// A watch ignores a failure to turn the feed on, and is then refused. That must not hide that the feed may still be turned on.
func TestRefusalAfterAnUnknownOutcome(t *testing.T) {
	clitest.Simulate(t, sim.Config{Nodes: 3}, func(t *testing.T, f *clitest.Cluster) {
		clitest.Intercept(f, func(*adminv1.UpdateNamespaceRequest) error {
			return kverror.Errorf(codes.Unavailable, kverror.ReasonLinkBroken, "connection reset")
		})
		f.Run("watch").Want(t, 1, "may or may not have been made", "change namespace default")
	})
}
