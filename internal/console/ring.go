package console

import (
	"cmp"
	"fmt"
	"slices"
	"strings"

	"github.com/kvasirdb/kvasir/internal/core/parse"
	"github.com/kvasirdb/kvasir/internal/core/topology"
	"github.com/kvasirdb/kvasir/internal/present/display"
	"github.com/kvasirdb/kvasir/internal/present/view"
)

var ringPage = &page{name: "ring", Title: "Ring", Link: "ring", live: []string{"verdict", "picture", "form", "moves"}, update: drawRing}

// colours is how many the style sheet has.
const colours = fewNodes

type ringData struct {
	*topology.Topology
	Namespace *topology.Namespace
	Names     []string
	// Supposed names what is switched off. Verdict and Details say what can be served then.
	Supposed, Status, Verdict string
	Details                   []string
	Picture                   ringPicture
	Zones                     []ringZone
	// Key is what was typed. Its vnode has the Replicas, and the KeyVerdict if it cannot be served.
	Key, KeyVerdict, Command string
	Vnode                    uint32
	Replicas                 []string
	Operations               []*view.OperationDoc
	// Moving counts the vnodes of which a slot moves. Problem is why their progress is not known.
	Moving  int
	Problem error
}

type ringZone struct {
	Name  string
	Off   bool
	Nodes []*ringNode
}

type ringNode struct {
	Name, Share string
	Colour      int
	// Off is set if the viewer has switched the node off, and Down if it is not there, for that reason or really.
	Off, Down bool
}

func drawRing(l *pageView) (any, error) {
	s, err := l.state()
	if err == nil {
		err = view.CheckFormed(s.Topology)
	}
	if err != nil {
		return nil, err
	}
	t := s.Topology
	d := &ringData{Topology: t, Key: l.form.Get("key")}
	if len(t.Namespaces) == 0 {
		return nil, errNoNamespace
	}
	d.Namespace = cmp.Or(t.Namespace(cmp.Or(l.form.Get("namespace"), topology.DefaultNamespace)), &t.Namespaces[0])
	for i := range t.Namespaces {
		if ns := &t.Namespaces[i]; i < maxRows || ns == d.Namespace {
			d.Names = append(d.Names, ns.Name)
		}
	}
	nodes := d.addNodes(s, l.form["off"], l.form["zone"])
	availability := s.Evaluator(func(n *view.Node) bool { return nodes[n.Incarnation] == nil || !nodes[n.Incarnation].Down })
	d.evaluate(availability)
	lit := -1
	if d.Key != "" {
		d.lookUp(availability, nodes)
		lit = int(d.Vnode)
	}
	d.Picture = newRingPicture(t, d.Namespace, nodes, availability, lit)
	for i := range t.Ring {
		if t.Ring[i].Moving() >= 0 {
			d.Moving++
		}
	}
	operations, err := l.session.operations.get(l.ctx)
	d.Operations, d.Problem = underWay(t, operations.GetOperations()), err
	for _, o := range d.Operations {
		o.Moving = o.Moving[:min(len(o.Moving), fewLines)]
	}
	return d, nil
}

// addNodes lists the data nodes by zone, and returns them by incarnation. Of many nodes, those of a zone share a colour.
func (d *ringData) addNodes(s *state, nodesOff, zonesOff []string) map[uint64]*ringNode {
	data := s.Pick(func(n *view.Node) bool { return n.Role == topology.Data })
	for _, z := range zonesOf(data) {
		d.Zones = append(d.Zones, ringZone{Name: z.Name, Off: slices.Contains(zonesOff, z.Name)})
	}
	nodes, slots := map[uint64]*ringNode{}, d.SlotCounts(d.Namespace.N)
	var supposed []string
	for i, n := range data {
		zone := slices.IndexFunc(d.Zones, func(z ringZone) bool { return z.Name == n.Zone })
		r := &ringNode{Name: n.Name, Colour: i, Off: slices.Contains(nodesOff, n.Name)}
		r.Share = strings.TrimSuffix(fmt.Sprintf("%.1f", 100*float64(slots[n.Incarnation])/float64(len(d.Ring))), ".0") + "%"
		r.Down = r.Off || d.Zones[zone].Off || n.Down() != ""
		if len(data) > fewNodes {
			r.Colour = zone % colours
		}
		if r.Off {
			supposed = append(supposed, n.Name)
		}
		nodes[n.Incarnation], d.Zones[zone].Nodes = r, append(d.Zones[zone].Nodes, r)
	}
	for _, z := range d.Zones {
		if z.Off {
			supposed = append(supposed, "zone "+z.Name)
		}
	}
	d.Supposed = display.Enumeration(supposed, "and")
	return nodes
}

func (d *ringData) evaluate(availability *topology.ServiceEvaluator) {
	health := view.HealthDoc{Namespaces: view.NamespaceHealth(d.Topology, availability)}
	d.Details = few(view.Shortfalls(health.Namespaces))
	switch failing := len(health.Failures()) > 0; {
	case failing && d.Supposed != "":
		d.Status, d.Verdict = view.HealthUnavailable, fmt.Sprintf("without %s, some keys could not be read or written", d.Supposed)
	case failing:
		d.Status, d.Verdict = view.HealthUnavailable, "some keys cannot be read or written"
	case d.Supposed != "":
		d.Status, d.Verdict = view.HealthOK, fmt.Sprintf("without %s, every key could still be read and written", d.Supposed)
	default:
		d.Status, d.Verdict = view.HealthOK, "every key has enough replicas to be read and written"
	}
}

// lookUp finds the vnode and the replicas of the key.
func (d *ringData) lookUp(availability *topology.ServiceEvaluator, nodes map[uint64]*ringNode) {
	d.Vnode = d.VnodeOf(d.Namespace, []byte(d.Key))
	d.Command = fmt.Sprintf("kvctl ring describe -n %s -- %s", d.Namespace.Name, parse.ShellWord(d.Key))
	slots := d.Ring[d.Vnode].Slots
	for _, slot := range slots[:min(len(slots), d.Namespace.N)] {
		name := d.NodeName(slot.Node)
		if n := nodes[slot.Node]; n == nil || n.Down {
			name += " (off)"
		}
		if slot.Incoming != 0 {
			name += " → " + d.NodeName(slot.Incoming)
		}
		d.Replicas = append(d.Replicas, name)
	}
	switch s := availability.Vnode(d.Namespace, d.Vnode); {
	case s.Serves():
	case s.NotReadable == 0:
		d.KeyVerdict = "It can be read, but not written."
	case s.NotWritable+s.HeldUp == 0:
		d.KeyVerdict = "It can be written, but not read."
	default:
		d.KeyVerdict = "It can be neither read nor written."
	}
}
