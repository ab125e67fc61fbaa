package settings

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"strings"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"

	"github.com/kvasirdb/kvasir/internal/cli/connect"
	"github.com/kvasirdb/kvasir/internal/core/parse"
	"github.com/kvasirdb/kvasir/internal/core/topology"
	"github.com/kvasirdb/kvasir/internal/present/display"
	"github.com/kvasirdb/kvasir/internal/transport/kverror"
	adminv1 "github.com/kvasirdb/kvasir/proto/kvasir/admin/v1"
)

type (
	crossing    = adminv1.SampleCrossingsResponse_Crossing
	alternative = adminv1.SampleCrossingsResponse_Alternative
)

// observation is what the nodes have seen of a namespace's load.
type observation struct {
	commands uint64
	// crossings has the failures first.
	crossings    []*crossing
	alternatives []*alternative
}

// mayBreak reports whether requests that work now can fail after the conversion: those that rely on a partition, or on a quorum in a region.
func (f *forecast) mayBreak() bool {
	splits := f.old.Partition.Groups() && f.wanted.Partition != f.old.Partition && !f.wanted.Partition.IsKeyspace()
	losesPlaces := !f.old.Conditional && f.wanted.Conditional && !f.old.Layout.IsZero()
	return splits || losesPlaces
}

// mayCross reports whether a dry run has to observe the requests: they can fail, or become transactions across shards.
func (f *forecast) mayCross() bool { return f.mayBreak() || (f.old.HasHeads() && f.wanted.IsSharded()) }

// observeLoad has all nodes that serve observe the requests.
func (f *forecast) observeLoad(ctx context.Context) error {
	if !f.mayCross() {
		return nil
	}
	f.term.Sayf("observing the requests of namespace %s for %s", f.old.Name, display.DurationText(f.observe))
	request := &adminv1.SampleCrossingsRequest{
		Namespace: f.old.Name, Partition: f.wanted.Partition.String(), Conditional: f.wanted.Conditional, DurationMs: uint32(f.observe.Milliseconds()),
	}
	nodes := connect.Unanswered[*adminv1.SampleCrossingsResponse](f.t, func(n *topology.Node) bool { return n.Role == topology.Data && !f.down[n.Incarnation] })
	err := connect.AskAll(ctx, f.cluster, nodes, f.observe+f.cluster.Timeout, func(ctx context.Context, cc *grpc.ClientConn) (*adminv1.SampleCrossingsResponse, error) {
		return adminv1.NewUsageServiceClient(cc).SampleCrossings(ctx, request)
	})
	if err != nil {
		return err
	}
	for _, n := range nodes {
		if n.Err != nil {
			e := *kverror.AsError(n.Err)
			e.Message = fmt.Sprintf("the requests at %s cannot be observed: %s", n.Name, e.Message)
			return &e
		}
		f.load.add(n.Answer)
	}
	return nil
}

// add adds what one node has seen.
func (o *observation) add(r *adminv1.SampleCrossingsResponse) {
	o.commands += r.GetObserved()
	for _, c := range r.GetCrossings() {
		i := slices.IndexFunc(o.crossings, func(known *crossing) bool { return known.Command == c.Command && known.Failure == c.Failure })
		if i < 0 {
			o.crossings = append(o.crossings, c)
		} else {
			o.crossings[i].Count += c.Count
		}
	}
	slices.SortFunc(o.crossings, func(a, b *crossing) int {
		return cmp.Or(cmp.Compare(b.Failure, a.Failure), cmp.Compare(b.Count, a.Count))
	})
	for _, a := range r.GetAlternatives() {
		i := slices.IndexFunc(o.alternatives, func(known *alternative) bool { return known.Partition == a.Partition })
		if i < 0 {
			o.alternatives = append(o.alternatives, a)
			continue
		}
		known := o.alternatives[i]
		known.Failures += a.Failures
		known.Crossings += a.Crossings
		known.Partitions = max(known.Partitions, a.Partitions) // nodes may have seen the same ones
	}
}

func (o *observation) failures() []*crossing {
	return slices.DeleteFunc(slices.Clone(o.crossings), func(c *crossing) bool { return c.Failure == "" })
}

// workingRule returns the best partition rule under which no observed request fails. It is empty if none fails under the wanted rule, or
// if no other rule helps.
func (f *forecast) workingRule() string {
	if len(f.load.failures()) == 0 {
		return ""
	}
	var best *alternative
	for _, a := range f.load.alternatives {
		if a.Failures == 0 && a.Partition != f.old.Partition.String() && (best == nil || compareAlternatives(a, best) <= 0) {
			best = a
		}
	}
	return best.GetPartition()
}

// compareAlternatives puts the better rule first: one that spreads the keys at all, then one with fewer transactions over partitions, then one
// with more partitions. The nodes list longer prefixes later, and workingRule takes the last of equal rules, which will spread best.
func compareAlternatives(a, b *alternative) int {
	return cmp.Or(cmp.Compare(min(b.Partitions, 2), min(a.Partitions, 2)), cmp.Compare(a.Crossings, b.Crossings), cmp.Compare(b.Partitions, a.Partitions))
}

// maxNamedFailures is how many failing commands a refusal names.
const maxNamedFailures = 3

// breakage returns the refusal of a conversion after which observed requests would fail, unless the user has accepted that.
func (f *forecast) breakage() error {
	failures := f.load.failures()
	if len(failures) == 0 || f.force {
		return nil
	}
	named := topology.Convert(failures[:min(len(failures), maxNamedFailures)], func(c *crossing) string { return fmt.Sprintf("%s (%s)", c.Command, c.Failure) })
	if more := len(failures) - len(named); more > 0 {
		named = append(named, fmt.Sprintf("and %d more", more))
	}
	var advice string
	switch rule := f.workingRule(); {
	case rule != "" && f.old.HasHeads():
		advice = fmt.Sprintf("With --shards, every request continues to work. With --partition %s, none of the observed requests would fail", parse.ShellWord(rule))
	case rule != "":
		advice = fmt.Sprintf("With --partition %s, none of the observed requests would fail", parse.ShellWord(rule))
	case f.old.HasHeads():
		advice = "With --shards, every request continues to work"
	default:
		advice = "No other partition rule helps: leave the namespace as it is, or change the application first"
	}
	return kverror.Errorf(codes.FailedPrecondition, topology.ReasonCannotConvert,
		"namespace %s is not converted, because requests that are in use would fail: %s. %s. To convert it nevertheless, add --force",
		f.old.Name, strings.Join(named, ", "), advice)
}
