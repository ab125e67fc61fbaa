package stalecopy

import (
	"log/slog"
	"testing"

	"github.com/cockroachdb/pebble/v2/vfs"

	"github.com/kvasirdb/kvasir/internal/core/topology"
	"github.com/kvasirdb/kvasir/internal/node/replica"
	"github.com/kvasirdb/kvasir/internal/node/storage"
	"github.com/kvasirdb/kvasir/internal/sys/chans"
	adminv1 "github.com/kvasirdb/kvasir/proto/kvasir/admin/v1"
)

// These are the decisions of a node that has no witnesses to ask. The simulation tests those that need a cluster.
func TestGuardFollowsTheRegistration(t *testing.T) {
	for _, tc := range []struct {
		name, objection string
		want            DirectoryState
	}{
		{"a registered directory votes", "", DirectoryState{BootID: "boot"}},
		{"a rejected directory is set aside", "too old", DirectoryState{OldCopy: "too old", SetAside: true}},
	} {
		t.Run(tc.name, func(t *testing.T) {
			logger := slog.New(slog.DiscardHandler)
			store, err := storage.Open(storage.Config{FS: vfs.NewMem(), Dir: "d", Logger: logger, Fatal: func(err error) { t.Error(err) }})
			if err != nil {
				t.Fatal(err)
			}
			defer store.Close()
			state, err := LoadDirectoryState(store)
			if err != nil {
				t.Fatal(err)
			}
			rejected, restarted, ended := tc.objection != "", false, false
			g, err := NewGuard(Config{
				Self: 1, BootID: "boot", Store: store, Fence: replica.NewFence(&topology.Topology{}), Logger: logger,
				Orchestrators: func() []string { return nil }, Serves: func(uint64) bool { return true }, Changed: func() {}, Restart: func() { restarted = true },
			}, state, !rejected, tc.objection)
			if err != nil {
				t.Fatal(err)
			}
			if r := g.Refusal(); r == nil || r.State != adminv1.NodeStatus_STATE_STARTING {
				t.Errorf("before the decision, the refusal is %v", r)
			}
			g.endVoting = func() { ended = true }
			if err := g.decide(); err != nil {
				t.Fatal(err)
			}
			if voting := chans.IsClosed(g.Voting()); voting == rejected || (g.Refusal() != nil) != rejected || restarted != rejected || ended != rejected {
				t.Errorf("voting %t, refusal %v, restarted %t, voting ended %t", voting, g.Refusal(), restarted, ended)
			}
			got, err := LoadDirectoryState(store)
			if got.Boot, got.Found = 0, nil; err != nil || got != tc.want {
				t.Errorf("the state on disk is %+v, %v; want %+v", got, err, tc.want)
			}
		})
	}
}
