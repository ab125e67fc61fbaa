package topology

import (
	"fmt"
	"slices"
	"strconv"
	"time"

	"github.com/kvasirdb/kvasir/internal/core/parse"
	"github.com/kvasirdb/kvasir/internal/core/partition"
	"github.com/kvasirdb/kvasir/internal/core/quorum"
)

// NamespaceSettings are the settings that people can give to a namespace. Nil fields keep their value, or have the default when the
// namespace is created. Each field has a row in namespaceSettings, which says what it means.
type NamespaceSettings struct {
	Conditional *bool
	Partition   *string
	N           *int
	// AutomaticN lets N grow with the cluster. If N is given, too, it holds only until then.
	AutomaticN       bool
	W, R             *string
	ReadRepair       *ReadRepair
	RepairChance     *float64
	Hints            *bool
	TTL              *time.Duration
	Reporting        *ReportingPolicy
	ReportingCopies  *int
	ReportingTimeout *time.Duration
	Audit            *AuditMode
	Feed             *time.Duration
	FeedValues       *bool
	ReadOnly         *bool
	ProposerRegion   *string
	LocalReads       *bool
	MaxBytes         *uint64
	Evict            *bool
	MaxRatePerNode   *uint64
}

// NamespaceSetting is a setting of a namespace. DESIGN.md says how to add one.
type NamespaceSetting struct {
	// Name is that of the flag. Takes describes the flag's value, and is "bool" if the flag needs none.
	Name, Takes string
	// Help says what the setting does. Default describes its value in a new namespace.
	Help, Default string
	// Change says how the setting gets another value.
	Change SettingChangeKind
	// Inheritance says what each kind of copy of a namespace does with the setting.
	Inheritance Inheritances

	field settingField
	// matters, unless it is nil, reports whether the setting has a value of its own in a namespace. Otherwise no copy inherits it.
	matters func(*Namespace) bool
	// phrase describes the value in a history. It is nil for N, and where the phrase of an earlier row includes the setting.
	phrase func(*Namespace) string
	// line returns the label and the text for kvctl namespace show. The text is "" if the line is left out. line is nil where the line
	// of an earlier row includes the setting.
	line func(*Namespace) (label, text string)
	// doc returns names and values in turn, for JSON.
	doc func(*Namespace) []any
}

// SettingChangeKind says how a setting of a namespace gets another value.
type SettingChangeKind uint8

const (
	// ChangedFreely: the setting can be given at the creation, and changed at any time.
	ChangedFreely SettingChangeKind = iota
	// ChangedApart: the same, but not by the command that converts the namespace.
	ChangedApart
	// ChangedAfterCreation: as ChangedApart, but kvctl has no flag for a new namespace.
	ChangedAfterCreation
	// ChangedByConversion: the setting is part of the kind of the namespace, so only a conversion changes it.
	ChangedByConversion
)

// NamespaceSettingRows returns all settings of a namespace.
func NamespaceSettingRows() []NamespaceSetting { return slices.Clone(namespaceSettings) }

// namespaceSettings are all settings of a namespace. They are applied in this order, and a history names them in this order.
var namespaceSettings = []NamespaceSetting{
	{
		Name: "conditional", Takes: "bool", Default: "false", Change: ChangedByConversion,
		Help:        "let writes have conditions (compare-and-swap), and make reads linearizable",
		Inheritance: Inheritances{ForRestore: AtCreation, ForStandby: AtCreation, ForLink: NotInherited, ForConversion: Chosen},
		field: fieldAt("conditional", strconv.ParseBool,
			func(s *NamespaceSettings) **bool { return &s.Conditional }, func(ns *Namespace) *bool { return &ns.Conditional }),
		phrase: func(ns *Namespace) string { return either(ns.Conditional, "conditional", "not conditional") },
		line: func(ns *Namespace) (string, string) {
			return "conditional", either(ns.Conditional, "yes: a write can depend on what is stored (kvctl put --if-absent, kvctl incr)", "")
		},
		doc: func(ns *Namespace) []any { return []any{"conditional", ns.Conditional} },
	},
	{
		Name: "partition", Takes: "RULE", Default: "key", Change: ChangedByConversion,
		Help:        "which keys are stored together, in one partition: key, prefix:SEPARATOR:COUNT, tag or none",
		Inheritance: Inheritances{ForRestore: AtCreation, ForStandby: AtCreation, ForLink: AtCreation, ForConversion: Chosen},
		field: typedField[string]{
			wire: "partition", parse: asItIs, given: func(s *NamespaceSettings) **string { return &s.Partition },
			get: func(ns *Namespace) string { return ns.Partition.String() },
			set: func(ns *Namespace, text string) error {
				rule, err := partition.Parse(text)
				if err != nil {
					return Refuse(Invalid, "BAD_PARTITION", err.Error(), "field", "partition")
				}
				ns.Partition = rule
				return nil
			},
		},
		matters: func(ns *Namespace) bool { return ns.Partition.Groups() },
		phrase:  func(ns *Namespace) string { return "partition rule " + ns.Partition.String() },
		line: func(ns *Namespace) (string, string) {
			return "partition", either(ns.Partition.Groups(), fmt.Sprintf("%s (%s)", ns.Partition, ns.Partition.Describe()), "")
		},
		doc: func(ns *Namespace) []any { return []any{"partition", ns.Partition.String()} },
	},
	{
		Name: "n", Takes: "count|auto", Default: "auto", Change: ChangedApart,
		Help:        fmt.Sprintf("replicas of each key: 1 to %d, at most one for each node in the ring; auto grows to 3 with the cluster", quorum.MaxN),
		Inheritance: Inheritances{ForRestore: AtCreation, ForStandby: NotInherited, ForLink: NotInherited, ForConversion: AtCreation},
		field: replicasField{fieldAt("n", parseCount(quorum.MaxN),
			func(s *NamespaceSettings) **int { return &s.N }, func(ns *Namespace) *int { return &ns.N })},
		line: func(ns *Namespace) (string, string) { return "N", replicasText(ns.N) + " of each key" },
		doc:  func(ns *Namespace) []any { return []any{"n", ns.N} },
	},
	{
		Name: "w", Takes: "quorum", Default: "quorum", Change: ChangedApart,
		Help:        "default write quorum: " + quorum.Words,
		Inheritance: Inheritances{ForRestore: AtCreation, ForStandby: NotInherited, ForLink: NotInherited, ForConversion: AtCreation},
		field: quorumField("write_quorum", "W",
			func(s *NamespaceSettings) **string { return &s.W }, func(ns *Namespace) *quorum.Spec { return &ns.W }),
		matters: func(ns *Namespace) bool { return !ns.Conditional },
		phrase:  func(ns *Namespace) string { return "writes wait for " + quorumText(ns.W, ns.N) },
		line: func(ns *Namespace) (string, string) {
			return "W", ns.W.Text(ns.N) + " must have a write before it is acknowledged"
		},
		doc: func(ns *Namespace) []any { return []any{"w", ns.W.String()} },
	},
	{
		Name: "r", Takes: "quorum", Default: "quorum", Change: ChangedApart,
		Help:        "default read quorum: " + quorum.Words,
		Inheritance: Inheritances{ForRestore: AtCreation, ForStandby: NotInherited, ForLink: NotInherited, ForConversion: AtCreation},
		field: quorumField("read_quorum", "R",
			func(s *NamespaceSettings) **string { return &s.R }, func(ns *Namespace) *quorum.Spec { return &ns.R }),
		matters: func(ns *Namespace) bool { return !ns.Conditional },
		phrase:  func(ns *Namespace) string { return "reads ask " + quorumText(ns.R, ns.N) },
		line:    func(ns *Namespace) (string, string) { return "R", ns.R.Text(ns.N) + " must answer a read" },
		doc:     func(ns *Namespace) []any { return []any{"r", ns.R.String()} },
	},
	{
		Name: "read-repair", Takes: "mode", Default: "blocking",
		Help:        "when a read updates the stale replicas that it finds: blocking (before it answers), async or off",
		Inheritance: Inheritances{ForRestore: AtCreation, ForStandby: AtCreation, ForLink: NotInherited, ForConversion: AtCreation},
		field: fieldAt("read_repair", ParseReadRepair,
			func(s *NamespaceSettings) **ReadRepair { return &s.ReadRepair }, func(ns *Namespace) *ReadRepair { return &ns.ReadRepair }),
		phrase: func(ns *Namespace) string { return "read repair " + ns.ReadRepair.String() },
		line: func(ns *Namespace) (string, string) {
			return "read repair", fmt.Sprintf("%s, chance %.4g%%", ns.ReadRepair, 100*ns.RepairChance)
		},
		doc: func(ns *Namespace) []any { return []any{"read_repair", ns.ReadRepair.String()} },
	},
	{
		Name: "repair-chance", Takes: "chance", Default: "0",
		Help:        "chance that a read compares all replicas, and not only R of them, such as 10% or 0.1",
		Inheritance: Inheritances{ForRestore: AtCreation, ForStandby: AtCreation, ForLink: NotInherited, ForConversion: AtCreation},
		field: fieldAt("repair_chance", parse.Chance,
			func(s *NamespaceSettings) **float64 { return &s.RepairChance }, func(ns *Namespace) *float64 { return &ns.RepairChance }),
		phrase: func(ns *Namespace) string {
			return fmt.Sprintf("%.4g%% of the reads compare all replicas", 100*ns.RepairChance)
		},
		doc: func(ns *Namespace) []any { return []any{"repair_chance", ns.RepairChance} },
	},
	{
		Name: "hints", Takes: "on|off", Default: "on",
		Help:        "keep the writes that a replica misses while it is down, and deliver them later (hinted handoff)",
		Inheritance: Inheritances{ForRestore: AtCreation, ForStandby: AtCreation, ForLink: NotInherited, ForConversion: AtCreation},
		field: fieldAt("hints", parseEither("on", "off", "want on or off"),
			func(s *NamespaceSettings) **bool { return &s.Hints }, func(ns *Namespace) *bool { return &ns.Hints }),
		phrase: func(ns *Namespace) string { return either(ns.Hints, "hints", "no hints") },
		line:   func(ns *Namespace) (string, string) { return "hints", either(ns.Hints, "on", "off") },
		doc:    func(ns *Namespace) []any { return []any{"hints", ns.Hints} },
	},
	{
		Name: "ttl", Takes: "duration", Default: "0",
		Help:        "default time to live of a record, such as 500ms, 30m, 12h or 7d; with 0, records do not expire",
		Inheritance: Inheritances{ForRestore: AtCreation, ForStandby: Followed, ForLink: AtCreation, ForConversion: AtCreation},
		field: fieldAt("ttl_ms", parseSpan(0),
			func(s *NamespaceSettings) **time.Duration { return &s.TTL }, func(ns *Namespace) *time.Duration { return &ns.TTL }),
		phrase: func(ns *Namespace) string {
			return either(ns.TTL > 0, "records expire after "+spanText(ns.TTL), "records do not expire")
		},
		line: func(ns *Namespace) (string, string) { return "TTL", ns.TTLText() },
		doc:  func(ns *Namespace) []any { return []any{"ttl_ms", ns.TTL.Milliseconds()} },
	},
	{
		Name: "reporting", Takes: "policy", Default: "off",
		Help:        "keep copies on reporting nodes, and whether writes wait for them: block, degrade, best_effort or off",
		Inheritance: Inheritances{ForRestore: AtCreation, ForStandby: NotInherited, ForLink: NotInherited, ForConversion: AtCreation},
		field: fieldAt("reporting_policy", ParseReportingPolicy,
			func(s *NamespaceSettings) **ReportingPolicy { return &s.Reporting }, func(ns *Namespace) *ReportingPolicy { return &ns.Reporting.Policy }),
		matters: hasReporting,
		phrase:  func(ns *Namespace) string { return "reporting " + ns.Reporting.String() },
		line:    func(ns *Namespace) (string, string) { return "reporting", ns.Reporting.String() },
		doc:     func(ns *Namespace) []any { return []any{"reporting", ns.Reporting.Policy.String()} },
	},
	{
		Name: "reporting-copies", Takes: "count", Default: "1",
		Help:        fmt.Sprintf("copies of each key for reports, 1 to %d, each on a different reporting node", MaxReportingCopies),
		Inheritance: Inheritances{ForRestore: AtCreation, ForStandby: NotInherited, ForLink: NotInherited, ForConversion: AtCreation},
		field: fieldAt("reporting_copies", parseCount(MaxReportingCopies),
			func(s *NamespaceSettings) **int { return &s.ReportingCopies }, func(ns *Namespace) *int { return &ns.Reporting.Copies }),
		matters: hasReporting,
		doc:     func(ns *Namespace) []any { return []any{"reporting_copies", ns.Reporting.Copies} },
	},
	{
		Name: "reporting-timeout", Takes: "duration", Default: DefaultReportingTimeout.String(),
		Help:        fmt.Sprintf("with --reporting degrade: how long a write waits for a copy before it evicts the copy, %s to %s", MinReportingTimeout, MaxReportingTimeout),
		Inheritance: Inheritances{ForRestore: AtCreation, ForStandby: NotInherited, ForLink: NotInherited, ForConversion: AtCreation},
		field: fieldAt("reporting_timeout_ms", parseSpan(MinReportingTimeout),
			func(s *NamespaceSettings) **time.Duration { return &s.ReportingTimeout }, func(ns *Namespace) *time.Duration { return &ns.Reporting.Timeout }),
		matters: hasReporting,
		doc:     func(ns *Namespace) []any { return []any{"reporting_timeout_ms", ns.Reporting.Timeout.Milliseconds()} },
	},
	{
		Name: "audit", Takes: "mode", Default: "off",
		Help:        "which requests for records the nodes write to their audit logs: off, writes or all",
		Inheritance: Inheritances{ForRestore: AtCreation, ForStandby: FollowedUpward, ForLink: NotInherited, ForConversion: AtCreation},
		field: fieldAt("audit", ParseAuditMode,
			func(s *NamespaceSettings) **AuditMode { return &s.Audit }, func(ns *Namespace) *AuditMode { return &ns.Audit }),
		phrase: func(ns *Namespace) string {
			return [...]string{AuditOff: "no audit", AuditWrites: "writes are audited", AuditAll: "reads and writes are audited"}[min(ns.Audit, AuditAll)]
		},
		line: func(ns *Namespace) (string, string) { return "audit", ns.Audit.String() },
		doc:  func(ns *Namespace) []any { return []any{"audit", ns.Audit.String()} },
	},
	{
		Name: "feed", Takes: "duration|off", Default: "off",
		Help:        "how long the change feed keeps changes for kvctl watch, such as 30m, 24h or 7d, or off",
		Inheritance: Inheritances{ForRestore: AfterRecords, ForStandby: AtCreation, ForLink: NotInherited, ForConversion: AfterRecords},
		field: typedField[time.Duration]{
			wire: "feed_ms", parse: parseFeed, given: func(s *NamespaceSettings) **time.Duration { return &s.Feed },
			get: func(ns *Namespace) time.Duration { return ns.Feed.Keep },
			set: func(ns *Namespace, keep time.Duration) error {
				ns.Feed.Keep = keep
				if keep == 0 {
					ns.Feed = Feed{}
				}
				return nil
			},
		},
		matters: hasFeed,
		phrase: func(ns *Namespace) string {
			return either(ns.Feed.On(), "a feed of "+spanText(ns.Feed.Keep)+either(ns.Feed.KeysOnly, " without values", ""), "no feed")
		},
		line: func(ns *Namespace) (string, string) {
			values := either(ns.Feed.KeysOnly, ", without their values", ", with their values")
			return "feed", either(ns.Feed.On(), "changes are kept for "+parse.DurationText(ns.Feed.Keep)+values, "off")
		},
		doc: func(ns *Namespace) []any { return []any{"feed_ms", ns.Feed.Keep.Milliseconds()} },
	},
	{
		Name: "feed-values", Takes: "bool", Default: "true",
		Help:        "the change feed stores values; with --feed-values=false, it stores only keys",
		Inheritance: Inheritances{ForRestore: AfterRecords, ForStandby: AtCreation, ForLink: NotInherited, ForConversion: AfterRecords},
		field: typedField[bool]{
			wire: "feed_values", parse: strconv.ParseBool, given: func(s *NamespaceSettings) **bool { return &s.FeedValues },
			get: func(ns *Namespace) bool { return !ns.Feed.KeysOnly },
			set: func(ns *Namespace, values bool) error {
				ns.Feed.KeysOnly = !values
				return nil
			},
		},
		matters: hasFeed,
		doc:     func(ns *Namespace) []any { return []any{"feed_values", ns.Feed.On() && !ns.Feed.KeysOnly} },
	},
	{
		Name: "read-only", Takes: "bool", Default: "false", Change: ChangedAfterCreation,
		Help:        "refuse all writes; --read-only=false allows them again",
		Inheritance: Inheritances{ForRestore: NotInherited, ForStandby: NotInherited, ForLink: NotInherited, ForConversion: AfterRecords},
		field: fieldAt("read_only", strconv.ParseBool,
			func(s *NamespaceSettings) **bool { return &s.ReadOnly }, func(ns *Namespace) *bool { return &ns.ReadOnly }),
		phrase: func(ns *Namespace) string { return either(ns.ReadOnly, "read-only", "writable") },
		line: func(ns *Namespace) (string, string) {
			return "read-only", either(ns.ReadOnly, "yes: writes are refused", "")
		},
		doc: func(ns *Namespace) []any { return []any{"read_only,omitempty", ns.ReadOnly} },
	},
	{
		Name: "proposer-region", Takes: "region|any", Default: "any", Change: ChangedApart,
		Help:        "in a conditional namespace: the region whose nodes coordinate the writes",
		Inheritance: Inheritances{ForRestore: AtCreation, ForStandby: NotInherited, ForLink: NotInherited, ForConversion: AtCreation},
		field: fieldAt("proposer_region", parseRegion,
			func(s *NamespaceSettings) **string { return &s.ProposerRegion }, func(ns *Namespace) *string { return &ns.ProposerRegion }),
		matters: func(ns *Namespace) bool { return ns.ProposerRegion != "" },
		phrase: func(ns *Namespace) string {
			return either(ns.ProposerRegion != "", "region "+ns.ProposerRegion+" proposes", "any region proposes")
		},
		line: func(ns *Namespace) (string, string) { return "proposer region", ns.ProposerRegion },
		doc:  func(ns *Namespace) []any { return []any{"proposer_region,omitempty", ns.ProposerRegion} },
	},
	{
		Name: "reads", Takes: "linearizable|local", Default: "linearizable", Change: ChangedApart,
		Help:        "with local, Redis clients at the proposer read without a round trip, and get values up to 1 s old while the proposer changes",
		Inheritance: Inheritances{ForRestore: AtCreation, ForStandby: AtCreation, ForLink: NotInherited, ForConversion: AtCreation},
		field: fieldAt("local_reads", parseEither("local", "linearizable", "want linearizable or local"),
			func(s *NamespaceSettings) **bool { return &s.LocalReads }, func(ns *Namespace) *bool { return &ns.LocalReads }),
		matters: func(ns *Namespace) bool { return ns.LocalReads },
		phrase:  func(ns *Namespace) string { return either(ns.LocalReads, "local reads", "no local reads") },
		line: func(ns *Namespace) (string, string) {
			return "local reads", either(ns.LocalReads, "yes: Redis clients may read values up to 1 s old while the proposer changes", "")
		},
		doc: func(ns *Namespace) []any { return []any{"local_reads,omitempty", ns.LocalReads} },
	},
	{
		Name: "max-bytes", Takes: "size", Default: "0",
		Help:        "size limit for keys and values, not counting replicas, such as 500MiB or 10GiB; 0 for no limit",
		Inheritance: Inheritances{ForRestore: AtTheEnd, ForStandby: Followed, ForLink: NotInherited, ForConversion: AfterRecords},
		field: typedField[uint64]{
			wire: "max_bytes", parse: parseBytes, given: func(s *NamespaceSettings) **uint64 { return &s.MaxBytes },
			get: func(ns *Namespace) uint64 { return ns.Limits.MaxBytes },
			set: func(ns *Namespace, bytes uint64) error {
				ns.Limits.MaxBytes = bytes
				if bytes == 0 {
					ns.Limits.Evict = false // a size that is set later must not evict by surprise
				}
				return nil
			},
		},
		matters: hasLimits,
		phrase:  func(ns *Namespace) string { return ns.Limits.SizeText() },
		line: func(ns *Namespace) (string, string) {
			return "size limit", either(hasSizeLimit(ns), ns.Limits.SizeText(), "")
		},
		doc: func(ns *Namespace) []any { return []any{"max_bytes,omitempty", ns.Limits.MaxBytes} },
	},
	{
		Name: "when-full", Takes: "refuse|evict", Default: "refuse",
		Help:        "at --max-bytes: refuse writes, or evict the least recently written records",
		Inheritance: Inheritances{ForRestore: AtTheEnd, ForStandby: Followed, ForLink: NotInherited, ForConversion: AfterRecords},
		field: fieldAt("evict", parseEither("evict", "refuse", "want refuse or evict"),
			func(s *NamespaceSettings) **bool { return &s.Evict }, func(ns *Namespace) *bool { return &ns.Limits.Evict }),
		matters: hasLimits,
		doc:     func(ns *Namespace) []any { return []any{"evicts,omitempty", ns.Limits.Evict} },
	},
	{
		Name: "max-rate-per-node", Takes: "uint64", Default: "0",
		Help:        "rate limit: keys per second that each node serves, where every 4 KiB count as a key; 0 for no limit",
		Inheritance: Inheritances{ForRestore: AtTheEnd, ForStandby: AtCreation, ForLink: NotInherited, ForConversion: AfterRecords},
		field: fieldAt("max_rate_per_node", func(s string) (uint64, error) { return strconv.ParseUint(s, 0, 64) },
			func(s *NamespaceSettings) **uint64 { return &s.MaxRatePerNode }, func(ns *Namespace) *uint64 { return &ns.Limits.MaxRatePerNode }),
		matters: hasLimits,
		phrase:  func(ns *Namespace) string { return ns.Limits.RateText() },
		line: func(ns *Namespace) (string, string) {
			return "rate limit", either(hasRateLimit(ns), ns.Limits.RateText(), "")
		},
		doc: func(ns *Namespace) []any { return []any{"max_rate_per_node,omitempty", ns.Limits.MaxRatePerNode} },
	},
}

func hasReporting(ns *Namespace) bool { return ns.Reporting.Copies > 0 }
func hasFeed(ns *Namespace) bool      { return ns.Feed.On() }
func hasSizeLimit(ns *Namespace) bool { return ns.Limits.MaxBytes > 0 }
func hasRateLimit(ns *Namespace) bool { return ns.Limits.MaxRatePerNode > 0 }

// hasLimits lets a copy inherit all limits if it inherits one. A restore may replace a namespace whose own limits stay with the name, and an
// old size limit would then evict restored records.
func hasLimits(ns *Namespace) bool { return hasSizeLimit(ns) || hasRateLimit(ns) }
