package backups_test

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/kvasirdb/kvasir/client"
	"github.com/kvasirdb/kvasir/internal/backup"
	"github.com/kvasirdb/kvasir/internal/cli/backups"
	"github.com/kvasirdb/kvasir/internal/cli/connect"
	"github.com/kvasirdb/kvasir/internal/cli/terminal"
	"github.com/kvasirdb/kvasir/internal/core/topology"
	"github.com/kvasirdb/kvasir/internal/present/view"
	"github.com/kvasirdb/kvasir/internal/test/clitest"
	"github.com/kvasirdb/kvasir/internal/test/sim"
	adminv1 "github.com/kvasirdb/kvasir/proto/kvasir/admin/v1"
	topologyv1 "github.com/kvasirdb/kvasir/proto/kvasir/topology/v1"
)

func TestRestoreCommand(t *testing.T) {
	clitest.Simulate(t, sim.Config{Nodes: 3}, testRestoreCommand)
}

func testRestoreCommand(t *testing.T, f *clitest.Cluster) {
	f.Run("put", "a/1", "value").Want(t, 0)
	f.Run("put", "b", "value").Want(t, 0)
	target := filepath.Join(t.TempDir(), "backups")
	f.Run("backup", "create", target, "--rate", "0").Want(t, 2, "--rate is 0")
	f.Run("backup", "create", target).Want(t, 0, "has 2 records")
	f.Run("restore", target, "--as", "other", "--n", "-1").Want(t, 2, "want a whole number, 1 or more")
	for _, command := range [][]string{{"restore"}, {"backup", "restore"}} {
		f.Run(append(command, target, "--prefix", "a/", "--file", "-")...).Want(t, 0, `{"key":"a/1","value":"value"}`, "wrote 1 record")
	}
}

// A backup of some namespaces does not stand in the way of a restore of others.
func TestRestoreAfterAPartialBackup(t *testing.T) {
	clitest.Simulate(t, sim.Config{Nodes: 3}, testRestoreAfterAPartialBackup)
}

func testRestoreAfterAPartialBackup(t *testing.T, f *clitest.Cluster) {
	f.Run("put", "k", "value").Want(t, 0)
	f.Run("namespace", "create", "users").Want(t, 0)
	target := filepath.Join(t.TempDir(), "backups")
	f.Run("backup", "create", target).Want(t, 0, "2 namespaces")
	f.Run("backup", "create", target, "-n", "users").Want(t, 0, "1 namespace")
	f.Run("restore", target, "--file", "-").Want(t, 0, `{"key":"k","value":"value"}`, "using backup")
	f.Run("restore", target, "--file", "-", "-n", "users").Want(t, 0, "wrote 0 records")
	f.Run("restore", target, "--file", "-", "-n", "others").Want(t, 1, "has no namespace others")
}

// A file of restored records has its name once it is complete.
func TestRestoreToFile(t *testing.T) {
	clitest.Simulate(t, sim.Config{Nodes: 3}, testRestoreToFile)
}

func testRestoreToFile(t *testing.T, f *clitest.Cluster) {
	f.Run("put", "k", "value").Want(t, 0)
	target, dir := filepath.Join(t.TempDir(), "backups"), t.TempDir()
	f.Run("backup", "create", target).Want(t, 0)
	file := filepath.Join(dir, "records")
	f.Run("restore", target, "--file", file).Want(t, 0, "wrote 1 record")
	f.Run("restore", target, "--file", file).Want(t, 1, "exists")
	damageObjects(t, target)
	f.Run("restore", target, "--file", filepath.Join(dir, "others")).Want(t, 1, "was not written")
	if left, err := os.ReadDir(dir); err != nil || len(left) != 1 {
		t.Errorf("a failed restore leaves %v: %v", left, err)
	}
}

// objects returns the files with records.
func objects(t *testing.T, target string) []string {
	t.Helper()
	objects, err := filepath.Glob(filepath.Join(target, "objects", "*", "*"))
	if err != nil || len(objects) == 0 {
		t.Fatal(objects, err)
	}
	return objects
}

// damageObjects empties the files with records.
func damageObjects(t *testing.T, target string) {
	t.Helper()
	for _, o := range objects(t, target) {
		if err := os.WriteFile(o, nil, 0o600); err != nil {
			t.Fatal(err)
		}
	}
}

func TestBackupScheduleOfNothing(t *testing.T) {
	clitest.Simulate(t, sim.Config{Nodes: 3}, testBackupScheduleOfNothing)
}

func testBackupScheduleOfNothing(t *testing.T, f *clitest.Cluster) {
	f.Run("backup", "schedule", "--pause").Want(t, 1, "no backups are scheduled")
	f.Run("backup", "schedule", "/mnt/backups", "--except", "nope").Want(t, 0, "there is no namespace", "a backup to /mnt/backups")
	f.Run("backup", "schedule", "--keep", "1").Want(t, 0, "1 backup is kept")
}

// A namespace whose restore is not complete is in no backup, unless somebody names it.
func TestBackupWithoutUnfinishedNamespaces(t *testing.T) {
	clitest.Simulate(t, sim.Config{Nodes: 3}, testBackupWithoutUnfinishedNamespaces)
}

func testBackupWithoutUnfinishedNamespaces(t *testing.T, f *clitest.Cluster) {
	f.Run("put", "k", "value").Want(t, 0)
	unfinished := backup.UnfinishedName("orders", "a backup")
	f.Run("namespace", "create", unfinished).Want(t, 0)
	f.Run("namespace", "create", "restoring-furniture").Want(t, 0)
	target := filepath.Join(t.TempDir(), "backups")
	f.Run("backup", "create", target).Want(t, 0, "2 namespaces")
	if out := f.Run("backup", "show", target).Want(t, 0, "default", "restoring-furniture").Stdout; strings.Contains(out, unfinished) {
		t.Errorf("the backup has an unfinished namespace:\n%s", out)
	}
	f.Run("backup", "create", target, "-n", unfinished).Want(t, 0, "1 namespace")
}

// A later backup of one namespace does not replace the last one of the others, and a damaged one replaces none.
func TestDeleteKeepsEachNamespace(t *testing.T) {
	clitest.Simulate(t, sim.Config{Nodes: 3}, testDeleteKeepsEachNamespace)
}

func testDeleteKeepsEachNamespace(t *testing.T, f *clitest.Cluster) {
	f.Run("put", "k", "value").Want(t, 0)
	f.Run("namespace", "create", "users").Want(t, 0)
	target := filepath.Join(t.TempDir(), "backups")
	f.Run("backup", "create", target).Want(t, 0, "2 namespaces")
	f.Run("backup", "create", target, "-n", "users").Want(t, 0)
	f.Run("backup", "delete", target, "--keep", "1").Want(t, 0, "deleted 0 backups")
	f.Run("restore", target, "--file", "-").Want(t, 0, `"key":"k"`)

	f.Run("backup", "create", target).Want(t, 0, "2 namespaces")
	whole := objects(t, target)
	f.Run("put", "k", "another value").Want(t, 0)
	f.Run("backup", "create", target).Want(t, 0, "2 namespaces")
	for _, o := range objects(t, target) {
		if !slices.Contains(whole, o) {
			if err := os.Truncate(o, 1); err != nil {
				t.Fatal(err)
			}
		}
	}
	f.Run("backup", "delete", target, "--keep", "1").Want(t, 0, "damaged backups do not count as kept", "deleted 2 backups")
	f.Run("backup", "create", target).Want(t, 0)
	f.Run("backup", "delete", target, "--keep", "1").Want(t, 0, "deleted 2 backups")
}

// kvctl reads back what it has made, and people see that.
func TestCreateReadsBack(t *testing.T) {
	clitest.Simulate(t, sim.Config{Nodes: 3}, testCreateReadsBack)
}

func testCreateReadsBack(t *testing.T, f *clitest.Cluster) {
	f.Run("put", "k", "value").Want(t, 0)
	target := filepath.Join(t.TempDir(), "backups")
	f.Run("backup", "create", target).Want(t, 0)
	f.Run("backup", "show", target).Want(t, 0, "read back by", "kvctl")
	f.Run("backup", "ls", target, "-o", "json").Want(t, 0, `"read_back_by"`)
}

// The output of health names problems of regular backups. A pause is none, but people may forget it.
func TestHealthOfBackups(t *testing.T) {
	clitest.Simulate(t, sim.Config{Nodes: 1}, testHealthOfBackups)
}

func testHealthOfBackups(t *testing.T, f *clitest.Cluster) {
	f.Run("backup", "schedule", "/mnt/backups", "--every", "1h").Want(t, 0)
	now := uint64(time.Now().UnixMilli())
	const hour = 3_600_000
	for _, tc := range []struct {
		status *adminv1.BackupStatus
		want   string
	}{
		{&adminv1.BackupStatus{NewestMs: now - hour/2}, ""},
		{&adminv1.BackupStatus{}, ""}, // a new leader knows nothing yet
		{&adminv1.BackupStatus{NewestMs: now - hour, UnreadMs: now}, ""},
		{&adminv1.BackupStatus{NewestMs: now - hour, UnreadMs: now, Failure: "no other node can read it"}, "the last regular backup failed: no other node can read it"},
		{&adminv1.BackupStatus{NewestMs: now - 3*hour}, "the newest backup began 3"},
		{&adminv1.BackupStatus{NewestMs: now, Alone: "node1"}, "no other node than node1"},
	} {
		tc.status.Target = "/mnt/backups"
		clitest.Alter(f, func(r *adminv1.ListOperationsResponse) error { r.Backup = tc.status; return nil })
		out := f.Run("health").Want(t, 0, "ok\n", tc.want).Stdout
		if tc.want == "" && strings.Contains(out, "backup") {
			t.Errorf("with %v: %s", tc.status, out)
		}
	}
	f.Run("backup", "schedule", "--pause").Want(t, 0)
	f.Run("health").Want(t, 0, "ok\n", "regular backups are paused")
	f.Run("health", "-o", "json").Want(t, 0, "backup_problems")
}

// The namespace default of a new cluster has changed places with the restored one. It is dropped unless somebody wrote to it.
func TestDropReplaced(t *testing.T) {
	for _, test := range []struct {
		name, written, want string
		late, remains       bool
	}{
		{name: "empty"},
		{name: "written to", written: "k", remains: true, want: "clients wrote to it"},
		{name: "a node does not answer", late: true, remains: true, want: "node2 does not answer"},
	} {
		t.Run(test.name, func(t *testing.T) {
			clitest.Simulate(t, sim.Config{Nodes: 2}, func(t *testing.T, f *clitest.Cluster) {
				ctx := t.Context()
				f.Run("namespace", "create", "default-restored").Want(t, 0)
				f.Run("namespace", "swap", "default", "default-restored").Want(t, 0)
				if test.written != "" {
					f.Run("put", test.written, "value", "-n", "default-restored").Want(t, 0)
				}
				time.Sleep(time.Second) // all nodes have the new names
				if test.late {
					f.AlterStatus(func(s *adminv1.NodeStatus) {
						if s.GetName() == "node2" {
							s.Epoch = 1
						}
					})
				}
				var stderr bytes.Buffer
				cluster := &connect.Connection{Getenv: f.Getenv, Dial: f.Dial, Config: connect.ConfigDir(t.TempDir()), Timeout: 10 * time.Second, Settle: time.Nanosecond}
				if err := backups.DropReplaced(ctx, &terminal.Terminal{Stderr: &stderr}, cluster, 10*time.Second); err != nil {
					t.Fatal(err)
				}
				if !strings.Contains(stderr.String(), test.want) {
					t.Errorf("it says %q, want %q", stderr.String(), test.want)
				}
				time.Sleep(time.Second)
				if now, err := cluster.Topology(ctx); err != nil || (now.Namespace("default-restored") != nil) != test.remains {
					t.Errorf("the namespace remains: %t, want %t: %v", !test.remains, test.remains, err)
				}
			})
		})
	}
}

// Somebody else can end the same restore first, take its name, or drop its namespace.
func TestRestoreOvertaken(t *testing.T) {
	clitest.Simulate(t, sim.Config{Nodes: 1}, testRestoreOvertaken)
}

func testRestoreOvertaken(t *testing.T, f *clitest.Cluster) {
	ctx := t.Context()
	cluster := &connect.Connection{Getenv: f.Getenv, Dial: f.Dial, Config: connect.ConfigDir(t.TempDir()), Timeout: 10 * time.Second}
	f.Run("namespace", "create", "orders").Want(t, 0)
	f.Run("namespace", "create", "partial").Want(t, 0)
	missing, exists := client.ErrNamespaceNotFound, &topology.Refusal{Kind: topology.Exists, Reason: "NAMESPACE_EXISTS"}
	for _, test := range []struct {
		failure             error
		name, partial, want string
	}{
		{nil, "orders", "gone", ""},
		{errors.New("too slow"), "orders", "gone", ""},
		{missing, "orders", "gone", "has completed namespace orders: there is nothing left to do"},
		{exists, "orders", "partial", "restore under another name with --as"},
		{missing, "others", "gone", "run the restore again"},
		{missing, "others", "partial", ""},
	} {
		got := ""
		if err := backups.RestoreOvertaken(ctx, cluster, test.failure, test.name, test.partial); err != nil {
			got = err.Error()
		}
		if (got == "") != (test.want == "") || !strings.Contains(got, test.want) {
			t.Errorf("%v of %s as %s: %q, want %q", test.failure, test.name, test.partial, got, test.want)
		}
	}
}

// A backup that kvctl makes is an operation, which others can pause and abort.
func TestBackupIsAnOperation(t *testing.T) {
	clitest.Simulate(t, sim.Config{Nodes: 1}, testBackupIsAnOperation)
}

func testBackupIsAnOperation(t *testing.T, f *clitest.Cluster) {
	for _, k := range []string{"a/1", "a/2", "b"} {
		f.Run("put", k, "value").Want(t, 0)
	}
	target := filepath.Join(t.TempDir(), "backups")
	wanted := make(chan topologyv1.Operation_State, 2)
	wanted <- topologyv1.Operation_STATE_PAUSED
	wanted <- topologyv1.Operation_STATE_ABORTING
	clitest.Alter(f, func(r *adminv1.ReportOperationResponse) error {
		select {
		case r.State = <-wanted:
		default:
		}
		return nil
	})
	f.Run("backup", "create", target, "--rate", "1").Want(t, 1, "aborted with kvctl operation abort: there is no new backup")
	f.Run("backup", "create", target).Want(t, 0, "has 3 records")

	var docs []view.OperationDoc
	if err := json.Unmarshal([]byte(f.Run("operation", "ls", "-o", "json").Want(t, 0).Stdout), &docs); err != nil {
		t.Fatal(err)
	}
	states := map[string]int{}
	for _, d := range docs {
		if d.Kind != "backup" || !strings.HasPrefix(d.Title, "default to "+target) || d.EndedAt == nil {
			t.Errorf("operation %+v", d)
		}
		states[d.State]++
	}
	if states["aborted"] != 1 || states["done"] != 1 {
		t.Errorf("the states are %v", states)
	}
	damageObjects(t, target)
	f.Run("backup", "verify", target).Want(t, 1, "kvctl backup create --full")
	f.Run("backup", "create", target, "--full").Want(t, 0)
	f.Run("backup", "verify", target).Want(t, 0, "is whole")
}

func TestOperationsWithBackups(t *testing.T) {
	clitest.Simulate(t, sim.Config{Nodes: 1}, testOperationsWithBackups)
}

func testOperationsWithBackups(t *testing.T, f *clitest.Cluster) {
	_, err := f.Control("orch1").ReportOperation(t.Context(), &adminv1.ReportOperationRequest{Operation: &adminv1.ObservedOperation{TotalBytes: 4 << 30, Operation: &topologyv1.Operation{
		Id: 123456, Kind: "backup", Title: "orders to /mnt/backups, by kvctl on db1", State: topologyv1.Operation_STATE_PAUSED, StartedMs: 1772366400000, EndedMs: 1772366460000, MovedBytes: 1 << 30, MovedRecords: 5,
	}}})
	if err != nil {
		t.Fatal(err)
	}
	clitest.Golden(t, "operation-backup", f.Run("operation", "ls").Want(t, 0).Stdout+f.Run("operation", "show", "123456").Want(t, 0).Stdout)
}

// Requests contain the name of a namespace. If the name belongs to another one at the end, the records may be those of both.
func TestBackupNoticesRenamedNamespaces(t *testing.T) {
	clitest.Simulate(t, sim.Config{Nodes: 1}, testBackupNoticesRenamedNamespaces)
}

func testBackupNoticesRenamedNamespaces(t *testing.T, f *clitest.Cluster) {
	ctx := t.Context()
	f.Run("put", "k", "value").Want(t, 0)
	c := f.Client()
	defer c.Close()
	of := func(id uint32, name string) *topology.Topology {
		ns := f.Topology().Namespaces[0]
		ns.ID, ns.Name = id, name
		return &topology.Topology{Namespaces: []topology.Namespace{ns}}
	}
	for _, test := range []struct {
		latest *topology.Topology
		want   string
	}{
		{of(1, "default"), ""},
		{of(1, "renamed"), "dropped or renamed"},
		{of(2, "default"), "another namespace"},
	} {
		source := backup.Cluster{
			Client: c, Topology: of(1, "default"), Rate: backup.DefaultRate, Say: func(string) {},
			Latest: func(context.Context) (*topology.Topology, error) { return test.latest, nil },
		}
		got := ""
		for _, err := range source.Read(ctx, "default") {
			if err != nil {
				got = err.Error()
			}
		}
		if (got == "") != (test.want == "") || !strings.Contains(got, test.want) {
			t.Errorf("the error is %q, want %q", got, test.want)
		}
	}
}
