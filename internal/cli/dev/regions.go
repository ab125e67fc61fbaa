package dev

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"github.com/kvasirdb/kvasir/internal/cli/connect"
	"github.com/kvasirdb/kvasir/internal/cli/links"
	"github.com/kvasirdb/kvasir/internal/core/topology"
	"github.com/kvasirdb/kvasir/internal/tools/devcluster"
)

// The second cluster of --link has the directory and the context of the first one with a suffix, and higher ports.
const (
	partnerSuffix = "-linked"
	partnerPorts  = 200
)

func partnerDir(c *devcluster.Cluster) string {
	if first, ok := strings.CutSuffix(c.Dir(), partnerSuffix); ok {
		if other, err := devcluster.Open(first, devcluster.Options{}); err == nil && other.Settings().Link {
			return first
		}
	}
	return c.Dir() + partnerSuffix
}

// withPartner returns a cluster, after the one that it is linked with if there is one.
func (d *Commands) withPartner(c *devcluster.Cluster) []*devcluster.Cluster {
	if partner, err := devcluster.Open(partnerDir(c), d.options()); err == nil && c.Settings().Link {
		return []*devcluster.Cluster{partner, c}
	}
	return []*devcluster.Cluster{c}
}

// startPartner starts the second cluster of --link, links the namespaces default at the first start, and returns its context.
func (d *Commands) startPartner(ctx context.Context, first *devcluster.Cluster, firstContext string) (string, error) {
	partner, err := devcluster.Open(partnerDir(first), d.options())
	if errors.Is(err, devcluster.ErrNoCluster) {
		settings := first.Settings()
		settings.Port += partnerPorts
		partner, err = devcluster.Create(ctx, partnerDir(first), settings, d.options())
	}
	if err != nil {
		return "", err
	}
	if err := cmp.Or(d.Config.RememberDev(partner.Dir()), d.Config.RememberDev(first.Dir())); err != nil {
		return "", err
	}
	err = d.Config.ChangeContexts(func(all *connect.Contexts) (err error) {
		all.ByName[firstContext+partnerSuffix], err = connect.DevContextOf(partner)
		return err
	})
	if err != nil {
		return "", err
	}
	started, err := partner.Start(ctx)
	if err != nil {
		return "", err
	}
	name, _, err := d.complete(ctx, partner, started, false)
	if err != nil {
		return "", err
	}
	own := &connect.Connection{Config: d.Config, Context: firstContext, Timeout: 10 * time.Second, Getenv: func(string) string { return "" }}
	return name, links.Pair(ctx, d.Term, own, name, topology.DefaultNamespace)
}

// stopAll stops a cluster with its partner, and removes their contexts.
func (d *Commands) stopAll(ctx context.Context, cluster *devcluster.Cluster, names ...string) (stopped []string, err error) {
	for _, c := range d.withPartner(cluster) {
		var failure error
		if c == cluster {
			stopped, failure = c.Stop(ctx, names...)
		} else {
			_, failure = c.Stop(ctx)
		}
		if failure == nil {
			failure = d.removeContext(c)
		}
		err = errors.Join(err, failure)
	}
	return stopped, err
}

func (d *Commands) networkCommands() []*cobra.Command {
	cut := func(ctx context.Context, cluster *devcluster.Cluster, regions []string) error {
		for _, c := range d.withPartner(cluster) {
			if err := c.Cut(ctx, regions...); err != nil {
				return err
			}
		}
		d.Term.Sayf("cut off: %s", cmp.Or(strings.Join(regions, ", "), "nothing"))
		return nil
	}
	return []*cobra.Command{
		d.on(&cobra.Command{
			Use: "cut REGION...", Short: "Simulate a network partition between regions, or between linked clusters",
			Long: `Cuts some regions of kvctl dev --regions off from all other regions, until you run kvctl dev heal.
The name link stands for the connection between the two clusters of kvctl dev --link. Clients still
reach every node.`,
			Example: "  kvctl dev cut ap\n  kvctl dev cut link",
		}, cut),
		d.on(&cobra.Command{Use: "heal", Short: "Undo kvctl dev cut", Example: "  kvctl dev heal"}, cut),
	}
}

// regionsToTry returns lines of the welcome for a cluster with regions or a link, or "".
func (d *Commands) regionsToTry(cluster *devcluster.Cluster, partnerContext string) string {
	switch regions := cluster.Settings().RegionNames(); {
	case partnerContext != "":
		return fmt.Sprintf("\n\nThe namespace default is linked with a second cluster:\n  %s --context %s get greeting\n  %[1]s link ls\n  %[1]s dev cut link",
			d.invocation(), partnerContext)
	case len(regions) > 0:
		return fmt.Sprintf("\n\nYou are in region %s, and quorums can name a place:\n  %s put greeting hello --w quorum@local --trace\n  %[2]s dev cut %[3]s",
			regions[0], d.invocation(), regions[len(regions)-1])
	}
	return ""
}
