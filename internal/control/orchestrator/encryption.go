package orchestrator

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"

	"google.golang.org/grpc/codes"

	"github.com/kvasirdb/kvasir/internal/control/raftgroup"
	"github.com/kvasirdb/kvasir/internal/core/topology"
	"github.com/kvasirdb/kvasir/internal/transport/atrest"
	"github.com/kvasirdb/kvasir/internal/transport/kverror"
)

func (o *Orchestrator) newKeyKeeper() *atrest.Keeper {
	return atrest.New(atrest.Config{
		Name: o.cfg.Name, FS: o.cfg.Seams.FS, Dir: o.cfg.DataDir, Logger: o.cfg.Logger,
		Keyring: o.raft.Keyring(), Keys: o.masterKeys, ReadKeys: o.cfg.Seams.ReadKeys,
	})
}

// checkAllEncrypted returns an error if the setting require_encryption is about to be turned on, and some process may have no key.
func (o *Orchestrator) checkAllEncrypted(ctx context.Context, t *topology.Topology, next topology.Settings) error {
	if t.Settings.RequireEncryption == topology.On || next.RequireEncryption == topology.Off {
		return nil
	}
	var obstacles []string
	check := func(kind, name string, answers, encrypted bool) {
		switch {
		case !answers:
			obstacles = append(obstacles, fmt.Sprintf("%s %s does not answer", kind, name))
		case !encrypted:
			obstacles = append(obstacles, fmt.Sprintf("%s %s has no key", kind, name))
		}
	}
	c := o.takeCensus(ctx, t, patienceOf(ctx))
	for name, s := range c.nodes {
		check("node", name, s != nil, s.GetEncryption() != nil)
	}
	for name, s := range c.orchestrators {
		check("orchestrator", name, s != nil, s.GetEncryption() != nil)
	}
	if len(obstacles) == 0 {
		return nil
	}
	slices.Sort(obstacles)
	return kverror.Errorf(codes.FailedPrecondition, kverror.ReasonEncryption,
		"%s can be on once each process runs with a key: %s", topology.KeyRequireEncryption, strings.Join(obstacles, "; "))
}

func (o *Orchestrator) requiresKey() bool {
	t := o.machine.topology()
	return t != nil && t.Settings.RequireEncryption == topology.On
}

// raftFailed ends the orchestrator. If it lacks a key, the message says how to give it one.
func (o *Orchestrator) raftFailed(err error) {
	if errors.Is(err, raftgroup.ErrKeyRequired) {
		err = atrest.Unencrypted("orchestrator", o.cfg.Name)
	}
	o.cfg.Fatal(err)
}
