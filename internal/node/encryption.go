package node

import (
	"context"
	"time"

	"github.com/kvasirdb/kvasir/internal/node/pace"
	"github.com/kvasirdb/kvasir/internal/transport/atrest"
)

// newKeyKeeper returns what manages the encryption of the store.
// REQUIRES: the store is open, and will not be set aside.
func (n *Node) newKeyKeeper() *atrest.Keeper {
	return atrest.New(atrest.Config{
		Name: n.cfg.Name, FS: n.cfg.Seams.FS, Dir: n.cfg.DataDir, Logger: n.cfg.Logger,
		Keyring: n.store.Keyring(), Keys: n.masterKeys, ReadKeys: n.cfg.Seams.ReadKeys,
		Rewrite: n.rewriteStale, PlainBackups: n.cfg.BackupKeyFile == "",
	})
}

func (n *Node) rewriteStale(ctx context.Context) error {
	return n.store.RewriteStale(ctx, func(worked time.Duration) { n.pacer.Yield(ctx, pace.Rewrite, worked, nil) })
}
