package backups

import (
	"strings"
	"testing"
	"time"

	"github.com/kvasirdb/kvasir/internal/backup"
	"github.com/kvasirdb/kvasir/internal/core/topology"
	adminv1 "github.com/kvasirdb/kvasir/proto/kvasir/admin/v1"
)

func TestScheduleShowsWhyOldBackupsRemain(t *testing.T) {
	var out strings.Builder
	status := &adminv1.BackupStatus{Target: "/mnt/backups", CleanupFailure: "backup x is damaged"}
	scheduleOf(topology.BackupSchedule{Target: "/mnt/backups", Every: time.Hour}, status).write(&out)
	if !strings.Contains(out.String(), "the last backup could not delete all old ones and free their space: backup x is damaged") {
		t.Errorf("the schedule is shown as\n%s", out.String())
	}
}

// Only the same restore continues with a namespace that is not complete, whose name is never too long.
func TestPartialName(t *testing.T) {
	m, ns, long := &backup.Manifest{ID: "20261222-101500-k3v9qd"}, &backup.Namespace{Name: "orders"}, strings.Repeat("n", 63)
	seen := map[string]bool{}
	for _, name := range []string{
		partialName(backup.PointOf(m, ns), long, &restoreFlags{}, backup.ByKeys), partialName(backup.PointOf(m, ns), long, &restoreFlags{prefix: "a"}, backup.ByKeys), partialName(backup.PointOf(m, ns), long, &restoreFlags{n: 1}, backup.ByKeys),
		partialName(backup.PointOf(m, &backup.Namespace{Name: "users"}), long, &restoreFlags{}, backup.ByKeys), partialName(backup.PointOf(&backup.Manifest{ID: "20261223-101500-k3v9qd"}, ns), long, &restoreFlags{}, backup.ByKeys),
		partialName(backup.PointOf(m, ns), long, &restoreFlags{}, backup.ByRing), partialName(backup.PointOf(m, ns), long, &restoreFlags{conditional: true}, backup.ByKeys),
	} {
		if seen[name] || len(name) > 63 || !backup.Unfinished(name) {
			t.Errorf("%s is too long, or that of another restore, or not recognized", name)
		}
		seen[name] = true
	}
}

// The restore of a cluster can leave a namespace default-restored, which the next backup has, too.
func TestSpareName(t *testing.T) {
	m := &backup.Manifest{Namespaces: []backup.Namespace{{Name: "default-restored"}, {Name: "default"}}}
	if got := spareName(backup.SelectionOf(m), "default"); got != "default-restored-restored" {
		t.Errorf("default is restored as %s first", got)
	}
}
