package terminal

import (
	"errors"
	"fmt"
	"strconv"
	"strings"
	"time"
	"unicode"

	"github.com/spf13/cobra"
	"github.com/spf13/pflag"

	"github.com/kvasirdb/kvasir/client"
	"github.com/kvasirdb/kvasir/internal/core/parse"
	"github.com/kvasirdb/kvasir/internal/core/quorum"
	"github.com/kvasirdb/kvasir/internal/core/topology"
	"github.com/kvasirdb/kvasir/internal/present/display"
)

// Value is the value of a flag that is checked when it is set, so that an error names the flag.
type Value[T any] struct {
	Target *T
	Kind   string
	Text   string
	Parse  func(string) (T, error)
}

func (v *Value[T]) String() string { return v.Text }
func (v *Value[T]) Type() string   { return v.Kind }
func (v *Value[T]) Set(s string) error {
	parsed, err := v.Parse(s)
	if err != nil {
		return err
	}
	*v.Target, v.Text = parsed, s
	return nil
}

// Parsed is the value of a flag that a function reads.
func Parsed[T any](target *T, kind string, parse func(string) (T, error)) pflag.Value {
	return &Value[T]{target, kind, "", parse}
}

// EndpointsFlag is a list of addresses, as in $KVCTL_ENDPOINTS. It may be repeated.
type EndpointsFlag struct{ Target *[]string }

func (f *EndpointsFlag) String() string { return strings.Join(*f.Target, ",") }
func (f *EndpointsFlag) Type() string   { return "strings" }
func (f *EndpointsFlag) Set(s string) error {
	*f.Target = append(*f.Target, SplitEndpoints(s)...)
	return nil
}

// Append, Replace and GetSlice implement pflag.SliceValue, by which a flag is known to keep all of its values.
func (f *EndpointsFlag) Append(s string) error { return f.Set(s) }
func (f *EndpointsFlag) GetSlice() []string    { return *f.Target }
func (f *EndpointsFlag) Replace(all []string) error {
	*f.Target = all
	return nil
}

// QuorumFlag is a count, a percentage, one, quorum or all.
func QuorumFlag(target *string) pflag.Value {
	return Parsed(target, "quorum", quorum.Normalize)
}

// DurationFlag is a duration in whole milliseconds, at least least.
func DurationFlag(target *time.Duration, initial, least time.Duration) pflag.Value {
	*target = initial
	text := ""
	if initial > 0 {
		text = initial.String()
	}
	return &Value[time.Duration]{target, "duration", text, func(s string) (time.Duration, error) {
		d, err := display.ParseDuration(s)
		if err == nil && d < least {
			err = fmt.Errorf("want %s or more", least)
		}
		return d, err
	}}
}

// TimeFlag is a point in time.
func TimeFlag(target *time.Time) pflag.Value {
	return Parsed(target, "time", func(s string) (time.Time, error) {
		t, err := time.Parse(time.RFC3339, s)
		if err != nil {
			return t, errors.New("want a time such as 2026-11-20T09:30:00Z")
		}
		return t, nil
	})
}

// RepairFlag is a setting of read repair. The client library and the topology use the same numbers.
func RepairFlag(target *client.ReadRepair) pflag.Value {
	return Parsed(target, "mode", func(s string) (client.ReadRepair, error) {
		r, err := topology.ParseReadRepair(s)
		return client.ReadRepair(r), err
	})
}

// ChanceFlag is a share, at most 100%.
func ChanceFlag(target *float64) pflag.Value {
	return Parsed(target, "chance", parse.Chance)
}

// SizeFlag is a number of bytes, at most most.
func SizeFlag(target *int, most int) pflag.Value {
	return Parsed(target, "count", func(s string) (int, error) {
		n, err := parse.Size(s)
		if err == nil && n > int64(most) {
			err = fmt.Errorf("want at most %s", display.SizeText(most))
		}
		return int(n), err
	})
}

// CountFlag is a whole number between two limits.
func CountFlag(target *int, least, most int) pflag.Value {
	return Parsed(target, "count", func(s string) (int, error) { return parse.Count(s, least, most) })
}

// Excludes refuses a flag together with any of others.
func Excludes(cmd *cobra.Command, flag string, others ...string) {
	for _, other := range others {
		cmd.MarkFlagsMutuallyExclusive(flag, other)
	}
}

// NameFlag is the name of a namespace.
func NameFlag(target *string, initial string) pflag.Value {
	*target = initial
	return &Value[string]{target, "name", initial, func(s string) (string, error) {
		return s, topology.CheckName("namespace", s)
	}}
}

// DefaultTimeout bounds one request.
const DefaultTimeout = 5 * time.Second

// ParseVersion reads the number of a version, which another command lists.
func ParseVersion(s, of, lister string) (uint64, error) {
	v, err := strconv.ParseUint(s, 10, 64)
	if err != nil || v == 0 {
		return 0, Usagef("%q is not a version of %s: want a number, 1 or more (see %s)", s, of, lister)
	}
	return v, nil
}

// SplitEndpoints reads addresses that are separated by commas or spaces.
func SplitEndpoints(s string) []string {
	return strings.FieldsFunc(s, func(r rune) bool { return r == ',' || unicode.IsSpace(r) })
}

// TTLFlag is the time to live of a record.
func TTLFlag(target *time.Duration) pflag.Value {
	return Parsed(target, "duration", display.ParseTTL)
}

// ParseTime reads a time such as 14:05, 2026-11-20, 2026-11-20 14:05:30 or 2026-11-20T13:05Z. One without a date or a zone has those of now.
func ParseTime(s string, now time.Time) (time.Time, bool) {
	for _, text := range []string{strings.Replace(s, " ", "T", 1), now.Format(time.DateOnly) + "T" + s} {
		for _, layout := range []string{time.RFC3339, "2006-01-02T15:04Z07:00", "2006-01-02T15:04:05", "2006-01-02T15:04", time.DateOnly} {
			if t, err := time.ParseInLocation(layout, text, now.Location()); err == nil && !t.IsZero() {
				return t, true
			}
		}
	}
	return time.Time{}, false
}

// ArgsOf checks arguments against a usage line such as "describe KEY [NODE]".
func ArgsOf(use string) cobra.PositionalArgs {
	names := strings.Fields(use)[1:]
	required := 0
	for required < len(names) && !strings.HasPrefix(names[required], "[") {
		required++
	}
	return func(cmd *cobra.Command, args []string) error {
		if len(args) < required {
			return fmt.Errorf("%s is missing: usage: %s", strings.TrimSuffix(names[len(args)], "..."), cmd.UseLine())
		}
		if len(args) > len(names) && !strings.HasSuffix(use, "...") {
			return fmt.Errorf("unexpected argument %s: usage: %s", parse.Quote(args[len(names)]), cmd.UseLine())
		}
		return nil
	}
}
