package terminal

import (
	"cmp"
	"errors"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"github.com/kvasirdb/kvasir/client"
	"github.com/kvasirdb/kvasir/internal/core/quorum"
	"github.com/kvasirdb/kvasir/internal/core/topology"
	"github.com/kvasirdb/kvasir/internal/present/display"
)

// RecordFlags are the flags of commands that read and write records. Each command registers those that it uses.
type RecordFlags struct {
	Namespace string
	W, R      string
	repair    client.ReadRepair
	TTL       time.Duration
	Trace     bool
	Replica   string
	Condition ConditionFlags
	// Snapshot is the one to read, or 0. NoSnapshot is set if none is to be taken.
	Snapshot   client.Snapshot
	NoSnapshot bool
}

// ConditionFlags say when a write takes effect.
type ConditionFlags struct {
	absent, present bool
	version         client.Version
	// These are nil unless their flags are given.
	equals          *string
	atLeast, atMost *int64
}

// ConditionFlagNames are the flags of AddCondition.
var ConditionFlagNames = []string{"if-absent", "if-present", "if-version", "if-equals", "if-at-least", "if-at-most"}

const QuorumWords = quorum.Words

func (f *RecordFlags) AddNamespace(cmd *cobra.Command) {
	cmd.Flags().VarP(NameFlag(&f.Namespace, topology.DefaultNamespace), "namespace", "n", "namespace of the keys")
}

func (f *RecordFlags) AddWrite(cmd *cobra.Command) {
	cmd.Flags().VarP(QuorumFlag(&f.W), "w", "w",
		"replicas that must have the write before it is acknowledged: "+QuorumWords+" (default: the namespace's W)")
}

// AddCondition adds the flags of writes in conditional namespaces.
func (f *RecordFlags) AddCondition(cmd *cobra.Command) {
	cmd.Flags().BoolVar(&f.Condition.absent, "if-absent", false, "only if the key has no value (needs a namespace of the kind redis or conditional)")
	cmd.Flags().BoolVar(&f.Condition.present, "if-present", false, "only if the key has a value")
	cmd.Flags().Var(Parsed(&f.Condition.version, "version", parseCondition), "if-version", "only if the value still has this version")
	cmd.Flags().Var(Parsed(&f.Condition.equals, "string", func(s string) (*string, error) { return &s, nil }), "if-equals", "only if the value is exactly this string")
	cmd.Flags().Var(Parsed(&f.Condition.atLeast, "number", parseBound), "if-at-least", "only if the value is at least this number before the write; no value counts as 0")
	cmd.Flags().Var(Parsed(&f.Condition.atMost, "number", parseBound), "if-at-most", "only if the value is at most this number before the write; no value counts as 0")
	for _, bound := range []string{"if-at-least", "if-at-most"} { // only the two bounds go together
		cmd.MarkFlagsMutuallyExclusive("if-absent", "if-present", "if-version", "if-equals", bound)
	}
}

func parseBound(s string) (*int64, error) {
	n, err := strconv.ParseInt(s, 10, 64)
	if err != nil {
		return nil, errors.New("want a whole number of at most 64 bits")
	}
	return &n, nil
}

// parseCondition reads the version of a condition. The zero version would count as no condition.
func parseCondition(s string) (client.Version, error) {
	v, err := client.ParseVersion(s)
	if err == nil && v.IsZero() {
		err = errors.New("no value has this version: for a key without a value, use --if-absent")
	}
	return v, err
}

func (f *RecordFlags) AddSnapshot(cmd *cobra.Command) {
	cmd.Flags().Var(Parsed(&f.Snapshot, "timestamp", client.ParseSnapshot), "snapshot", "use the snapshot with this timestamp, see kvctl snapshot --help")
}

// AddSnapshots adds the flags of commands that take a snapshot by default.
func (f *RecordFlags) AddSnapshots(cmd *cobra.Command) {
	f.AddSnapshot(cmd)
	cmd.Flags().BoolVar(&f.NoSnapshot, "no-snapshot", false, "in a namespace of the kind redis or conditional: read without a snapshot, so parts of transactions may be seen")
	cmd.MarkFlagsMutuallyExclusive("snapshot", "no-snapshot")
}

func (f *RecordFlags) AddRead(cmd *cobra.Command) {
	cmd.Flags().VarP(QuorumFlag(&f.R), "r", "r", "replicas that must answer: "+QuorumWords+" (default: the namespace's R)")
	cmd.Flags().Var(RepairFlag(&f.repair), "read-repair",
		"what to do about stale replicas: blocking, async or off (default: the namespace's setting)")
}

func (f *RecordFlags) AddTrace(cmd *cobra.Command) {
	cmd.Flags().BoolVar(&f.Trace, "trace", false,
		"show the timeline of the request, replica by replica, and wait up to 5s for slow replicas")
}

// Options returns the options of the client library for the flags.
func (f *RecordFlags) Options() []client.CallOption {
	opts := []client.CallOption{client.Namespace(f.Namespace)}
	if f.W != "" {
		opts = append(opts, client.W(f.W))
	}
	if f.R != "" {
		opts = append(opts, client.R(f.R))
	}
	if f.repair != 0 {
		opts = append(opts, client.Repair(f.repair))
	}
	if f.TTL > 0 {
		opts = append(opts, client.TTL(f.TTL))
	}
	if f.Replica != "" {
		opts = append(opts, client.FromReplica(f.Replica))
	}
	if f.Snapshot != 0 {
		opts = append(opts, client.At(f.Snapshot))
	}
	if f.NoSnapshot {
		opts = append(opts, client.NoSnapshot())
	}
	if f.Trace {
		opts = append(opts, client.Traced())
	}
	if when := f.Condition.Option(); when != nil {
		opts = append(opts, when)
	}
	return opts
}

// Option returns the condition, or nil.
func (c ConditionFlags) Option() client.CallOption {
	switch {
	case c.absent:
		return client.IfAbsent()
	case c.present:
		return client.IfPresent()
	case !c.version.IsZero():
		return client.IfVersion(c.version)
	case c.equals != nil:
		return client.IfEquals([]byte(*c.equals))
	case c.atLeast != nil && c.atMost != nil:
		return client.IfBetween(*c.atLeast, *c.atMost)
	case c.atLeast != nil:
		return client.IfAtLeast(*c.atLeast)
	case c.atMost != nil:
		return client.IfAtMost(*c.atMost)
	}
	return nil
}

// ParseLine reads the condition and the time to live of an operation in a file, and returns its other words. Only words that begin
// with two hyphens are flags, so that numbers may be negative.
func (f *RecordFlags) ParseLine(words []string, withTTL bool) (args []string, _ error) {
	cmd := &cobra.Command{}
	if f.AddCondition(cmd); withTTL {
		cmd.Flags().Var(TTLFlag(&f.TTL), "ttl", "")
	}
	const plain = "\x00" // no flag begins with it
	words = slices.Clone(words)
	for i := 0; i < len(words); i++ {
		switch name, isFlag := strings.CutPrefix(words[i], "--"); {
		case isFlag:
			if flag := cmd.Flags().Lookup(name); flag != nil && flag.NoOptDefVal == "" {
				i++ // the next word is the value of the flag, and stays as it is
			}
		case strings.HasPrefix(words[i], "-"), strings.HasPrefix(words[i], plain):
			words[i] = plain + words[i]
		}
	}
	if err := cmp.Or(cmd.ParseFlags(words), cmd.ValidateFlagGroups()); err != nil {
		return nil, err
	}
	return topology.Convert(cmd.Flags().Args(), func(w string) string { return strings.TrimPrefix(w, plain) }), nil
}

// Missing names the key and its namespace in the error of a key that has no value.
func (f *RecordFlags) Missing(key string, err error) error {
	if errors.Is(err, client.ErrNotFound) {
		return display.MissingError{What: "key", Name: key, Details: map[string]string{"namespace": f.Namespace}}
	}
	return err
}

// AddChange adds the flags of commands that change a stored value, and returns the command.
func (f *RecordFlags) AddChange(cmd *cobra.Command) *cobra.Command {
	f.AddNamespace(cmd)
	f.AddTrace(cmd)
	f.AddCondition(cmd)
	cmd.Flags().Var(TTLFlag(&f.TTL), "ttl",
		"time to live for a key that has no value yet: 500ms, 30m, 12h, 7d, or never; an existing value keeps its TTL")
	return cmd
}
