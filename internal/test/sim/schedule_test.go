package sim_test

import (
	"context"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/kvasirdb/kvasir/internal/backup"
	"github.com/kvasirdb/kvasir/internal/test/sim"
	adminv1 "github.com/kvasirdb/kvasir/proto/kvasir/admin/v1"
)

// mounts has the targets that nodes find under a name.
type mounts struct {
	mu     sync.Mutex
	shared backup.Target
	own    map[string]backup.Target
}

func (m *mounts) open(node, _ string) (backup.Target, error) {
	m.mu.Lock()
	defer m.mu.Unlock()
	if t := m.own[node]; t != nil {
		return t, nil
	}
	return m.shared, nil
}

// unmount gives each node an empty directory of its own instead of the target.
func (m *mounts) unmount(nodes ...string) {
	m.mu.Lock()
	defer m.mu.Unlock()
	m.own = map[string]backup.Target{}
	for _, n := range nodes {
		m.own[n] = sim.NewVault()
	}
}

// count returns how many backups a target has.
func count(t *testing.T, target backup.Target) int {
	t.Helper()
	files, err := target.List(context.Background(), "backups/")
	if err != nil {
		t.Fatal(err)
	}
	return len(files)
}

// scheduled starts a cluster with one record. The test gets a function that returns the status after a while.
func scheduled(t *testing.T, nodes int, test func(w *sim.World, m *mounts, after func(time.Duration) *adminv1.BackupStatus)) {
	m := &mounts{shared: sim.NewVault()}
	world(t, sim.Config{Seed: 1, Nodes: nodes, Orchestrators: 1, Backups: m.open}, func(t *testing.T, w *sim.World) {
		c := w.Client()
		put(t, c, "greeting", "hello")
		c.Close()
		test(w, m, func(d time.Duration) *adminv1.BackupStatus {
			t.Helper()
			time.Sleep(d)
			resp, err := w.Control("orch1").ListOperations(context.Background(), &adminv1.ListOperationsRequest{})
			if err != nil {
				t.Fatal(err)
			}
			return resp.GetBackup()
		})
	})
}

func set(t *testing.T, w *sim.World, values map[string]string) {
	t.Helper()
	if _, err := w.Control("orch1").UpdateSettings(context.Background(), &adminv1.UpdateSettingsRequest{Values: values}); err != nil {
		t.Fatal(err)
	}
}

var schedule = map[string]string{"backup.target": "/mnt/backups", "backup.every": "5m", "backup.keep": "1"}

// A scheduled backup counts once another node has read it back. Until then, no older one is deleted, and no further one
// is made.
func TestBackupsAreReadBack(t *testing.T) {
	scheduled(t, 3, func(w *sim.World, m *mounts, after func(time.Duration) *adminv1.BackupStatus) {
		set(t, w, schedule)
		first := after(time.Minute)
		if first.GetNewestMs() == 0 || first.GetUnreadMs() != 0 || first.GetFailure() != "" || first.GetAlone() != "" {
			t.Fatalf("with a shared directory: %v", first)
		}
		m.unmount("node2", "node3")
		s := after(5 * time.Minute)
		if s.GetNewestMs() != first.GetNewestMs() || s.GetUnreadNode() != "node1" || !strings.Contains(s.GetFailure(), "not shared by all nodes") {
			t.Errorf("where no other node reaches the directory: %v", s)
		}
		if n := count(t, m.shared); n != 2 {
			t.Errorf("there are %d backups, want the last one that counts and one that nobody has read", n)
		}
		set(t, w, map[string]string{"backup.paused": "on"})
		m.unmount()
		if s := after(2 * time.Minute); s.GetUnreadMs() == 0 {
			t.Errorf("a backup was read during a pause: %v", s)
		}
		set(t, w, map[string]string{"backup.paused": "off"})
		if s := after(2 * time.Minute); s.GetNewestMs() <= first.GetNewestMs() || s.GetFailure() != "" || s.GetUnreadMs() != 0 || s.GetCleanupFailure() != "" {
			t.Errorf("once all reach the directory again: %v", s)
		}
		if n := count(t, m.shared); n != 1 {
			t.Errorf("there are %d backups, want 1", n)
		}
	})
}

// If another node finds a damaged file, the next backup sends everything again, and counts.
func TestDamagedBackupsAreMadeAgain(t *testing.T) {
	scheduled(t, 3, func(w *sim.World, m *mounts, after func(time.Duration) *adminv1.BackupStatus) {
		set(t, w, schedule)
		first := after(time.Minute)
		ctx := context.Background()
		objects, err := m.shared.List(ctx, "objects/")
		if err != nil || len(objects) == 0 {
			t.Fatal(objects, err)
		}
		for _, o := range objects {
			b, err := m.shared.Get(ctx, o.Name)
			if err == nil {
				b[len(b)/2] ^= 4
				err = m.shared.Put(ctx, o.Name, b)
			}
			if err != nil {
				t.Fatal(err)
			}
		}
		s := after(5 * time.Minute)
		if s.GetNewestMs() != first.GetNewestMs() || !strings.Contains(s.GetFailure(), "is damaged") {
			t.Errorf("with damaged files: %v", s)
		}
		if s = after(7 * time.Minute); s.GetNewestMs() <= first.GetNewestMs() || s.GetFailure() != "" {
			t.Errorf("after the next backup: %v", s)
		}
	})
}

// Under the name of the target, each node finds a directory of its own.
func TestBackupsToDirectoriesThatAreNotShared(t *testing.T) {
	scheduled(t, 3, func(w *sim.World, m *mounts, after func(time.Duration) *adminv1.BackupStatus) {
		m.unmount("node1", "node2", "node3")
		set(t, w, schedule)
		for range 3 {
			if s := after(5 * time.Minute); s.GetNewestMs() != 0 || !strings.Contains(s.GetFailure(), "not shared by all nodes") {
				t.Errorf("%v", s)
			}
		}
	})
}

// slowTarget is a target that needs hours for the records.
type slowTarget struct{ backup.Target }

func (s slowTarget) Put(ctx context.Context, name string, content []byte) error {
	if strings.HasPrefix(name, "objects/") {
		select {
		case <-time.After(3 * time.Hour):
		case <-ctx.Done():
			return ctx.Err()
		}
	}
	return s.Target.Put(ctx, name, content)
}

// Nodes notice that a directory is not shared long before the first backup is complete.
func TestBackupsLookAtOnce(t *testing.T) {
	scheduled(t, 3, func(w *sim.World, m *mounts, after func(time.Duration) *adminv1.BackupStatus) {
		m.unmount("node1", "node2", "node3")
		m.own["node1"] = slowTarget{m.own["node1"]}
		set(t, w, schedule)
		if s := after(time.Minute); s.GetNode() != "node1" || !strings.Contains(s.GetFailure(), "not shared by all nodes") {
			t.Errorf("%v", s)
		}
	})
}

// A single node reads its backups itself, and notices when the directory is no longer mounted.
func TestBackupsOfASingleNode(t *testing.T) {
	scheduled(t, 1, func(w *sim.World, m *mounts, after func(time.Duration) *adminv1.BackupStatus) {
		set(t, w, schedule)
		first := after(time.Minute)
		if first.GetNewestMs() == 0 || first.GetAlone() != "node1" || first.GetFailure() != "" {
			t.Fatalf("%v", first)
		}
		m.unmount("node1")
		w.Stop("orch1") // the next leader knows nothing
		w.Stop("node1")
		w.Start("orch1")
		w.Start("node1")
		if s := after(time.Minute); s.GetNewestMs() != 0 || !strings.Contains(s.GetFailure(), "looks empty on this machine") {
			t.Errorf("after the directory was not mounted: %v", s)
		}
		m.unmount()
		if s := after(5 * time.Minute); s.GetNewestMs() <= first.GetNewestMs() || s.GetFailure() != "" {
			t.Errorf("after it was mounted again: %v", s)
		}
	})
}
