package ring

import (
	"fmt"
	"io"
	"slices"
	"strings"

	"github.com/spf13/cobra"

	"github.com/kvasirdb/kvasir/internal/cli/connect"
	"github.com/kvasirdb/kvasir/internal/cli/terminal"
	"github.com/kvasirdb/kvasir/internal/core/partition"
	"github.com/kvasirdb/kvasir/internal/core/quorum"
	"github.com/kvasirdb/kvasir/internal/core/ring"
	"github.com/kvasirdb/kvasir/internal/core/topology"
	"github.com/kvasirdb/kvasir/internal/gateway/jsondoc"
	"github.com/kvasirdb/kvasir/internal/present/display"
	"github.com/kvasirdb/kvasir/internal/present/view"
)

func Show(term *terminal.Terminal, cluster *connect.Connection) *cobra.Command {
	return &cobra.Command{
		Use:   "show",
		Short: "List the vnodes with their slots",
		Long: `Lists the vnodes (ranges of the ring) in order, with their slots. Each slot names a node. A
namespace with N replicas stores its keys on the nodes of the first N slots.`,
		Example: "  kvctl ring show\n  kvctl ring show -o json",
		RunE: func(cmd *cobra.Command, _ []string) error {
			t, err := cluster.FormedTopology(cmd.Context())
			if err != nil {
				return err
			}
			docs, tab := []display.Object{}, display.NewTable(">VNODE", "FIRST TOKEN", ">CHANGED", "SLOTS")
			for v := range t.Vnodes {
				first, _ := ring.Range(v, t.Vnodes)
				slots := topology.Convert(t.Ring[v].Slots, func(s topology.Slot) string { return slotText(t, s) })
				docs = append(docs, vnodeDoc(t, v, quorum.MaxN))
				tab.Add(v, tokenText(first), topology.EpochString(t.Ring[v].ChangedEpoch), strings.Join(slots, "  "))
			}
			return term.Print(docs, tab.Write)
		},
	}
}

func tokenText(t ring.Token) string { return fmt.Sprintf("%016x", uint64(t)) }

// slotText is a slot in a table: its node, and the one that it moves to.
func slotText(t *topology.Topology, s topology.Slot) string {
	if s.Incoming != 0 {
		return fmt.Sprintf("%s→%s (%s)", t.NodeName(s.Node), t.NodeName(s.Incoming), s.Phase)
	}
	return t.NodeName(s.Node)
}

// vnodeDoc describes a vnode with the first n of its slots.
func vnodeDoc(t *topology.Topology, vnode uint32, n int) display.Object {
	first, last := ring.Range(vnode, t.Vnodes)
	slots := t.Ring[vnode].Slots
	return display.Object{
		"vnode", vnode, "first_token", tokenText(first), "last_token", tokenText(last), "changed_epoch", t.Ring[vnode].ChangedEpoch,
		"slots", topology.Convert(slots[:min(n, len(slots))], func(s topology.Slot) display.Object {
			zone, incoming := "", ""
			if node := t.Node(s.Node); node != nil {
				zone = node.Zone
			}
			if s.Incoming != 0 {
				incoming = t.NodeName(s.Incoming)
			}
			return display.Object{
				"node", t.NodeName(s.Node), "incarnation", s.Node, "zone", zone, "region,omitempty", t.RegionOf(s.Node),
				"phase", s.Phase.String(), "incoming,omitempty", incoming,
			}
		}),
	}
}

func Describe(term *terminal.Terminal, cluster *connect.Connection) *cobra.Command {
	f := &terminal.RecordFlags{}
	cmd := &cobra.Command{
		Use:   "describe KEY",
		Short: "Show which nodes hold a key",
		Long: `Shows a key's token (its hash) and vnode (its range of the ring), and the nodes that hold its
replicas, with their health. The key does not need to exist. In a sharded namespace, the key's hash
slot and shard take the place of the token.`,
		Example: "  kvctl ring describe greeting\n  kvctl ring describe greeting -n orders -o json",
		RunE: func(cmd *cobra.Command, args []string) error {
			v, err := connect.Fetch(cmd.Context(), cluster)
			if err != nil {
				return err
			}
			if err := view.CheckFormed(v.Topology); err != nil {
				return err
			}
			ns, err := connect.NamespaceOf(v.Topology, f.Namespace)
			if err != nil {
				return err
			}
			return printPlace(term, v, ns, []byte(args[0]))
		},
	}
	f.AddNamespace(cmd)
	return cmd
}

func printPlace(term *terminal.Terminal, v *view.Cluster, ns *topology.Namespace, key []byte) error {
	t := v.Topology
	hashed, shared := ns.Partition.Of(key)
	vnode, token := t.VnodeOf(ns, key), tokenText(ring.TokenOf(hashed))
	doc := append(jsondoc.Bytes("key", key), "namespace", ns.Name)
	var place []string
	switch {
	case ns.IsSharded(): // the vnode of a shard is chosen, and follows from no token
		slot, shard := partition.SlotOf(key), ns.Partition.ShardOf(key)
		first, last := ns.Partition.SlotsOf(shard)
		proposer := t.NodeName(view.ProposerOf(t, ns, key))
		doc = append(doc, "hash_slot", slot, "shard", shard, "proposer", proposer)
		place = []string{"hash slot", fmt.Sprint(slot), "shard", fmt.Sprintf("%d of %d: hash slots %d to %d, proposer %s", shard, ns.Partition.Shards(), first, last, proposer)}
	case shared:
		doc = append(append(doc, "token", token), jsondoc.Bytes("partition", hashed)...)
		place = []string{"token", token + ", of its partition key " + display.Quoted(hashed)}
	default:
		doc, place = append(doc, "token", token), []string{"token", token}
	}
	return term.Print(append(doc, vnodeDoc(t, vnode, ns.N)...), func(w io.Writer) {
		first, last := ring.Range(vnode, t.Vnodes)
		display.Fields(w, slices.Concat([]string{"key", fmt.Sprintf("%s in namespace %s", display.Quoted(key), ns.Name)}, place, []string{
			"vnode", fmt.Sprintf("%d of %d: tokens %s to %s", vnode, t.Vnodes, tokenText(first), tokenText(last)),
			"replicas", fmt.Sprintf("N=%d; W=%s must have a write, R=%s must answer a read", ns.N, display.QuorumText(ns.W, ns.N), display.QuorumText(ns.R, ns.N)),
		})...)
		tab := display.NewTable(">SLOT", "NODE", "ZONE", "ADDRESS", "HEALTH", "PHASE")
		add := func(slot string, incarnation uint64, phase string) {
			for _, n := range v.Pick(func(n *view.Node) bool { return n.Incarnation == incarnation }) {
				tab.Add(slot, n.Name, n.Where(), n.Address, n.HealthText(), phase)
				return
			}
			tab.Add(slot, t.NodeName(incarnation), "", "-", "removed", phase)
		}
		for i, s := range t.Ring[vnode].Slots[:min(ns.N, len(t.Ring[vnode].Slots))] {
			add(fmt.Sprint(i+1), s.Node, s.Phase.String())
			if s.Incoming != 0 {
				add("", s.Incoming, "incoming")
			}
		}
		tab.WriteBelow(w)
	})
}
