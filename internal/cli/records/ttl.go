package records

import (
	"context"
	"time"

	"github.com/spf13/cobra"

	"github.com/kvasirdb/kvasir/client"
	"github.com/kvasirdb/kvasir/internal/cli/connect"
	"github.com/kvasirdb/kvasir/internal/cli/terminal"
	"github.com/kvasirdb/kvasir/internal/client/clientopt"
	"github.com/kvasirdb/kvasir/internal/gateway/jsondoc"
	"github.com/kvasirdb/kvasir/internal/present/display"
)

func TTL(term *terminal.Terminal, cluster *connect.Connection) *cobra.Command {
	f := &terminal.RecordFlags{}
	cmd := &cobra.Command{
		Use:   "ttl KEY [TTL]",
		Short: "Show or change when a value expires",
		Long: `Shows the remaining time to live (TTL) of a key's value, or "never" if the value does not expire.
The exit code is 3 if the key has no value.

With TTL, the command sets the value to expire that long from now, or never. The value is not sent
again, and a newer value is never replaced: if another client puts a value at the same time, that
value keeps its own TTL.`,
		Example: `  kvctl ttl session
  kvctl ttl session 30m
  kvctl ttl session never`,
		RunE: func(cmd *cobra.Command, args []string) error {
			if len(args) == 1 {
				for _, other := range append([]string{"w", "trace"}, terminal.ConditionFlagNames...) {
					if cmd.Flags().Changed(other) {
						return terminal.Usagef("--%s needs a new TTL: give it after KEY", other)
					}
				}
				return printTTL(cmd.Context(), term, cluster, f, args[0])
			}
			ttl, err := display.ParseTTL(args[1])
			if err != nil {
				return terminal.Usagef("TTL %q: %w", args[1], err)
			}
			return printWrite(cmd.Context(), term, cluster, f, func(ctx context.Context, c *client.Client) (client.Receipt, error) {
				r, err := c.SetTTL(ctx, []byte(args[0]), ttl, f.Options()...)
				return r, f.Missing(args[0], err)
			})
		},
	}
	f.AddNamespace(cmd)
	f.AddWrite(cmd)
	cmd.Flags().VarP(terminal.QuorumFlag(&f.R), "r", "r",
		"replicas that must answer when the value is read: "+terminal.QuorumWords+" (default: the namespace's R)")
	f.AddTrace(cmd)
	f.AddCondition(cmd)
	return cmd
}

func printTTL(ctx context.Context, term *terminal.Terminal, cluster *connect.Connection, f *terminal.RecordFlags, key string) error {
	c, err := cluster.OpenClient(ctx, cluster.Timeout)
	if err != nil {
		return err
	}
	defer c.Close()
	v, err := c.Get(ctx, []byte(key), append(f.Options(), clientopt.Raw())...)
	if err != nil {
		return f.Missing(key, err)
	}
	doc, text := jsondoc.Bytes("key", []byte(key)), "never"
	if !v.ExpiresAt.IsZero() {
		left := max(time.Millisecond, time.Until(v.ExpiresAt)) // by the cluster's clocks it has not expired yet
		doc, text = append(doc, "ttl_ms", left.Milliseconds(), "expires_at", jsondoc.Expiry(v.ExpiresAt)), display.DurationText(left)
	}
	return term.PrintLine(append(doc, "version", v.Receipt.Version.String()), "%s", text)
}
