package orchestrator

import (
	"errors"
	"fmt"
	"strings"
	"time"

	"google.golang.org/grpc/codes"

	"github.com/kvasirdb/kvasir/internal/control/raftgroup"
	"github.com/kvasirdb/kvasir/internal/core/topology"
	"github.com/kvasirdb/kvasir/internal/transport/kverror"
)

// refusal returns why the cluster cannot be changed through this orchestrator now, and what to do, or nil. It asks nobody
// and does not wait.
func (o *Orchestrator) refusal() error {
	if a := o.raft.Absent(); a != nil {
		if err := o.orphaned(); err != nil {
			return err
		}
		return absent(a)
	}
	if err := o.removed(); err != nil {
		return err
	}
	if !o.led() {
		return errors.New("the orchestrators have no leader: an election is in progress, or less than a majority of them is running with their data. Start the others; if a majority of them is lost with its disks, run kvctl recover")
	}
	if err := o.unbegun(); err != nil {
		return err
	}
	if err := o.orphaned(); err != nil {
		return err
	}
	if o.machine.topology() == nil {
		if why := o.unfounded.Load(); why != nil {
			return errors.New(*why)
		}
		return errors.New("the cluster has not been founded")
	}
	if err := o.superseded(0); err != nil {
		return err
	}
	if o.late() && time.Since(o.started)-time.Duration(o.seenAt.Load()) > applyTime {
		return o.regression()
	}
	if o.raft.IsLeader() && !o.leads() {
		return errors.New("this orchestrator has just been elected, and first applies what was agreed on before")
	}
	return nil
}

// absent says what an orchestrator with an empty data directory waits for.
func absent(a *raftgroup.Absence) error {
	names := func(names []string, does, do string) string {
		switch len(names) {
		case 0:
			return ""
		case 1:
			return "; " + names[0] + " " + does
		}
		return "; " + strings.Join(names, ", ") + " " + do
	}
	silent := names(a.Silent, "does not answer", "do not answer")
	switch {
	case a.CatchingUp:
		return errors.New("this orchestrator has started with an empty data directory, and is receiving the data of the others")
	case a.Stranger:
		return errors.New("the data directory of this orchestrator is empty, and it is not one of the cluster's orchestrators: add it with kvctl orchestrator add, or kvctl orchestrator replace")
	case !a.Joins:
		return fmt.Errorf("the data directory of this orchestrator is empty, and a new cluster begins once all of its orchestrators are running%s", silent)
	}
	return fmt.Errorf("the data directory of this orchestrator is empty: it votes again once a majority of the orchestrators is running with their data%s%s. Start the others; if a majority of them is lost with its disks, run kvctl recover",
		silent, names(a.Empty, "has an empty data directory, too", "have empty data directories, too"))
}

// applyTime is how long an orchestrator may need to apply an epoch that nodes have heard of from another one.
const applyTime = time.Second

// late reports whether a node has a later epoch than this orchestrator.
func (o *Orchestrator) late() bool {
	t := o.machine.topology()
	return t != nil && t.Epoch < o.seen.Load()
}

// regression is the error of a leader whose state is older than that of the nodes.
func (o *Orchestrator) regression() error {
	return kverror.Errorf(codes.DataLoss, "EPOCH_REGRESSION",
		"refusing all changes: the orchestrators are at epoch %s, but a node has epoch %s, so their data directories are older copies; restore newer ones, or run kvctl recover, which continues with what the nodes have",
		topology.EpochString(o.machine.topology().Epoch), topology.EpochString(o.seen.Load()))
}
