package topology

import (
	"cmp"
	"fmt"
	"slices"
	"time"

	"github.com/kvasirdb/kvasir/internal/core/mutant"
	"github.com/kvasirdb/kvasir/internal/core/parse"
	"github.com/kvasirdb/kvasir/internal/core/partition"
	"github.com/kvasirdb/kvasir/internal/core/quorum"
	topologyv1 "github.com/kvasirdb/kvasir/proto/kvasir/topology/v1"
)

// This file has what the topology says of conversions and standbys. internal/control/cutover/DESIGN.md has their rules.

// Cutover is a stage of a namespace that is about to be replaced. Each includes those before it. The numbers are those of the wire format.
type Cutover uint8

const (
	NoCutover Cutover = iota
	// Announced: no write needs fewer replicas than the default quorum, so the feed has each one that is acknowledged.
	Announced
	// Closing: the logs close sooner, so a copier is less far behind.
	Closing
	// Draining: blocking commands of Redis take nothing, so that workers can note what they have taken before the hold.
	Draining
	// Held: new requests wait.
	Held
)

// StandbyRole is that of a namespace in a pair. The numbers are those of the wire format.
type StandbyRole uint8

const (
	Unpaired StandbyRole = iota
	Primary
	// Following: it is the standby, which only a copier writes.
	Following
	// Promoting: it becomes the primary once its redo log is applied.
	Promoting
)

// String names a role. It is empty for none.
func (r StandbyRole) String() string {
	return [...]string{Primary: "primary", Following: "standby", Promoting: "promoting"}[min(r, Promoting)]
}

// Standby describes this cluster's end of a pair of namespaces. The zero value is that of a namespace without one.
type Standby struct {
	Role StandbyRole
	// Peer is what people call the other cluster.
	Peer string
	// Generation rises by one whenever the other cluster becomes the primary. So the two ends never claim the same one.
	Generation uint64
}

// StandbyFromProto converts the end of a pair.
func StandbyFromProto(pb *topologyv1.Standby) Standby {
	return Standby{StandbyRole(pb.GetRole()), pb.GetPeer(), pb.GetGeneration()}
}

// Proto converts the end of a pair to its wire form, which is nil for none.
func (s Standby) Proto() *topologyv1.Standby {
	if s.Role == Unpaired {
		return nil
	}
	return &topologyv1.Standby{Role: topologyv1.Standby_Role(s.Role), Peer: s.Peer, Generation: s.Generation}
}

// IsCopy reports whether only a copier writes the namespace.
func (ns *Namespace) IsCopy() bool { return ns.Replaces != 0 || ns.Standby.Role >= Following }

// HasStandbyView reports whether a namespace is a conditional standby. Its copier applies transactions key by key, so that its readers
// need a snapshot, and its own feed has no whole transactions.
func (ns *Namespace) HasStandbyView() bool {
	return ns.Conditional && ns.Replaces == 0 && ns.Standby.Role >= Following
}

// Writable reports whether clients may write the namespace. If not, the nodes neither evict nor sweep in it.
func (ns *Namespace) Writable() bool { return !ns.ReadOnly && !ns.IsCopy() }

// Lineage identifies a namespace together with those that it has replaced. Subscriptions to channels go by it.
func (ns *Namespace) Lineage() uint32 { return cmp.Or(ns.Origin, ns.ID) }

// Replacement returns the namespace that is being filled to replace another one, or nil.
func (t *Topology) Replacement(id uint32) *Namespace {
	if i := slices.IndexFunc(t.Namespaces, func(ns Namespace) bool { return ns.Replaces == id }); i >= 0 {
		return &t.Namespaces[i]
	}
	return nil
}

// FilledByJoins reports whether a conditional namespace is being filled from a plain one, key by key. Its replicas then join the records as
// those of the source do, and no round may run in it (rule 16).
func (t *Topology) FilledByJoins(ns *Namespace) bool {
	if ns.Replaces == 0 || !ns.Conditional || ns.HasHeads() {
		return false
	}
	of := t.NamespaceByID(ns.Replaces)
	return of != nil && !of.Conditional && !of.IsCopy() // the source of a standby is in another cluster, and may be of any kind
}

// SendsCopy reports whether a copier may be reading a namespace.
func (t *Topology) SendsCopy(ns *Namespace) bool {
	return ns.Standby.Role == Primary || !ns.IsCopy() && t.Replacement(ns.ID) != nil
}

// CopierFeed is the least for how long the source of a copier keeps its changes.
const CopierFeed = 10 * time.Minute

// RedoLogKey returns the key, in LinksNamespace, of the head of a standby's redo log.
func RedoLogKey(standby uint32) []byte { return fmt.Appendf(nil, "standby/%d", standby) }

// MomentOf returns the watermark of a checkpoint if the target has a state of the source there, and else 0.
func MomentOf(at *topologyv1.Checkpoint) uint64 {
	if at.GetHorizon() == 0 || (at.GetWatermark() < at.GetHorizon() && !mutant.On("moment-before-horizon")) {
		return 0
	}
	return at.GetWatermark()
}

// ForCopier returns a feed that a copier can read.
func (f Feed) ForCopier() Feed {
	f.Keep, f.KeysOnly = max(f.Keep, CopierFeed), false
	return f
}

// KindText names the kind of a namespace for people.
func (ns *Namespace) KindText() string {
	switch {
	case ns.HasHeads() && ns.Partition == partition.None:
		return "redis"
	case ns.IsSharded():
		return fmt.Sprintf("redis, %d shards", ns.Partition.Shards())
	case ns.HasHeads():
		return "redis, by " + ns.Partition.String()
	case ns.Conditional:
		return "conditional"
	case ns.Partition.Groups():
		return "plain, by " + ns.Partition.String()
	}
	return "plain"
}

// ConvertCommand returns the command that makes a namespace one that can do everything.
func ConvertCommand(name string) string {
	return "kvctl namespace set " + parse.ShellWord(name) + " --redis"
}

// WithKindOf returns the namespace with the kind of another one.
func (ns Namespace) WithKindOf(other *Namespace) Namespace {
	ns.ShardVnodes = other.ShardVnodes
	if ns.Partition, ns.OneRoundTrip = other.Partition, other.OneRoundTrip; other.Conditional && !ns.Conditional {
		ns.W, ns.R, ns.LeastWriteAcks = quorum.Majority, quorum.Majority, quorum.Majority.Need(ns.N)
	}
	if ns.Conditional = other.Conditional; !ns.Conditional {
		ns.ProposerRegion = ""
	}
	return ns
}

// Converted returns a namespace as a conversion would leave it. An empty rule stands for the one that it has. Errors are *Refusal.
func (t *Topology) Converted(name string, conditional bool, rule string) (Namespace, error) {
	old := t.Namespace(name)
	if old == nil {
		return Namespace{}, ErrNamespaceNotFound(name)
	}
	kind := *old
	if err := (NamespaceSettings{Partition: new(cmp.Or(rule, old.Partition.String()))}).applyTo(&kind); err != nil {
		return kind, err
	}
	kind.Conditional = old.Conditional || conditional
	kind.OneRoundTrip = kind.Conditional
	kind.ShardVnodes = "" // NewReplacement chooses them
	ns, why := old.WithKindOf(&kind), ""
	switch {
	case ns.Conditional == old.Conditional && ns.Partition == old.Partition:
		return *old, nil
	case name == LinksNamespace || old.Replaces != 0:
		why = "is one of the cluster's own"
	case old.IsCopy():
		why = fmt.Sprintf("is a standby: convert it in cluster %s, and this one follows", old.Standby.Peer)
	case t.Linked(old.ID):
		why = "is linked with another cluster: first run kvctl link rm"
	case old.AlsoN != 0:
		why = "is changing its N or its quorums: try again when that has ended (see kvctl operation ls)"
	default:
		return ns, t.checkNamespace(&ns)
	}
	return ns, Refuse(Precondition, ReasonCannotConvert, fmt.Sprintf("namespace %s %s", name, why), "namespace", name)
}

// ReasonCannotConvert is the reason of the errors that rule a conversion out.
const ReasonCannotConvert = "CANNOT_CONVERT"

// ReasonCannotPair is the reason of refusals to change a pair.
const ReasonCannotPair = "CANNOT_PAIR"

// ErrNoMoment is the refusal to promote a standby that has no known point in time.
func ErrNoMoment(name, peer string) error {
	return Refuse(Precondition, ReasonCannotPair, fmt.Sprintf(
		"namespace %s is not known ever to have had all records of cluster %s, so it cannot be promoted: restore a backup instead; "+
			"or, to use the records that it has, run kvctl standby rm -n %[3]s, and then kvctl namespace set %[3]s --read-only=false",
		name, peer, parse.ShellWord(name)), "namespace", name)
}

// Unfit returns why a record of the namespace cannot be stored in one of another kind, to follow its key in a sentence, or "".
func (ns *Namespace) Unfit(other *Namespace, key, value []byte) string {
	switch compound := partition.IsCompound(value); {
	case ns.HasHeads() && partition.IsPage(key):
	case other.Partition.Reserves(key):
		return "begins with eight bytes 0xFF, which a partition rule reserves: delete it, or use --partition key"
	case compound && ns.HasHeads() && !other.HasHeads():
		return "has a collection, which needs a partition rule other than key: use --partition none or tag"
	case compound && !ns.HasHeads() && other.HasHeads():
		return "has a value that begins with the bytes that mark a collection: delete it, or use --partition key"
	}
	return ""
}

// unusedName returns a name that is made of another one and a word.
func (t *Topology) unusedName(name, word string) string {
	if short := fmt.Sprintf("%.40s-%s", name, word); t.Namespace(short) == nil {
		return short
	}
	return fmt.Sprintf("%.30s-%s-%d", name, word, t.Epoch&(1<<GenerationShift-1))
}

// NewReplacement returns an empty namespace of some kind, which a copier is to fill, and which then takes the name of another one.
func (t *Topology) NewReplacement(of, kind *Namespace) Namespace {
	ns := of.WithKindOf(kind)
	ns.Name, ns.Replaces, ns.LeastWriteAcks = t.unusedName(of.Name, "next"), of.ID, ns.Need(ns.W)
	ns.Standby, ns.Cutover, ns.CopierTerm, ns.Floor, ns.Origin = Standby{}, NoCutover, 0, 0, 0
	ns.resetLateSettings()
	return t.WithShardsPlaced(ns)
}

// HasReplicasOf reports whether a replacement can take the place of a namespace: it has the same N and quorums, and these are not changing.
func (ns *Namespace) HasReplicasOf(old *Namespace) bool {
	wanted := old.WithKindOf(ns)
	return old.AlsoN == 0 && ns.N == wanted.N && ns.W == wanted.W && ns.R == wanted.R
}

// Replaced returns a namespace and its replacement after they have changed places. The replacement has all settings of the other one, apart
// from its kind and its feed. The other one is read-only. access is the change by which rights stay with the name, or nil.
func (t *Topology) Replaced(old, replacement *Namespace) (before, next Namespace, access *topologyv1.AccessChange) {
	before, next = *old, old.WithKindOf(replacement)
	next.ID, next.W, next.R, next.LeastWriteAcks = replacement.ID, replacement.W, replacement.R, replacement.LeastWriteAcks
	next.Cutover, next.CopierTerm, next.Origin = NoCutover, 0, old.Lineage()
	before.resetLateSettings()
	before.Name, before.ReadOnly, before.Origin = t.unusedName(old.Name, "before"), true, replacement.ID
	before.Cutover, before.CopierTerm, before.Standby = NoCutover, 0, Standby{}
	return before, next, t.Access.exchanged(old.ID, replacement.ID)
}

// CheckNoCopier returns a *Refusal while a copier needs a namespace to stay as it is. what says what is refused, as in "be dropped".
func (t *Topology) CheckNoCopier(ns *Namespace, what string) error {
	why := ""
	switch {
	case ns == nil:
		return nil
	case ns.Replaces != 0:
		why = "is being filled, and goes away by itself (see kvctl operation ls, and kvctl standby ls)"
	case ns.IsCopy():
		why = fmt.Sprintf("is a standby: first run kvctl standby promote or kvctl standby rm, with -n %s", parse.ShellWord(ns.Name))
	case ns.Cutover != NoCutover && ns.Standby.Role == Primary:
		why = "is being switched to its standby: try again in a moment"
	case t.Replacement(ns.ID) != nil:
		why = "is being converted: wait for that, or abort it (see kvctl operation ls)"
	default:
		return nil
	}
	return Refuse(Precondition, "NAMESPACE_IN_USE", fmt.Sprintf("namespace %s cannot %s, because it %s", ns.Name, what, why), "namespace", ns.Name)
}

// checkUnpaired is CheckNoCopier, and also refuses a primary.
func (t *Topology) checkUnpaired(ns *Namespace, what string) error {
	if ns != nil && ns.Standby.Role == Primary {
		return Refuse(Precondition, "NAMESPACE_IN_USE",
			fmt.Sprintf("namespace %s cannot %s, because it has a standby: first run kvctl standby rm -n %s", ns.Name, what, parse.ShellWord(ns.Name)), "namespace", ns.Name)
	}
	return t.CheckNoCopier(ns, what)
}

// checkCopiedSettings refuses the settings that would break a copy which is under way.
func (t *Topology) checkCopiedSettings(old, wanted *Namespace) error {
	filling, quorums := old.Replaces != 0 || t.Replacement(old.ID) != nil, wanted.N != old.N || wanted.W != old.W || wanted.R != old.R
	switch {
	case old.Replaces != 0, quorums && (filling || old.Cutover != NoCutover), wanted.Feed != old.Feed && filling && !old.IsCopy():
		return t.CheckNoCopier(old, "get these settings")
	case old.Standby.Role == Primary && (!wanted.Feed.On() || wanted.Feed.KeysOnly):
		return t.checkUnpaired(old, "lose its feed with values")
	case old.Standby.Role == Following && !wanted.sameFollowedSettings(old):
		return Refuse(Precondition, "NAMESPACE_IN_USE", fmt.Sprintf(
			"namespace %s is a standby, and follows the TTL and the size limit of its primary: change them in cluster %s",
			old.Name, old.Standby.Peer), "namespace", old.Name)
	}
	return nil
}
