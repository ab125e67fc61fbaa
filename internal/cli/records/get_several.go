package records

import (
	"context"
	"errors"
	"fmt"
	"iter"

	"github.com/spf13/cobra"

	"github.com/kvasirdb/kvasir/client"
	"github.com/kvasirdb/kvasir/internal/cli/habits"
	"github.com/kvasirdb/kvasir/internal/cli/terminal"
	"github.com/kvasirdb/kvasir/internal/console/display"
)

// printValues writes the records of several keys, as kvctl scan does. The error names the keys that have no value.
func printValues(cmd *cobra.Command, term *terminal.Terminal, c *client.Client, f *terminal.RecordFlags, keys []string) error {
	var missing []string
	n, err := terminal.PrintRecords(term, valuesOf(cmd.Context(), c, f, keys, &missing), false)
	if err != nil || len(missing) == 0 {
		return err
	}
	last := len(missing) - 1
	for _, key := range missing[:last] {
		term.Warn("there is no key %s", display.Quoted([]byte(key)))
	}
	none := display.MissingError{What: "key", Name: missing[last], Details: map[string]string{"namespace": f.Namespace}}
	if kind, command := habits.VerbFirst(cmd.Root(), "get", keys[0], keys[1:]); kind != "" && n == 0 { // kubectl get node node1
		return fmt.Errorf("%w: to see the %s, type `%s`", none, kind, command)
	}
	return none
}

// valuesOf reads keys one after the other, and adds those without a value to missing.
func valuesOf(ctx context.Context, c *client.Client, f *terminal.RecordFlags, keys []string, missing *[]string) iter.Seq2[client.Record, error] {
	return func(yield func(client.Record, error) bool) {
		for _, key := range keys {
			v, err := c.Get(ctx, []byte(key), f.Options()...)
			if errors.Is(err, client.ErrNotFound) {
				*missing = append(*missing, key)
				continue
			}
			if !yield(client.Record{Key: []byte(key), Value: v.Value, Version: v.Receipt.Version, ExpiresAt: v.ExpiresAt}, err) || err != nil {
				return
			}
		}
	}
}
