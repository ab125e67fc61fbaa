package topology

import (
	"cmp"
	"fmt"
	"math"
	"slices"
	"time"

	"github.com/kvasirdb/kvasir/internal/core/hlc"
	"github.com/kvasirdb/kvasir/internal/core/partition"
	"github.com/kvasirdb/kvasir/internal/core/quorum"
)

// ReadRepair says what a read does about stale replicas.
type ReadRepair uint8

// The settings of read repair. Their numbers are those of the wire format.
const (
	RepairBlocking ReadRepair = iota + 1
	RepairAsync
	RepairOff
)

var readRepairs = []string{RepairBlocking: "blocking", RepairAsync: "async", RepairOff: "off"}

// ParseReadRepair reads blocking, async or off.
func ParseReadRepair(s string) (ReadRepair, error) {
	if i := slices.Index(readRepairs, s); i > 0 {
		return ReadRepair(i), nil
	}
	return 0, fmt.Errorf("bad read repair %q: want blocking, async or off", s)
}

// String writes a setting as ParseReadRepair reads it.
func (r ReadRepair) String() string { return Word("read-repair", r, readRepairs) }

// Namespace is a set of keys with its own replication.
type Namespace struct {
	// ID is never reused, so a namespace that is created under the name of a dropped one is empty.
	ID   uint32
	Name string
	N    int
	// W and R are the default quorums.
	W, R       quorum.Spec
	ReadRepair ReadRepair
	// RepairChance, 0 to 1, is how often a read also compares the replicas beyond R.
	RepairChance float64
	Hints        bool
	// TTL is the default time to live; 0 means that records do not expire.
	TTL time.Duration
	// LeastWriteAcks is the fewest slots that a default write has needed since the namespace was
	// created. The strength of reads is rated against it.
	LeastWriteAcks int
	ChangedEpoch   uint64
	// While N changes by one, reads use N slots, and writes need quorums of both N and AlsoN slots.
	// Since is the epoch in which the change began. Otherwise all three are 0. See StepN.
	AlsoN  int
	Change NChange
	Since  uint64
	// While W and R change, AlsoN is N, reads use R, and writes need both W and AlsoW. AlsoR is the
	// other R. Otherwise both are unset. See StepQuorums.
	AlsoW, AlsoR quorum.Spec
	Reporting    ReportingRules
	Audit        AuditMode
	// Conditional: each write of a key is a Paxos round (package caspaxos). W and R are majorities. It never
	// changes, since the records have another form: a conversion fills another namespace.
	Conditional bool
	Feed        Feed
	// Partition says which keys share a vnode. It never changes.
	Partition partition.Rule
	// ShardVnodes is empty unless Partition has shards. It never changes.
	ShardVnodes ShardVnodes
	// Layout is Topology.LayoutInUse.
	Layout quorum.Layout
	// ReadOnly: writes of clients and links are refused. Repair and expiry continue.
	ReadOnly bool
	// OneRoundTrip is set in conditional namespaces. Nodes of the previous release chain their rounds only then.
	OneRoundTrip bool
	// ProposerRegion is for Topology.Proposers.
	ProposerRegion string
	// LocalReads: the proposer of a partition answers the reads of Redis clients without a round trip (package localread).
	LocalReads bool
	Limits     Limits
	// Cutover is its stage while it is being replaced. Replaces is the namespace whose name it takes once it is filled, or 0.
	Cutover  Cutover
	Replaces uint32
	// CopierTerm is the epoch in which the copier that may write it was named.
	CopierTerm uint64
	// Floor is above all timestamps that its predecessor has served, and Origin is for Lineage.
	Floor   hlc.Timestamp
	Origin  uint32
	Standby Standby
	// NChoice is for Topology.HasAutomaticN.
	NChoice NChoice
}

// NChange says whether N grows or shrinks, or that W and R change.
type NChange uint8

// The kinds of changes. Their numbers are those of the wire format.
const (
	// Widening: N grows, and the node of the new slot is filled.
	Widening NChange = iota + 1
	// Narrowing: N shrinks, and the nodes of the other slots copy what the last slot has.
	Narrowing
	// Requiring: W and R change, and no records need to be copied.
	Requiring
	// Leveling: W and R change, and the nodes of all slots copy from each other what reads with the
	// new R could miss otherwise.
	Leveling
)

// Filled reports whether the nodes of a slot are filled during a change, and whether they keep the
// records that they have.
func (ns *Namespace) Filled(slot int) (filled, keep bool) {
	last := slot == ns.Wide()-1
	switch ns.Change {
	case Widening:
		return last, false
	case Narrowing:
		return !last, true
	case Leveling:
		return true, true
	}
	return false, false
}

// Wide returns how many slots of a vnode hold records of the namespace.
func (ns *Namespace) Wide() int { return max(ns.N, ns.AlsoN) }

// Writes is WritesFrom where the region of the coordinator does not matter.
func (ns *Namespace) Writes(asked quorum.Spec) quorum.Goals { return ns.WritesFrom("", asked) }

// WritesFrom returns which slots must acknowledge a write with some quorum, at a coordinator in a region. The zero quorum stands for the
// namespace's default.
func (ns *Namespace) WritesFrom(region string, asked quorum.Spec) quorum.Goals {
	goals := quorum.Goals{ns.Goal(asked.Or(ns.W), region)}
	switch {
	case ns.AlsoN == ns.N && !ns.Placed():
		goals[0].Need = max(goals[0].Need, ns.Need(asked.Or(ns.AlsoW)))
	case ns.AlsoN > 0:
		goals[1] = ns.Layout.Goal(asked.Or(ns.AlsoW).Or(ns.W), ns.AlsoN, region)
	}
	return goals
}

// LeastWrites is the fewest slots that may have a default write, in any epoch that is in use. While
// W changes, the next epoch may need fewer than this one.
func (ns *Namespace) LeastWrites() int {
	if ns.AlsoW.IsZero() {
		return ns.LeastWriteAcks
	}
	return min(ns.LeastWriteAcks, ns.Need(ns.W))
}

// validate returns an error that names the first broken rule.
func (ns *Namespace) validate() error {
	if err := CheckName("namespace", ns.Name); err != nil {
		return err
	}
	switch {
	case ns.N < 1 || ns.N > quorum.MaxN:
		return fmt.Errorf("namespace %s: N is %d: want 1 to %d", ns.Name, ns.N, quorum.MaxN)
	case ns.W.IsZero() || ns.R.IsZero():
		return fmt.Errorf("namespace %s: W and R must be set", ns.Name)
	case !(ns.RepairChance >= 0 && ns.RepairChance <= 1):
		return fmt.Errorf("namespace %s: repair chance is %v: want 0 to 1", ns.Name, ns.RepairChance)
	case ns.TTL < 0:
		return fmt.Errorf("namespace %s: TTL is %s: want 0 (none) or more", ns.Name, ns.TTL)
	case ns.ReadRepair < RepairBlocking || ns.ReadRepair > RepairOff:
		return fmt.Errorf("namespace %s: unknown %s", ns.Name, ns.ReadRepair)
	}
	if err := ns.Reporting.validate(); err != nil {
		return fmt.Errorf("namespace %s: %w", ns.Name, err)
	}
	if ns.Conditional && (ns.W != quorum.Majority || ns.R != quorum.Majority) {
		return fmt.Errorf("namespace %s is conditional, and W is %s and R is %s", ns.Name, ns.W, ns.R)
	}
	changing, others := ns.AlsoN != 0, ns.Change >= Requiring
	if changing != (ns.Since != 0) || changing != (ns.Change != 0) || ns.Change > Leveling ||
		changing && (ns.AlsoN < 1 || others != (ns.AlsoN == ns.N) || ns.AlsoN-ns.N > 1 || ns.N-ns.AlsoN > 1) {
		return fmt.Errorf("namespace %s: N is %d and also %d, change %d since epoch %d", ns.Name, ns.N, ns.AlsoN, ns.Change, ns.Since)
	}
	if others == ns.AlsoW.IsZero() || others == ns.AlsoR.IsZero() {
		return fmt.Errorf("namespace %s: W and R are also %q and %q, change %d", ns.Name, ns.AlsoW, ns.AlsoR, ns.Change)
	}
	for i, q := range []quorum.Spec{ns.W, ns.R, ns.AlsoW, ns.AlsoR} {
		if err := ns.Layout.Check(q, ns.N); err != nil {
			return fmt.Errorf("namespace %s: %s %w", ns.Name, []string{"write", "read"}[i%2], err)
		}
	}
	return nil
}

// DefaultN is the default N, if there are enough nodes and no regions.
const DefaultN = 3

// NewNamespace checks the settings of a new namespace and returns it, without identifier and epoch,
// which it gets when it is created. The warnings are sentences for people. Errors are *Refusal.
func (t *Topology) NewNamespace(name string, set NamespaceSettings) (ns Namespace, warnings []string, err error) {
	if err := CheckName("namespace", name); err != nil {
		return ns, nil, Refuse(Invalid, "BAD_NAME", err.Error(), "name", name)
	}
	if t.Namespace(name) != nil {
		return ns, nil, ErrNamespaceExists(name)
	}
	if !t.Formed() {
		return ns, nil, errNotFormed(t)
	}
	layout := t.LayoutInUse()
	ns = defaultsOf(name, min(cmp.Or(layout.Width(), DefaultN), len(t.Members())))
	ns.Layout = layout
	if set.N == nil && !set.AutomaticN {
		ns.NChoice = t.DefaultNChoice(&ns)
	}
	if err := set.applyTo(&ns); err != nil {
		return ns, nil, err
	}
	ns.OneRoundTrip = ns.Conditional
	if err := t.checkNamespace(&ns); err != nil {
		return ns, nil, err
	}
	ns.LeastWriteAcks = ns.Need(ns.W)
	ns.NChoice = t.nChoiceAfter(&ns, set)
	return ns, ns.Warnings(), nil
}

// defaultsOf returns a namespace with default settings. README.md, docs/use/consistency.md, docs/use/import-export.md and the help of
// `kvctl namespace create` name these, too. Conditional namespaces begin with them, and need majorities.
func defaultsOf(name string, n int) Namespace {
	return Namespace{Name: name, N: n, W: quorum.Majority, R: quorum.Majority, ReadRepair: RepairBlocking, Hints: true, LeastWriteAcks: quorum.Majority.Need(n)}
}

// FoundingNamespace returns the namespace default, which is created when the ring forms.
func FoundingNamespace(n int) *Namespace {
	ns := defaultsOf(DefaultNamespace, n)
	return &ns
}

// FoundingNamespaces returns all namespaces that are created when the ring forms: default, and the one that the settings name as
// database 0. That is of the kind which kvctl namespace create --redis gives.
func (t *Topology) FoundingNamespaces(n int) []Namespace {
	out := []Namespace{*FoundingNamespace(n)}
	if name := t.Settings.Database0; name != "" {
		ns := defaultsOf(name, n)
		ns.Conditional, ns.OneRoundTrip = true, true
		ns.Partition = partition.None
		ns.Feed.Keep = RedisFeed
		out = append(out, ns)
	}
	return out
}

// ChangedNamespace checks new settings of a namespace. It returns ns, which the namespace becomes
// at once, and wanted, which it becomes in the end: N is changed by an operation, and so are
// quorums that cannot change from one epoch to the next. Errors are *Refusal.
func (t *Topology) ChangedNamespace(name string, set NamespaceSettings, allowEventual bool) (ns, wanted Namespace, warnings []string, err error) {
	old := t.Namespace(name)
	if old == nil {
		return ns, wanted, nil, ErrNamespaceNotFound(name)
	}
	if set.Conditional != nil && *set.Conditional != old.Conditional {
		return ns, wanted, nil, Refuse(Precondition, "CONDITIONAL_IS_FIXED",
			fmt.Sprintf("namespace %s cannot stop being conditional, and becomes so only by a conversion, as with %s", name, ConvertCommand(name)), "namespace", name)
	}
	wanted = *old
	if err := set.applyTo(&wanted); err != nil {
		return ns, wanted, nil, err
	}
	if set.AutomaticN && set.N == nil {
		wanted.N = min(old.N, cmp.Or(old.Layout.Width(), DefaultN))
	}
	wanted.NChoice = t.nChoiceAfter(&wanted, set)
	if wanted.Partition != old.Partition {
		return ns, wanted, nil, Refuse(Precondition, "PARTITION_IS_FIXED",
			fmt.Sprintf("the partition rule of namespace %s changes only by a conversion: use kvctl namespace set %[1]s --partition %s", name, wanted.Partition), "namespace", name)
	}
	if err := cmp.Or(t.checkLinkedFeed(&wanted), t.checkCopiedSettings(old, &wanted)); err != nil {
		return ns, wanted, nil, err
	}
	ns = wanted
	ns.N = old.N
	for _, s := range []*Namespace{&ns, &wanted} {
		if err := t.checkNamespace(s); err != nil {
			return ns, wanted, nil, err
		}
	}
	n, quorums := wanted.N, ns.W != old.W || ns.R != old.R
	if old.AlsoN != 0 && (n != old.N || quorums) {
		return ns, wanted, nil, Refuse(Precondition, "N_CHANGING",
			fmt.Sprintf("N, W or R of namespace %s are being changed: set them again when that operation has ended (see kvctl operation ls)", name), "namespace", name)
	}
	if n != old.N && old.Strength() == quorum.Strong && wanted.Strength() != quorum.Strong && !allowEventual {
		return ns, wanted, nil, Refuse(Precondition, "WOULD_WEAKEN_READS",
			fmt.Sprintf("reads of namespace %s are strong, and would become %s with N=%d, W=%d, R=%d: set W and R to quorum, or allow weaker reads with --allow-eventual",
				name, wanted.Strength(), n, wanted.Need(wanted.W), wanted.Need(wanted.R)), "namespace", name, "n", n)
	}
	if !old.ChangesAtOnce(ns.W, ns.R) {
		if n != old.N {
			return ns, wanted, nil, Refuse(Precondition, "ONE_AFTER_THE_OTHER",
				fmt.Sprintf("N of namespace %s cannot change together with its W and R: change one of them with --wait, then the other", name), "namespace", name)
		}
		ns.W, ns.R = old.W, old.R
	}
	ns.LeastWriteAcks = min(old.LeastWriteAcks, ns.Need(ns.W))
	return ns, wanted, wanted.Warnings(), nil
}

// TowardsN returns which of N and AlsoN is nearer to a target, while N changes.
func (ns *Namespace) TowardsN(target int) int {
	if least := min(ns.N, ns.AlsoN); target <= least {
		return least
	}
	return ns.Wide()
}

// StepN returns a namespace after the next step of a change of N towards a target, or back. The
// steps are: the change begins, reads switch to the other number of slots, the change ends.
// REQUIRES: target is not N, or N is changing.
func (ns Namespace) StepN(target int) Namespace {
	switch {
	case ns.AlsoN == 0 && target > ns.N:
		ns.AlsoN, ns.Change = ns.N+1, Widening
	case ns.AlsoN == 0:
		ns.AlsoN, ns.Change = ns.N-1, Narrowing
	case ns.N == ns.TowardsN(target):
		ns.AlsoN, ns.Change = 0, 0
	default:
		// If default writes have never needed fewer slots than now, as many slots as they need now
		// have every acknowledged write.
		full := ns.LeastWriteAcks >= ns.Need(ns.W)
		ns.N, ns.AlsoN = ns.AlsoN, ns.N
		need := ns.Need(ns.W)
		switch {
		case full:
			ns.LeastWriteAcks = need
		case ns.N < ns.AlsoN:
			ns.LeastWriteAcks = max(1, min(ns.LeastWriteAcks-1, need))
		}
	}
	return ns
}

// ChangesAtOnce reports whether the default quorums may change to w and r from one epoch to the next: they
// need as many slots as before, or reads are eventual before and after.
func (ns *Namespace) ChangesAtOnce(w, r quorum.Spec) bool {
	n, other := ns.N, Namespace{N: ns.N, W: w, R: r}
	if ns.Placed() || other.Placed() {
		return w == ns.W && r == ns.R
	}
	return w.Need(n) == ns.W.Need(n) && r.Need(n) == ns.R.Need(n) || ns.Strength() == quorum.Eventual && other.Strength() == quorum.Eventual
}

// StepQuorums returns a namespace after the next step of a change of its quorums to w and r, or
// back. The steps are: the change begins and writes need both quorums, reads switch to the other
// one, the change ends.
// REQUIRES: w and r are not the namespace's quorums, or these are changing.
func (ns Namespace) StepQuorums(w, r quorum.Spec) Namespace {
	switch {
	case ns.AlsoN == 0:
		ns.AlsoN, ns.AlsoW, ns.AlsoR, ns.Change = ns.N, w, r, Requiring
		// An acknowledged write is on at least LeastWriteAcks slots. What a read has returned is on
		// N−R+1 slots, through read repair.
		least := min(ns.LeastWriteAcks, ns.N-ns.Need(ns.R)+1)
		if next := r.Need(ns.N); least+next <= ns.N && w.Need(ns.N)+next > ns.N || ns.Placed() {
			ns.Change = Leveling
		}
	case ns.W == w && ns.R == r:
		ns.AlsoN, ns.AlsoW, ns.AlsoR, ns.Change = 0, quorum.Spec{}, quorum.Spec{}, 0
		ns.LeastWriteAcks = min(ns.LeastWriteAcks, ns.Need(ns.W))
	default:
		ns.W, ns.AlsoW = ns.AlsoW, ns.W
		ns.R, ns.AlsoR = ns.AlsoR, ns.R
		if ns.Change == Leveling {
			// Older writes are on all slots now, and newer ones needed both quorums.
			ns.LeastWriteAcks = ns.Writes(quorum.Spec{})[0].Need
		}
	}
	return ns
}

// DroppableNamespace returns the namespace of a name if it may be dropped. Errors
// are *Refusal.
func (t *Topology) DroppableNamespace(name string) (*Namespace, error) {
	ns := t.Namespace(name)
	if ns == nil {
		return nil, ErrNamespaceNotFound(name)
	}
	if name == DefaultNamespace {
		return nil, Refuse(Precondition, "DEFAULT_NAMESPACE", "namespace default cannot be dropped", "namespace", name)
	}
	if name == t.Settings.Database0 {
		return nil, errIsDatabase0(name)
	}
	return ns, cmp.Or(t.checkLinksKeepState(name), t.checkUnpaired(ns, "be dropped"))
}

// errIsDatabase0 refuses to take a namespace away from clients of Redis.
func errIsDatabase0(name string) *Refusal {
	return Refuse(Precondition, "NAMESPACE_IN_USE", fmt.Sprintf("namespace %s is database 0 for Redis clients: first choose another one with kvctl config set %s NAME, or - for namespace default", name, KeyDatabase0), "namespace", name)
}

// checkNamespace returns a refusal if a setting is out of range or there are too few nodes.
func (t *Topology) checkNamespace(ns *Namespace) error {
	if ns.N < 1 || ns.N > quorum.MaxN {
		return Refuse(Invalid, "BAD_N", fmt.Sprintf("N is %d: want 1 to %d", ns.N, quorum.MaxN), "field", "n", "value", ns.N, "limit", quorum.MaxN)
	}
	if nodes := len(t.Members()); ns.N > nodes {
		return Refuse(Precondition, "N_ABOVE_NODES",
			fmt.Sprintf("N=%d needs %d data nodes with slots, and the ring has %d", ns.N, ns.N, nodes), "n", ns.N, "data_nodes", nodes)
	}
	for flag, q := range map[string]quorum.Spec{"W": ns.W, "R": ns.R} {
		if err := ns.Layout.Check(q, ns.N); err != nil {
			return Refuse(Invalid, "QUORUM_ABOVE_N", flag+": "+err.Error(), "value", q, "n", ns.N, "limit", ns.N)
		}
	}
	if math.IsNaN(ns.RepairChance) || ns.RepairChance < 0 || ns.RepairChance > 1 {
		return Refuse(Invalid, "BAD_REPAIR_CHANCE", fmt.Sprintf("repair chance is %v: want 0 to 1", ns.RepairChance), "field", "repair_chance", "value", ns.RepairChance)
	}
	if ns.TTL < 0 {
		return Refuse(Invalid, "BAD_TTL", fmt.Sprintf("TTL is %s: want 0 (none) or more", ns.TTL), "field", "ttl_ms", "value", ns.TTL)
	}
	if err := ns.Reporting.validate(); err != nil {
		return Refuse(Invalid, "BAD_REPORTING", err.Error(), "field", "reporting")
	}
	if ns.Conditional && (ns.W != quorum.Majority || ns.R != quorum.Majority) {
		return Refuse(Invalid, "BAD_QUORUM", fmt.Sprintf("W is %s and R is %s: namespace %s is conditional, where both are always quorum", ns.W, ns.R, ns.Name), "field", "write_quorum")
	}
	if err := cmp.Or(ns.checkProposers(), t.checkLimits(ns), t.checkShards(ns)); err != nil {
		return err
	}
	if err := t.NeedVersion(VersionLocalReads, "--reads local"); err != nil && ns.LocalReads {
		return err
	}
	if ns.ReadOnly && ns.Name == LinksNamespace {
		return Refuse(Precondition, "NAMESPACE_IN_USE", "namespace "+ns.Name+" has the progress of links, and cannot be read-only: use kvctl link pause", "namespace", ns.Name)
	}
	if ns.Audit > AuditAll {
		return Refuse(Invalid, "BAD_AUDIT", fmt.Sprintf("unknown %s: want off, writes or all", ns.Audit), "field", "audit")
	}
	return nil
}

// Warnings returns sentences for people about the risks of the namespace's quorums.
func (ns *Namespace) Warnings() []string {
	var out []string
	for _, q := range []struct {
		name string
		spec quorum.Spec
	}{{"W", ns.W}, {"R", ns.R}} {
		if w := q.spec.Warning(ns.N); w != "" {
			out = append(out, q.name+": "+w)
		}
	}
	if ns.Limits.Evict && ns.Feed.On() && !ns.Feed.KeysOnly {
		out = append(out, "its feed keeps evicted values, too, and can take more disk space than the size limit: to avoid that, use --feed-values=false")
	}
	if ns.LocalReads && !ns.HasHeads() {
		out = append(out, "--reads local has no effect until the namespace is of the kind redis: convert it with "+ConvertCommand(ns.Name))
	}
	if ns.Strength() != quorum.Strong {
		out = append(out, fmt.Sprintf("reads are %s: N=%d, W=%d, R=%d", ns.StrengthText(), ns.N, ns.Need(ns.W), ns.Need(ns.R)))
	}
	return out
}

// Strength rates the namespace's default reads against its default writes.
func (ns *Namespace) Strength() quorum.Strength {
	everywhere, _ := ns.strengths()
	return everywhere
}

// ErrNamespaceNotFound returns the refusal of a request that names a namespace
// that does not exist.
func ErrNamespaceNotFound(name string) *Refusal {
	return Refuse(NotFound, "NAMESPACE_NOT_FOUND", fmt.Sprintf("there is no namespace %q", name), "namespace", name)
}

// ErrNotConditional returns the refusal of a request that only conditional namespaces support.
func (t *Topology) ErrNotConditional(name string) *Refusal {
	advice := "convert it with " + ConvertCommand(name)
	if t.suggested(name) != nil {
		advice = "use namespace " + PlaygroundNamespace + ", or " + advice
	}
	return Refuse(Precondition, reasonNotConditional,
		fmt.Sprintf("namespace %s is not conditional, so it supports no conditions, transactions, changes of stored values or request identifiers: %s", name, advice),
		"namespace", name)
}

func ErrNamespaceExists(name string) *Refusal {
	return Refuse(Exists, "NAMESPACE_EXISTS", fmt.Sprintf("namespace %q exists already", name), "namespace", name)
}

func errNotFormed(t *Topology) *Refusal {
	return Refuse(Precondition, "RING_NOT_FORMED",
		fmt.Sprintf("the ring has not formed yet: %d of %d founding nodes have registered", t.DataNodes(), t.FoundingNodes),
		"data_nodes", t.DataNodes(), "founding_nodes", t.FoundingNodes)
}
