package orchestrator

import (
	"log/slog"
	"strings"
	"testing"

	"github.com/cockroachdb/pebble/v2/vfs"

	"github.com/kvasirdb/kvasir/internal/test/harness/await"
	"github.com/kvasirdb/kvasir/internal/test/harness/loopback"
)

// An orchestrator that was just elected refuses requests until it has applied everything that was agreed on before. It must
// not say that it is ready, or the next command after kvctl dev start finds no leader.
func TestNewLeaderIsNotReadyYet(t *testing.T) {
	cfg := testConfig(1)
	cfg.RaftListen = loopback.Addresses(t, 1)[0]
	cfg.Peers[0].RaftAddress, cfg.Logger = cfg.RaftListen, slog.New(slog.DiscardHandler)
	cfg.Fatal = func(err error) { t.Error(err) }
	cfg.Seams.FS = vfs.NewMem()
	cfg.Seams.setDefaults(nil)
	o := &Orchestrator{cfg: cfg, machine: new(machine)}
	s, _ := settle(t, nil, &cfg)
	o.machine.set(s)
	if err := o.openRaft(); err != nil {
		t.Fatal(err)
	}
	defer o.raft.Close()
	await.Until(t, "it leads", func() bool { return o.raft.IsLeader() })
	if err := o.refusal(); err == nil || !strings.Contains(err.Error(), "has just been elected") {
		t.Errorf("before it has applied earlier changes: %v", err)
	}
	o.leading.Store(o.raft.Status().Term) // as takeOver does
	if err := o.refusal(); err != nil {
		t.Error(err)
	}
}
