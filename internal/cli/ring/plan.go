// Package ring has the commands that show and change which nodes hold which keys, and those that steer the operations
// by which this happens.
package ring

import (
	"errors"
	"fmt"
	"io"
	"slices"
	"strconv"
	"strings"

	"github.com/spf13/cobra"
	"google.golang.org/grpc/codes"

	"github.com/kvasirdb/kvasir/internal/cli/connect"
	"github.com/kvasirdb/kvasir/internal/cli/terminal"
	"github.com/kvasirdb/kvasir/internal/control/placement"
	"github.com/kvasirdb/kvasir/internal/core/quorum"
	"github.com/kvasirdb/kvasir/internal/core/topology"
	"github.com/kvasirdb/kvasir/internal/present/display"
	"github.com/kvasirdb/kvasir/internal/transport/kverror"
)

// planRequest is the change that the flags ask for.
type planRequest struct {
	add      string
	zone     string
	remove   []string
	replace  string
	strategy string // or "", for the default
	steps    bool
	// kind is that of the operation that the plan is for; leave says that the removed
	// nodes leave the cluster.
	kind  string
	leave bool
	// fewerReplicas allows that automatic Ns are lowered. lowered is set once that was confirmed and done.
	fewerReplicas, lowered bool
}

func Plan(term *terminal.Terminal, cluster *connect.Connection) *cobra.Command {
	r := planRequest{kind: "apply"}
	var out, replicas string
	var verbose bool
	cmd := &cobra.Command{
		Use:   "plan",
		Short: "Show what a change of the ring would move, without changing anything",
		Long: `Shows which slots (replicas of vnodes) would move if nodes joined or left, and how evenly the data
would be spread afterwards. Nothing is changed. To carry out a plan saved with --out or -o json,
pass it to kvctl ring apply.

--add takes the names of registered nodes, or a number of nodes. With a number, the plan uses spares
first. For the rest it plans nodes that you still have to start, each in the zone with the fewest
nodes. --replace gives all slots of one node to another node. Without --add and --remove, the plan
shows what the strategy would change for the present nodes, for example after some of them were
started in other zones. --replicas shows where the replicas would be if a namespace had another N.
To change N, use kvctl namespace set.

The sizes are those that the nodes report. The time is an estimate: 64 MiB/s for each receiving
node, and at least 2 s for every 32 moves of a node. --steps shows the stages of the moves: each
node runs a limited number of moves at the same time, and the slots of one vnode move one after the
other.

The plan also shows how many pairs of nodes share a vnode. With N=3, some keys lose their quorum if
both nodes of such a pair fail. With fewer pairs, the nodes also serve more requests.

The strategies are:

  even      gives every node the same number of slots, as far as zones allow, and moves little
            more than the share of the new nodes
  weighted  gives every node the same number of bytes, and moves nothing while all nodes are
            within 5% of the mean. If a namespace has partitions, the requests of the last
            minutes count, too
  split     gives each new node half of one node's slots. It moves the least data, but with a
            fourth node the shares are 33, 17, 33 and 17%
  copysets  works like even, or like weighted if the setting placement says so, and keeps the
            number of pairs low. For that it moves up to 1.5 times the share of new nodes, and
            2.5 times the share of removed nodes

The default is copysets, or even if the setting copysets is off. --strategy copysets without --add
or --remove converts the whole ring, which can move most of the data.`,
		Example: `  kvctl ring plan --add 1
  kvctl ring plan --add 3 --strategy split
  kvctl ring plan --strategy weighted --steps
  kvctl ring plan --strategy copysets
  kvctl ring plan --add node4,node5 --remove node1
  kvctl ring plan --replace node2=node6 --out plan.json
  kvctl ring plan --replicas orders=5`,
		RunE: func(cmd *cobra.Command, _ []string) error {
			t, err := cluster.FormedTopology(cmd.Context())
			if err != nil {
				return err
			}
			uses, _, err := nodeUses(cmd.Context(), cluster, t)
			if err != nil {
				return err
			}
			if replicas != "" {
				d, err := planReplicas(t, replicas, uses)
				if err != nil {
					return err
				}
				return term.Print(d, d.write)
			}
			d, err := planRing(t, r, uses)
			if err != nil {
				return err
			}
			d.verbose = verbose
			if out != "" {
				if err := writePlan(out, d); err != nil {
					return err
				}
			}
			return term.Print(d, func(w io.Writer) {
				d.write(w)
				d.writeNext(w, out)
			})
		},
	}
	r.addFlags(cmd)
	cmd.Flags().StringVar(&out, "out", "", "file to write the plan to")
	cmd.Flags().BoolVarP(&verbose, "verbose", "v", false, "also show statistics of how even the ring is")
	cmd.Flags().BoolVar(&r.steps, "steps", false, "show the stages in which the moves would be made")
	cmd.Flags().StringVar(&replicas, "replicas", "", "NAMESPACE=N: plan another number of replicas")
	terminal.Excludes(cmd, "replicas", "out", "add", "zone", "remove", "replace", "strategy", "steps")
	return cmd
}

func (r *planRequest) addFlags(cmd *cobra.Command) {
	cmd.Flags().StringVar(&r.add, "add", "", "nodes to add: a number, or names separated by commas")
	cmd.Flags().StringVar(&r.zone, "zone", "", "zone of the added nodes that you still have to start")
	cmd.Flags().StringSliceVar(&r.remove, "remove", nil, "nodes to take all slots from, by name")
	cmd.Flags().StringVar(&r.replace, "replace", "", "OLD=NEW: give all slots of a node to a spare")
	cmd.Flags().StringVar(&r.strategy, "strategy", "", "copysets, even, weighted or split; kvctl ring plan --help explains them and the default")
	terminal.Excludes(cmd, "replace", "add", "remove", "strategy")
}

// planFormat is the version of the document that a plan is.
const planFormat = 1

// planDoc is a plan as a document.
type planDoc struct {
	// verbose is set to write statistics, too.
	verbose bool
	// weighs is set if the plan balances bytes.
	weighs bool
	// unspread has lines about the namespaces that gain too little from the nodes that the plan adds.
	unspread []string
	Format   int                     `json:"format"`
	Cluster  string                  `json:"cluster_id"`
	Kind     string                  `json:"kind"`
	Title    string                  `json:"title"`
	Strategy string                  `json:"strategy"`
	Epoch    uint64                  `json:"epoch"`
	Leave    []nodeRef               `json:"leave"`
	Nodes    []placement.PlannedNode `json:"nodes"`
	Before   placement.Evenness      `json:"before"`
	After    placement.Evenness      `json:"after"`
	Slots    int                     `json:"slots"`
	Moves    []slotMoveDoc           `json:"moves"`
	// Vnodes is how many vnodes have slots that move.
	Vnodes int `json:"vnodes_with_moves"`
	// Forced are the zones whose nodes cannot have the same as all others.
	Forced []string `json:"forced_zones"`
	// Bytes is about what the moves copy, EstimatedMs about how long they take; null where
	// no node says what it holds.
	Bytes       *uint64   `json:"bytes"`
	EstimatedMs *int64    `json:"estimated_ms"`
	Zones       []zoneDoc `json:"zones"`
	// Violations are what would be against a rule, or could not be made.
	Violations []string `json:"violations"`
	// Mended is what would be better.
	Mended []string `json:"mended,omitempty"`
	// Data says how evenly bytes are spread; null where there are none, or no node says.
	Data *placement.DataEvenness `json:"data"`
	// SharingBefore and SharingAfter say how many nodes hold the same vnodes.
	SharingBefore []placement.Sharing `json:"sharing_before"`
	SharingAfter  []placement.Sharing `json:"sharing_after"`
	// Stages are how the moves would be made, if that was asked for.
	Stages []placement.Stage `json:"stages,omitempty"`
}

// nodeRef names a node; its incarnation is 0 when it is still to be started.
type nodeRef struct {
	Node        string `json:"node"`
	Incarnation uint64 `json:"incarnation"`
}

type slotMoveDoc struct {
	Vnode int `json:"vnode"`
	Slot  int `json:"slot"`
	// From is null for a replica that is new.
	From *nodeRef `json:"from"`
	To   nodeRef  `json:"to"`
}

// zoneDoc is what a plan makes of a zone.
type zoneDoc struct {
	Zone        string `json:"zone"`
	NodesBefore int    `json:"nodes_before"`
	NodesAfter  int    `json:"nodes_after"`
	SlotsBefore int    `json:"slots_before"`
	SlotsAfter  int    `json:"slots_after"`
}

// newPlanDoc returns the document of a plan, with nodes and zones in order of their names.
func newPlanDoc(t *topology.Topology, p *placement.Plan, holds ringUse, violations []string) planDoc {
	d := planDoc{
		Format: planFormat, Cluster: t.ClusterID, Epoch: t.Epoch, Leave: []nodeRef{}, Nodes: p.Nodes, Before: p.Before, After: p.After,
		Slots: p.Slots, Moves: []slotMoveDoc{}, Forced: append([]string{}, p.Forced...), Bytes: p.Bytes, Zones: []zoneDoc{},
		Violations: append([]string{}, violations...), Data: p.Data, SharingBefore: p.SharingBefore, SharingAfter: p.SharingAfter,
	}
	if p.Bytes != nil {
		d.EstimatedMs = new(p.Takes.Milliseconds())
	}
	refs := map[uint64]nodeRef{}
	slices.SortFunc(d.Nodes, func(a, b placement.PlannedNode) int { return display.CompareNames(a.Name, b.Name) })
	for _, n := range d.Nodes {
		refs[n.ID] = nodeRef{Node: n.Name}
		if n.Exists {
			refs[n.ID] = nodeRef{n.Name, n.ID}
		}
		if n.Exists && n.Receives > 0 && len(holds) > 0 && holds[n.ID] == nil {
			d.Violations = append(d.Violations, fmt.Sprintf("%s does not answer: what moves there waits until it does", n.Name))
		}
	}
	d.Violations = append(d.Violations, topology.Convert(holds.shortages(t, p), shortageText)...)
	for i, m := range p.Moves {
		move := slotMoveDoc{Vnode: int(m.Vnode), Slot: m.Slot, To: refs[m.To]}
		if m.From != 0 {
			move.From = new(refs[m.From])
		}
		d.Moves = append(d.Moves, move)
		if i == 0 || m.Vnode != p.Moves[i-1].Vnode {
			d.Vnodes++
		}
	}
	slices.SortFunc(d.Forced, display.CompareNames)
	slices.SortStableFunc(d.Nodes, func(a, b placement.PlannedNode) int { return display.CompareNames(a.Zone, b.Zone) })
	for _, n := range d.Nodes {
		if len(d.Zones) == 0 || d.Zones[len(d.Zones)-1].Zone != n.Zone {
			d.Zones = append(d.Zones, zoneDoc{Zone: n.Zone})
		}
		z := &d.Zones[len(d.Zones)-1]
		z.SlotsBefore += n.Before
		z.SlotsAfter += n.After
		z.NodesBefore += min(n.Before, 1)
		z.NodesAfter += min(n.After, 1)
	}
	return d
}

// holdings returns what the vnodes hold, or nil where no node says.
func (u ringUse) holdings(t *topology.Topology) placement.Holdings {
	if len(u) == 0 {
		return nil
	}
	h := placement.NewHoldings(t)
	for _, n := range u {
		h.Add(t, n.vnodes)
	}
	return h
}

// weighable returns an error when no node with a slot of a vnode says what it holds.
func (u ringUse) weighable(t *topology.Topology) error {
	unknown := 0
	for v := range t.Ring {
		if !slices.ContainsFunc(t.Ring[v].Slots, func(s topology.Slot) bool { return u[s.Node] != nil }) {
			unknown++
		}
	}
	if unknown == 0 {
		return nil
	}
	var silent []string
	for n := range t.SlotCounts(quorum.MaxN) {
		if u[n] == nil {
			silent = append(silent, t.NodeName(n))
		}
	}
	slices.SortFunc(silent, display.CompareNames)
	return kverror.Errorf(codes.Unavailable, "USE_UNKNOWN", "--strategy weighted needs to know what every vnode holds, "+
		"and no node says so for %s: start %s, or use --strategy even", display.Plural(unknown, "vnode"), strings.Join(silent, ", "))
}

// tooFewNodesError is the error of a plan that would leave fewer nodes than a namespace needs.
type tooFewNodesError struct {
	error
	left int
}

// Unwrap returns the error itself.
func (e tooFewNodesError) Unwrap() error { return e.error }

// planRing plans what is asked for, with what the nodes say they hold.
func planRing(t *topology.Topology, r planRequest, holds ringUse) (*planDoc, error) {
	c, err := r.change(t)
	if err == nil && r.strategy == placement.StrategyWeighted {
		err = holds.weighable(t)
	}
	if err != nil {
		return nil, err
	}
	// A node that is down must not prevent its own removal, so copysets counts slots then, as the orchestrators do.
	c.Weighs = c.Strategy == placement.StrategyCopysets && t.Settings.Placement == topology.PlaceWeighted && holds.weighable(t) == nil
	for _, n := range holds {
		c.Loads = append(c.Loads, n.loads...)
	}
	p, err := c.Plan(t, holds.holdings(t))
	if few, ok := errors.AsType[*placement.TooFewNodesError](err); ok && few.Region == "" {
		return nil, tooFewNodesError{tooFewNodes(t, few.Nodes), few.Nodes}
	}
	if err != nil {
		return nil, terminal.UsageError{Err: err}
	}
	if r.strategy == "" {
		p = holds.fittingPlan(t, c, p)
	}
	worse, better := crowded(t, p)
	d := newPlanDoc(t, p, holds, worse)
	d.Kind, d.Title, d.Strategy, d.Mended = r.kind, r.title(), c.Strategy, better
	d.weighs = c.Weighs || c.Strategy == placement.StrategyWeighted
	if r.add != "" {
		d.unspread = unspread(t, p)
	}
	if r.leave {
		for _, inc := range c.Remove {
			d.Leave = append(d.Leave, nodeRef{t.NodeName(inc), inc})
		}
	}
	if r.steps {
		d.Stages = p.Stages()
	}
	return &d, nil
}

// change returns what the flags ask for.
func (r *planRequest) change(t *topology.Topology) (*placement.Change, error) {
	if !slices.Contains([]string{"", placement.StrategyCopysets, placement.StrategyEven, placement.StrategyWeighted, placement.StrategySplit}, r.strategy) {
		return nil, terminal.Usagef("there is no strategy %q: use copysets, even, weighted or split", r.strategy)
	}
	c := &placement.Change{Strategy: r.strategy, Zone: r.zone, Leave: r.leave}
	remove, add := r.remove, r.add
	if r.replace != "" {
		old, spare, ok := strings.Cut(r.replace, "=")
		if !ok {
			return nil, terminal.Usagef("--replace %s: want OLD=NEW", r.replace)
		}
		remove, add = []string{old}, spare
		c.Strategy = placement.StrategyReplace
	}
	var err error
	if c.Remove, err = r.find(t, remove); err != nil {
		return nil, err
	}
	if c.More, err = strconv.Atoi(add); add != "" && err != nil || r.replace != "" {
		c.More = 0
		if c.Add, err = r.find(t, strings.Split(add, ",")); err != nil {
			return nil, err
		}
	}
	if c.More < 0 || c.More > maxAdded {
		return nil, terminal.Usagef("--add %d: want names, or a number up to %d", c.More, maxAdded)
	}
	if c.Strategy == "" {
		c.Strategy = placement.StrategyEven
		c.OnlyKeepsSets = true // a conversion moves much of the data, so it is made only on request
		if t.Settings.Copysets == topology.On {
			c.Strategy = placement.StrategyCopysets
		}
	}
	return c, nil
}

// maxAdded bounds the nodes that a plan adds.
const maxAdded = 1000

// find returns the incarnations of nodes by their names.
func (r *planRequest) find(t *topology.Topology, names []string) (out []uint64, _ error) {
	for _, name := range names {
		n, err := connect.ResolveNode(t, strings.TrimSpace(name))
		if err != nil {
			return nil, err
		}
		if n.Role == topology.Reporting && r.kind != "decommission" {
			return nil, terminal.Usagef("%[1]s is a reporting node and has no slots: to move its copies to other reporting nodes, "+
				"use kvctl node drain %[1]s or kvctl node decommission %[1]s", n.Name)
		}
		out = append(out, n.Incarnation)
	}
	return out, nil
}

// title says what a plan is for.
func (r planRequest) title() string {
	if old, spare, ok := strings.Cut(r.replace, "="); ok {
		return spare + " takes the place of " + old
	}
	var parts []string
	if r.add != "" && r.add != "0" {
		parts = append(parts, "add "+r.add)
	}
	if len(r.remove) > 0 {
		verb := r.kind
		if r.kind == "apply" {
			verb = "remove"
		}
		parts = append(parts, verb+" "+strings.Join(r.remove, ", "))
	}
	switch {
	case len(parts) > 0:
		return strings.Join(parts, ", ")
	case r.strategy == placement.StrategyCopysets:
		return "convert the ring to copysets"
	}
	return "even out the ring"
}
