package backups_test

import (
	"bytes"
	"context"
	"fmt"
	"iter"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"google.golang.org/protobuf/encoding/protojson"

	"google.golang.org/grpc/codes"

	"github.com/kvasirdb/kvasir/internal/backup"
	"github.com/kvasirdb/kvasir/internal/core/hlc"
	"github.com/kvasirdb/kvasir/internal/core/record"
	"github.com/kvasirdb/kvasir/internal/test/clitest"
	"github.com/kvasirdb/kvasir/internal/test/harness/slow"
	"github.com/kvasirdb/kvasir/internal/test/sim"
	"github.com/kvasirdb/kvasir/internal/transport/kverror"
	"github.com/kvasirdb/kvasir/internal/transport/secure"
	adminv1 "github.com/kvasirdb/kvasir/proto/kvasir/admin/v1"
	kvv1 "github.com/kvasirdb/kvasir/proto/kvasir/kv/v1"
	topologyv1 "github.com/kvasirdb/kvasir/proto/kvasir/topology/v1"
)

// backupOfOrders makes a backup of a namespace orders, whose values have some bytes, and returns its directory.
func backupOfOrders(t *testing.T, f *clitest.Cluster, records, valueBytes int) (string, *backup.Manifest) {
	t.Helper()
	dir := t.TempDir()
	target, err := backup.OpenTarget(dir, os.Getenv)
	if err != nil {
		t.Fatal(err)
	}
	r, err := backup.OpenFor(t.Context(), target, nil, "another")
	if err != nil {
		t.Fatal(err)
	}
	settings, err := protojson.Marshal(f.Topology().Namespaces[0].Proto())
	if err != nil {
		t.Fatal(err)
	}
	value := make([]byte, valueBytes)
	m, err := r.Create(t.Context(), []backup.Namespace{{Name: "orders", Settings: settings}}, nil, func(context.Context, string) iter.Seq2[backup.Record, error] {
		return func(yield func(backup.Record, error) bool) {
			for i := range records {
				if !yield(backup.Record{Key: fmt.Appendf(nil, "%06d", i), Value: value, Version: record.Version{Time: hlc.Timestamp(i + 1), Incarnation: 1}}, nil) {
					return
				}
			}
		}
	}, &backup.Progress{})
	if err != nil {
		t.Fatal(err)
	}
	return dir, m
}

// loseConnectionAfter lets some requests of a restore through, and fails all later ones.
func loseConnectionAfter(f *clitest.Cluster, requests int32) {
	var sent atomic.Int32
	clitest.Intercept(f, func(*kvv1.RestoreRequest) error {
		if sent.Add(1) > requests {
			return kverror.Errorf(codes.FailedPrecondition, "LOST", "the connection is lost")
		}
		return nil
	})
}

// The same command continues a restore that was interrupted.
func TestRestoreContinues(t *testing.T) {
	slow.Test(t)
	const records = 100_000
	clitest.Simulate(t, sim.Config{Nodes: 1}, func(t *testing.T, f *clitest.Cluster) {
		dir, m := backupOfOrders(t, f, records, 0)
		loseConnectionAfter(f, 20) // four fifths of the records
		f.Run("restore", dir, "-n", "orders").Want(t, 1, "the connection is lost", "run the restore again to continue")
		f.Unaltered()
		f.Run("restore", dir, "-n", "orders").Want(t, 0, "orders from backup "+m.ID, "continuing from key", "restored the rest")
		if got := len(f.Records("orders")); got != records {
			t.Errorf("%d of %d records are there", got, records)
		}
	})
}

// A large namespace is sorted in temporary files where there can be some, and continues in the order in which it began.
func TestLargeRestoreKeepsItsOrder(t *testing.T) {
	slow.Test(t)
	const records = 100_000
	missing := filepath.Join(t.TempDir(), "missing")
	for _, tc := range []struct{ name, first, second, says string }{
		{"with temporary files", "", "", "continuing: about"},
		{"begun without them", missing, "", "continuing from key"},
		{"begun with them", "", missing, "continuing: about"},
	} {
		t.Run(tc.name, func(t *testing.T) {
			clitest.Simulate(t, sim.Config{Nodes: 1}, func(t *testing.T, f *clitest.Cluster) {
				dir, _ := backupOfOrders(t, f, records, 200)
				restore := func(tempDir string) clitest.Ran {
					t.Setenv("TMPDIR", tempDir)
					return f.Run("restore", dir, "-n", "orders")
				}
				loseConnectionAfter(f, 20)
				restore(tc.first).Want(t, 1, "the connection is lost")
				f.Unaltered()
				if tc.second == missing {
					restore(missing).Want(t, 1, "set TMPDIR to a directory on a disk with 43 MiB free")
				}
				restore("").Want(t, 0, tc.says, "restored the rest")
				if got := len(f.Records("orders")); got != records {
					t.Errorf("%d of %d records are there", got, records)
				}
			})
		})
	}
}

// Rights for a namespace end when it is dropped. A restore names those that users and roles had, and still lack.
func TestRestoreNamesMissingRights(t *testing.T) {
	clitest.Simulate(t, sim.Config{Nodes: 3}, testRestoreNamesMissingRights)
}

func testRestoreNamesMissingRights(t *testing.T, f *clitest.Cluster) {
	target := filepath.Join(t.TempDir(), "backups")
	for _, command := range []string{
		"namespace create others", "namespace create orders", "user add shop", "user grant shop read,write -n orders", "user add gone", "user grant gone read -n orders",
		"role add clerks", "role grant clerks read -n orders", "user add boss", "user grant boss read,write -n *", "user grant boss manage -n orders", "user grant shop read -n others",
		"backup create " + target,
	} {
		f.Run(strings.Fields(command)...).Want(t, 0)
	}
	restored := f.Run("restore", target, "-n", "orders", "--as", "copy").Want(t, 0)
	if strings.Contains(restored.Stderr, "grant") {
		t.Errorf("the namespace is still there with all rights, and it says\n%s", restored.Stderr)
	}
	f.Run("user", "rm", "gone", "--yes").Want(t, 0)
	f.Run("namespace", "drop", "orders", "--yes").Want(t, 0)
	restored = f.Run("restore", target, "-n", "orders").Want(t, 0)
	var commands []string
	for _, line := range strings.Split(restored.Stderr, "\n") {
		if command, ok := strings.CutPrefix(line, "  kvctl "); ok {
			commands = append(commands, command)
		}
	}
	want := []string{"role grant clerks read -n orders", "user grant boss manage -n orders", "user grant shop read,write -n orders"}
	if strings.Join(commands, "; ") != strings.Join(want, "; ") {
		t.Errorf("it names the commands\n%s, want\n%s", strings.Join(commands, "\n"), strings.Join(want, "\n"))
	}
	for _, command := range commands {
		f.Run(strings.Fields(command)...).Want(t, 0)
	}
	f.Run("namespace", "drop", "copy", "--yes").Want(t, 0)
	if again := f.Run("restore", target, "-n", "orders", "--as", "copy").Want(t, 0); strings.Contains(again.Stderr, "grant") {
		t.Errorf("all rights were granted again, and it says\n%s", again.Stderr)
	}
}

// After the loss of a cluster, users log in with the tokens and passwords that they had, if the backup is encrypted. Revoked
// certificates remain revoked in any case.
func TestRestoreLogins(t *testing.T) {
	slow.Test(t)
	for _, encrypted := range []bool{true, false} {
		t.Run(fmt.Sprintf("encrypted %t", encrypted), func(t *testing.T) {
			password := secure.HashPassword("the password")
			token, expired, stolen := [32]byte{1}, [32]byte{2}, [32]byte{3}
			dir := t.TempDir()
			target, flags := filepath.Join(dir, "backups"), []string(nil)
			var expires time.Time // of the old token: after the backup, and before the restore
			clitest.Simulate(t, sim.Config{Nodes: 1}, func(t *testing.T, f *clitest.Cluster) {
				f.Run("user", "add", "shop").Want(t, 0)
				f.Run("user", "add", "boss").Want(t, 0)
				f.Run("user", "grant", "shop", "read").Want(t, 0)
				f.Run("namespace", "create", "cache").Want(t, 0)
				f.Run("user", "grant", "shop", "read", "-n", "cache").Want(t, 0)
				expires = time.Now().Add(20 * time.Second)
				shop := &adminv1.AccessEdit_User{User: "shop"}
				_, err := f.Control("orch1").ChangeAccess(t.Context(), &adminv1.ChangeAccessRequest{Edits: []*adminv1.AccessEdit{
					{Of: shop, Edit: &adminv1.AccessEdit_PasswordHash{PasswordHash: password}},
					{Of: shop, Edit: &adminv1.AccessEdit_AddToken{AddToken: &topologyv1.Token{Id: "new", Hash: token[:]}}},
					{Of: shop, Edit: &adminv1.AccessEdit_AddToken{AddToken: &topologyv1.Token{Id: "old", Hash: expired[:], ExpiresMs: uint64(expires.UnixMilli())}}},
					{Edit: &adminv1.AccessEdit_RevokeCertificate{RevokeCertificate: &topologyv1.RevokedCertificate{Fingerprint: stolen[:], Name: "shop"}}},
				}})
				if err != nil {
					t.Fatal(err)
				}
				if encrypted {
					key := filepath.Join(dir, "key")
					if err := os.WriteFile(key, []byte(f.Run("backup", "key").Want(t, 0).Stdout), 0o600); err != nil {
						t.Fatal(err)
					}
					flags = []string{"--key-file", key}
				}
				f.Run(append([]string{"backup", "create", target, "-n", "default"}, flags...)...).Want(t, 0)
			})
			clitest.Simulate(t, sim.Config{Nodes: 1}, func(t *testing.T, other *clitest.Cluster) {
				time.Sleep(time.Until(expires))
				other.Run("user", "add", "boss").Want(t, 0)
				says := "restored the settings, and the users with their permissions, tokens and passwords"
				if !encrypted {
					says = "This backup has no tokens and passwords"
				}
				other.Run(append([]string{"restore", target, "--cluster"}, flags...)...).Want(t, 0, says, "boss existed before the restore", "shop does not get the permissions for namespace cache")
				access, err := other.Control("orch1").GetAccess(t.Context(), &adminv1.GetAccessRequest{})
				if err != nil {
					t.Fatal(err)
				}
				isShop := func(u *topologyv1.User) bool { return u.GetName() == "shop" }
				users := access.GetAccess().GetUsers()
				revoked := slices.ContainsFunc(access.GetAccess().GetRevoked(), func(c *topologyv1.RevokedCertificate) bool { return bytes.Equal(c.GetFingerprint(), stolen[:]) })
				if i := slices.IndexFunc(users, isShop); i < 0 || len(users[i].GetGrants()) != 1 || !revoked {
					t.Fatalf("the users are %v, and the stolen certificate is revoked: %t", users, revoked)
				}
				logins, err := other.Control("orch1").GetLogins(t.Context(), &adminv1.GetLoginsRequest{})
				if err != nil {
					t.Fatal(err)
				}
				has := slices.ContainsFunc(logins.GetUsers(), func(u *topologyv1.User) bool {
					return isShop(u) && u.GetPasswordHash() == password && len(u.GetTokens()) == 1 && bytes.Equal(u.GetTokens()[0].GetHash(), token[:])
				})
				if has != encrypted {
					t.Errorf("the logins are %v", logins.GetUsers())
				}
			})
		})
	}
}
