package ring

import (
	"errors"
	"fmt"
	"io"
	"strconv"
	"strings"

	"github.com/kvasirdb/kvasir/internal/cli/connect"
	"github.com/kvasirdb/kvasir/internal/cli/terminal"
	"github.com/kvasirdb/kvasir/internal/control/clusterstate"
	"github.com/kvasirdb/kvasir/internal/control/placement"
	"github.com/kvasirdb/kvasir/internal/core/quorum"
	"github.com/kvasirdb/kvasir/internal/core/topology"
	"github.com/kvasirdb/kvasir/internal/present/display"
)

// replicasDoc shows the ring with another N of a namespace. Its moves have no From: they
// are copies. It cannot be applied as a plan.
type replicasDoc struct {
	planDoc
	Namespace string `json:"namespace"`
	FromN     int    `json:"from_n"`
	N         int    `json:"n"`
}

// planReplicas plans NAMESPACE=N the way the orchestrators make it: N changes by one at a
// time, and present slots stay.
func planReplicas(t *topology.Topology, asked string, holds ringUse) (*replicasDoc, error) {
	name, text, _ := strings.Cut(asked, "=")
	n, err := strconv.Atoi(text)
	if err != nil || n < 1 || n > quorum.MaxN {
		return nil, terminal.Usagef("--replicas %s: want NAMESPACE=N, N from 1 to %d", asked, quorum.MaxN)
	}
	ns, err := connect.NamespaceOf(t, name)
	switch {
	case err != nil:
		return nil, err
	case ns.AlsoN != 0:
		return nil, fmt.Errorf("namespace %s is being changed: see kvctl operation ls", name)
	case n == ns.N:
		return nil, terminal.Usagef("--replicas %s: namespace %s has N=%d already", asked, name, n)
	}
	p, err := placement.PlanReplicas(t, ns, n, holds.holdings(t))
	if few, ok := errors.AsType[*placement.TooFewNodesError](err); ok && few.Region == "" {
		return nil, terminal.Usagef("N=%d needs %d nodes with slots, there are %d: start some, and give them slots with kvctl ring apply --add",
			n, n, few.Nodes)
	}
	if err != nil {
		return nil, err
	}
	var worse []string
	if c := p.Crowded[0]; c.After > c.Before {
		worse = append(worse, fmt.Sprintf("two replicas would share a zone in %d of %s, now in %d",
			c.After, display.Plural(len(t.Ring), "vnode"), c.Before))
	}
	d := &replicasDoc{newPlanDoc(t, p, holds, worse), name, ns.N, n}
	d.Kind, d.Strategy = clusterstate.KindReplicas, "widen"
	d.Title = fmt.Sprintf("N of namespace %s from %d to %d", name, ns.N, n)
	return d, nil
}

func (d *replicasDoc) write(w io.Writer) {
	tab := display.NewTable("NODE", "ZONE", ">SLOTS", ">THEN", ">COPIES")
	copies := map[string]int{}
	for _, m := range d.Moves {
		copies[m.To.Node]++
	}
	for _, n := range d.Nodes {
		tab.Add(n.Name, n.Zone, n.Before, n.After, copies[n.Name])
	}
	tab.Write(w)
	fmt.Fprintf(w, "\nmax/mean %.2f, then %.2f\n", d.Before.MaxOverMean, d.After.MaxOverMean)
	if d.N > d.FromN {
		fmt.Fprintf(w, "%s: %s of vnodes would be made\n", d.Title, display.Plural(len(d.Moves), "replica"))
		d.writeCost(w)
	} else {
		fmt.Fprintf(w, "%s: nothing is copied but what a remaining replica lacks\n", d.Title)
	}
	d.writeViolations(w)
	fmt.Fprintf(w, "nothing was changed: to change N, run kvctl namespace set %s --n %d --wait\n", d.Namespace, d.N)
}
