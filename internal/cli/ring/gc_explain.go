package ring

import (
	"context"
	"fmt"
	"io"
	"slices"

	"github.com/spf13/cobra"
	"google.golang.org/grpc"

	"github.com/kvasirdb/kvasir/internal/cli/connect"
	"github.com/kvasirdb/kvasir/internal/cli/terminal"
	"github.com/kvasirdb/kvasir/internal/core/topology"
	"github.com/kvasirdb/kvasir/internal/gateway/jsondoc"
	"github.com/kvasirdb/kvasir/internal/present/display"
	adminv1 "github.com/kvasirdb/kvasir/proto/kvasir/admin/v1"
)

func GCExplain(term *terminal.Terminal, cluster *connect.Connection) *cobra.Command {
	f := &terminal.RecordFlags{}
	var vnode uint32
	cmd := &cobra.Command{
		Use:   "explain [KEY]",
		Short: "Explain why a deleted record is still on disk",
		Long: `Explains why the deleted or expired record of a key is still on disk, or all such records of a
vnode. The possible reasons are:

  - a replica is down, has not yet promised to refuse older writes, or is not known to be equal
  - hints have not been delivered
  - the vnode is moving
  - the record was deleted less than about a minute ago`,
		Example: `  kvctl gc explain greeting
  kvctl gc explain --vnode 17 -n orders -o json`,
		RunE: func(cmd *cobra.Command, args []string) error {
			r := &adminv1.ExplainCollectionRequest{Namespace: f.Namespace}
			switch byVnode := cmd.Flags().Changed("vnode"); {
			case byVnode == (len(args) > 0):
				return terminal.Usagef("want either a KEY or --vnode")
			case byVnode:
				r.Target = &adminv1.ExplainCollectionRequest_Vnode{Vnode: vnode}
			default:
				r.Target = &adminv1.ExplainCollectionRequest_Key{Key: []byte(args[0])}
			}
			return explainCollection(cmd.Context(), term, cluster, r)
		},
	}
	f.AddNamespace(cmd)
	cmd.Flags().Uint32Var(&vnode, "vnode", 0, "all deleted records of this vnode")
	return cmd
}

// collectionAnswer is what one node says about a vnode's dead records, and the hints of that vnode that the
// node keeps.
type collectionAnswer struct {
	*adminv1.ExplainCollectionResponse
	hints []*adminv1.HintGroup
}

func explainCollection(ctx context.Context, term *terminal.Terminal, cluster *connect.Connection, r *adminv1.ExplainCollectionRequest) error {
	if t, err := cluster.Topology(ctx); err != nil {
		return err
	} else if _, err := connect.NamespaceOf(t, r.GetNamespace()); err != nil {
		return err // once, and not from each node
	}
	t, nodes, err := connect.AskEach(ctx, term, cluster, nil, func(ctx context.Context, cc *grpc.ClientConn) (out collectionAnswer, err error) {
		c := adminv1.NewRepairServiceClient(cc)
		if out.ExplainCollectionResponse, err = c.ExplainCollection(ctx, r); err != nil {
			return out, err
		}
		hints, err := c.ListHints(ctx, &adminv1.ListHintsRequest{})
		out.hints = slices.DeleteFunc(hints.GetGroups(), func(h *adminv1.HintGroup) bool {
			return h.GetNamespace() != r.GetNamespace() || h.GetVnode() != out.GetVnode()
		})
		return out, err
	})
	if err != nil {
		return err
	}
	pinnedBy, best := pinsOf(t, r, nodes)
	res := nodes[best].Answer
	doc, what, state := display.Object{}, fmt.Sprintf("vnode %d of namespace %s", res.GetVnode(), r.GetNamespace()), ""
	if r.GetKey() != nil {
		doc, what = jsondoc.Bytes("key", r.GetKey()), fmt.Sprintf("%s in %s", display.Quoted(r.GetKey()), what)
	}
	doc = append(doc, "namespace", r.GetNamespace(), "vnode", res.GetVnode())
	if r.GetKey() != nil {
		doc = append(doc, "found", res.GetFound(), "dead", res.GetDead(), "dead_since,omitempty", display.TimestampDoc(res.GetDeadSince()))
	}
	hasDead := func(c *adminv1.CollectionReplica) bool { return c.GetDeadRecords() > 0 }
	switch {
	case r.GetKey() == nil && len(pinnedBy) > 0 && !slices.ContainsFunc(res.GetReplicas(), hasDead):
		state = "none of the replicas that answered has deleted records"
	case r.GetKey() == nil && len(pinnedBy) > 0:
		state = "its deleted records wait for their removal"
	case r.GetKey() == nil:
		state = "nothing keeps its deleted records on disk"
	case !res.GetFound():
		state = "none of the replicas that answered has a record of it"
	case !res.GetDead():
		state = "it is neither deleted nor expired"
	default:
		state = "deleted or expired since " + *display.TimestampDoc(res.GetDeadSince())
	}
	tab := display.NewTable("REPLICA", ">DELETED", "OLDEST", "PROMISED", "CERTIFIED", "STATE")
	replicas := topology.Convert(res.GetReplicas(), func(c *adminv1.CollectionReplica) display.Object {
		oldest, promised, certified := display.TimestampDoc(c.GetOldestDead()), display.TimestampDoc(c.GetPromise()), display.TimestampDoc(c.GetCertificate())
		state := "answers"
		if !c.GetReachable() {
			state = c.GetReason()
		}
		tab.Add(c.GetName(), display.CountText(c.GetDeadRecords()), display.TextOr(oldest, "-"), display.TextOr(promised, "-"), display.TextOr(certified, "-"), state)
		return display.Object{
			"node", c.GetName(), "incarnation", c.GetIncarnation(), "reachable", c.GetReachable(), "reason,omitempty", c.GetReason(),
			"dead_records", c.GetDeadRecords(), "oldest_dead_at", oldest, "promised_at", promised, "certified_at", certified,
		}
	})
	return term.Print(append(doc, "pinned_by", pinnedBy, "replicas", replicas), func(w io.Writer) {
		lines := []string{"what", what, "state", state}
		for i, p := range pinnedBy {
			lines = append(lines, [...]string{"kept by", ""}[min(i, 1)], p)
		}
		display.Fields(w, lines...)
		tab.WriteBelow(w)
	})
}

// pinsOf returns what keeps dead records on disk, and the node that knows best: the vnode's leader. The others add the hints
// that they keep.
func pinsOf(t *topology.Topology, r *adminv1.ExplainCollectionRequest, nodes []connect.Answered[collectionAnswer]) (pins []string, best int) {
	if ns := t.Namespace(r.GetNamespace()); ns != nil && int(nodes[0].Answer.GetVnode()) < len(t.Ring) {
		vnode := nodes[0].Answer.GetVnode()
		endpoints, _ := t.WriteTargets(vnode, ns)
		leader := endpoints[int(vnode)%len(endpoints)]
		best = max(0, slices.IndexFunc(nodes, func(n connect.Answered[collectionAnswer]) bool { return n.Incarnation == leader }))
	}
	pins = nodes[best].Answer.GetPinnedBy()
	if len(pins) == 0 {
		return nil, best
	}
	for i, n := range nodes {
		for _, h := range n.Answer.hints {
			if i != best {
				pins = append(pins, fmt.Sprintf("%s keeps %s of this vnode for %s", n.Name, display.Plural(h.GetCount(), "hint"), t.NodeName(h.GetTarget())))
			}
		}
	}
	return pins, best
}
