// Package onceflag makes command-line flags refuse a second value. By default pflag keeps only the last one, so that
// "-n accounts -n default" would silently mean "-n default". The package does not change flags that collect their values in a list.
package onceflag

import (
	"fmt"

	"github.com/spf13/pflag"
)

// RepeatedError says that a flag was given twice, with different values. It does not show them, because they may be secrets.
type RepeatedError struct{ Flag string }

func (e *RepeatedError) Error() string {
	return fmt.Sprintf("--%s is given twice, with different values: give it only once (--help says whether it takes a list)", e.Flag)
}

// Enforce makes all flags of a set refuse a second value with a RepeatedError, except those that implement pflag.SliceValue.
// The same value may be repeated, because nothing is lost.
func Enforce(flags *pflag.FlagSet) {
	flags.VisitAll(func(f *pflag.Flag) {
		switch f.Value.(type) {
		case pflag.SliceValue, *value:
		default:
			f.Value = &value{Value: f.Value, name: f.Name}
		}
	})
}

// value is the value of a flag that remembers the text with which it was first set.
type value struct {
	pflag.Value
	name  string
	first *string
}

func (v *value) Set(text string) error {
	if v.first != nil && *v.first != text {
		return &RepeatedError{Flag: v.name}
	}
	v.first = &text
	return v.Value.Set(text)
}
