package atrest

import (
	"context"
	"errors"
	"log/slog"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/cockroachdb/pebble/v2/vfs"

	"github.com/kvasirdb/kvasir/internal/sys/cryptfs"
	"github.com/kvasirdb/kvasir/internal/sys/masterkey"
)

func TestTheSourceIsWatched(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		disk, first := vfs.NewMem(), masterkey.Keys{masterkey.New()}
		keyring, err := cryptfs.Open(disk, "/", first)
		if err != nil {
			t.Fatal(err)
		}
		var source atomic.Pointer[masterkey.Keys]
		read := func(context.Context) (masterkey.Keys, error) {
			if keys := source.Load(); keys != nil {
				return *keys, nil
			}
			return nil, errors.New("the vault is sealed")
		}
		k := New(Config{Name: "node1", FS: disk, Dir: "/", Keyring: keyring, Keys: first, ReadKeys: read, Logger: slog.New(slog.DiscardHandler)})
		go k.Run(t.Context())
		wantProblemAfter := func(d time.Duration, want string) {
			t.Helper()
			time.Sleep(d + time.Second)
			if got := k.Status().GetProblem(); !strings.Contains(got, want) || (got == "") != (want == "") {
				t.Fatalf("the problem is %q, want %q", got, want)
			}
		}
		wantProblemAfter(checkInterval, "the vault is sealed")
		if _, err := k.RotateKey(t.Context(), nil); err == nil || !strings.Contains(err.Error(), "still needs key "+first[0].ID()) {
			t.Errorf("a rotation without a source: %v", err)
		}
		source.Store(&first)
		wantProblemAfter(recheckInterval, "")
		source.Store(&masterkey.Keys{masterkey.New()})
		wantProblemAfter(checkInterval, "needs key "+first[0].ID())
		if _, err := k.RotateKey(t.Context(), nil); err != nil {
			t.Fatal(err)
		}
		wantProblemAfter(0, "")
	})
}
