// Package watch has the commands that follow the changes of keys.
package watch

import (
	"cmp"
	"context"
	"encoding/base64"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"strconv"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"github.com/kvasirdb/kvasir/client"
	"github.com/kvasirdb/kvasir/internal/cli/connect"
	"github.com/kvasirdb/kvasir/internal/cli/terminal"
	"github.com/kvasirdb/kvasir/internal/core/parse"
	"github.com/kvasirdb/kvasir/internal/core/topology"
	"github.com/kvasirdb/kvasir/internal/gateway/jsondoc"
	"github.com/kvasirdb/kvasir/internal/present/display"
	"github.com/kvasirdb/kvasir/internal/sys/atomicfile"
	"github.com/kvasirdb/kvasir/internal/transport/kverror"
)

type watchFlags struct {
	terminal.RecordFlags
	terminal.ListFlags
	from, until                 moment
	share                       [2]int
	save                        string
	inOrder, noList, watermarks bool
	expiries                    bool
}

func Watch(term *terminal.Terminal, cluster *connect.Connection) *cobra.Command {
	f := &watchFlags{}
	cmd := &cobra.Command{
		Use:   "watch [KEY]",
		Short: "Show the changes of keys as they happen",
		Long: `Shows the changes of a key, of the keys with a prefix, or of a whole namespace, until Ctrl-C. A
watch reads the namespace's feed, which is a log of its changes. If the feed is off and you have the
permission manage, the command turns it on. To watch a key named ls, put -- before it.

Every acknowledged write is shown at least once, unless a later write of the same key is shown. With
--in-order or --until, overwritten values are shown too, in the order of their timestamps, within a
second. The watch continues automatically when nodes fail.

With --expiries, each value that expires is shown at least once, too, also if it has expired while
the watch was stopped. This implies --in-order.

For --from and --until, a time is now, a duration before now (2h), a duration after now (+30s), a
time of today (14:05), a local date and time (2026-11-20 14:05), or in RFC 3339
(2026-11-20T13:05:00Z).

--save stores the watch's position in a file, and continues from there if the file exists. --from
then applies only to the first run. The changes of the last seconds before a stop may be shown
again.

With --from start, or if the feed no longer has the changes that are needed, all current records are
listed first, between two marker lines. Keys that are not in this list do not exist. With --until,
the list and the changes together give the records as they were at that time. If the feed cannot
provide that state, the command fails.

With -o json, each change is one line. Its kind is put, del, expired, listing, listed or watermark.`,
		Example: `  kvctl watch user/7 -n shop
  kvctl watch --prefix user/ -n shop --from start --save position
  kvctl watch -n shop --from 2h --until now -o json
  kvctl watch --prefix hold/ -n shop --expiries --save position
  kvctl watch ls`,
		RunE: func(cmd *cobra.Command, args []string) error {
			keys, err := f.keys(cmd, args)
			if err != nil {
				return err
			}
			opts, err := f.options()
			if err != nil {
				return err
			}
			connect.TurnFeedOn(cmd.Context(), term, cluster, cmp.Or(f.Namespace, topology.DefaultNamespace))
			c, err := cluster.OpenClient(cmd.Context(), cluster.Timeout)
			if err != nil {
				return err
			}
			defer c.Close()
			return f.watch(cmd.Context(), term, c, keys, opts)
		},
	}
	f.AddNamespace(cmd)
	f.AddBounds(cmd)
	l := cmd.Flags()
	l.BoolVar(&f.KeysOnly, "keys-only", false, "do not show the values")
	l.Var(terminal.Parsed(&f.from, "time|start", parseFrom), "from", "begin with the changes from this time; start begins with all current records (default: now)")
	l.Var(terminal.Parsed(&f.until, "time", parseUntil), "until", "end when all changes up to this time have been shown")
	l.BoolVar(&f.inOrder, "in-order", false, "show every write in timestamp order, within a second")
	l.BoolVar(&f.expiries, "expiries", false, "also show each value that expires; implies --in-order")
	l.StringVar(&f.save, "save", "", "file that stores the position, so that the next run continues there")
	l.BoolVar(&f.noList, "no-list", false, "fail if the feed lacks changes, instead of listing all current records")
	l.Var(terminal.Parsed(&f.share, "i/n", parseShare), "share", "divide the keys into n shares, and watch one of them: 0/4 to 3/4")
	l.BoolVar(&f.watermarks, "watermarks", false, "also show, every second, the time up to which all changes have been shown")
	cmd.AddCommand(watchLs(term, cluster))
	return cmd
}

// keys returns the range that the arguments select.
func (f *watchFlags) keys(cmd *cobra.Command, args []string) (client.Range, error) {
	r := client.Range{Prefix: []byte(f.Prefix), Start: []byte(f.Start), End: []byte(f.End), KeysOnly: f.KeysOnly}
	switch changed := cmd.Flags().Changed; {
	case f.End != "" && f.Start >= f.End:
		return r, terminal.Usagef("--end %s is not after --start %s, so there is no key between them", parse.Quote(f.End), parse.Quote(f.Start))
	case len(args) == 0:
		return r, nil
	case changed("prefix") || changed("start") || changed("end") || changed("share"):
		return r, terminal.Usagef("KEY cannot be combined with --prefix, --start, --end or --share")
	case args[0] == "":
		return r, terminal.Usagef("KEY is empty: leave it out to watch all keys")
	}
	r.Start, r.End = []byte(args[0]), []byte(args[0]+"\x00")
	return r, nil
}

// options returns the options of the watch, with the token of the file.
func (f *watchFlags) options() ([]client.CallOption, error) {
	token, err := readPosition(f.save)
	if err != nil {
		return nil, err
	}
	now := time.Now()
	from, until := f.from.at(now), f.until.at(now)
	switch {
	case from.After(now):
		return nil, terminal.Usagef("--from is in the future: %s", display.LocalTime(from.UnixMilli()))
	case !until.IsZero() && until.Before(from):
		return nil, terminal.Usagef("--until is before --from, so there is no change between them")
	case !until.IsZero() && !until.After(now) && from.IsZero() && !f.from.start && f.save == "":
		return nil, terminal.Usagef("the watch would end before it begins: say with --from where it begins, or end it later, as with --until +30s")
	}
	opts := append(f.Options(), client.From(token), client.FromTime(from), client.Until(until))
	if f.until == (moment{relative: true}) {
		opts = append(opts, client.UntilNow())
	}
	if f.from.start {
		opts = append(opts, client.FromStart())
	}
	if f.inOrder {
		opts = append(opts, client.InOrder())
	}
	if f.expiries {
		opts = append(opts, client.Expiries())
	}
	if f.noList {
		opts = append(opts, client.NoList())
	}
	if f.share[1] > 0 {
		opts = append(opts, client.Share(f.share[0], f.share[1]))
	}
	return opts, nil
}

func (f *watchFlags) watch(ctx context.Context, term *terminal.Terminal, c *client.Client, keys client.Range, opts []client.CallOption) error {
	out := &changePrinter{term: term, keysOnly: f.KeysOnly, watermarks: f.watermarks}
	if key := string(keys.Start) + f.Prefix; strings.HasSuffix(key, "*") {
		term.Warn("a * has no special meaning: to watch all keys that begin with something, use --prefix %s", parse.Quote(strings.TrimSuffix(key, "*")))
	}
	saved := ""
	for change, err := range c.Watch(ctx, keys, append(opts, client.Interrupted(out.interrupted))...) {
		if err != nil {
			return f.explain(ctx, err)
		}
		if err := out.print(change); err != nil {
			return err
		}
		// The output is not buffered, so the changes before a token have been written.
		if f.save != "" && len(change.Token) > 0 && string(change.Token) != saved {
			if err := atomicfile.Write(f.save, []byte(jsondoc.Token(change.Token)+"\n"), 0o644); err != nil {
				return err
			}
			saved = string(change.Token)
		}
	}
	return nil
}

// explain returns what the error of a watch means for the command.
func (f *watchFlags) explain(ctx context.Context, err error) error {
	e, _ := errors.AsType[*client.Error](err)
	switch {
	case ctx.Err() != nil && f.until == moment{}:
		return nil // it was told to stop
	case ctx.Err() != nil:
		return terminal.InterruptedError{Text: "interrupted before the time of --until: changes may be missing"}
	case f.save != "" && e != nil && (e.Reason == kverror.ReasonTokenForeign || e.Details["field"] == "token"):
		return fmt.Errorf("cannot continue from %s: %w", f.save, err)
	}
	return err
}

// readPosition returns the token that a file has. There is none if the file is missing or empty.
func readPosition(file string) ([]byte, error) {
	if file == "" {
		return nil, nil
	}
	info, err := os.Stat(file)
	switch {
	case errors.Is(err, fs.ErrNotExist):
		return nil, nil
	case err == nil && !info.Mode().IsRegular(): // a device would be replaced by a file
		return nil, terminal.Usagef("--save %s is not a regular file", file)
	}
	text, err := os.ReadFile(file)
	if err != nil {
		return nil, fmt.Errorf("cannot read the position: %w", err)
	}
	token, err := base64.StdEncoding.DecodeString(strings.TrimSpace(string(text)))
	if err != nil {
		return nil, terminal.Usagef("--save %s does not contain the position of a watch, and is left as it is: name another file", file)
	}
	return token, nil
}

// moment is the value of --from or --until. The zero value means that the flag is not given.
type moment struct {
	start, relative bool
	offset          time.Duration
	fixed           time.Time
}

func (m moment) at(now time.Time) time.Time {
	if m.relative {
		return now.Add(m.offset)
	}
	return m.fixed
}

func parseFrom(s string) (moment, error) {
	if s == "start" {
		return moment{start: true}, nil
	}
	if m, ok := parseMoment(s, time.Now()); ok {
		return m, nil
	}
	return moment{}, errors.New("want start, now, how long ago (2h), or a time (14:05, 2026-11-20 14:05, 2026-11-20T13:05:00Z)")
}

func parseUntil(s string) (moment, error) {
	if m, ok := parseMoment(s, time.Now()); ok {
		return m, nil
	}
	return moment{}, errors.New("want now, how long ago (2h), how long from now (+30s), or a time (14:05, 2026-11-20 14:05, 2026-11-20T13:05:00Z)")
}

// parseMoment reads a time, or how far it is from now.
func parseMoment(s string, now time.Time) (moment, bool) {
	if s == "now" {
		return moment{relative: true}, true
	}
	if d, err := display.ParseDuration(strings.TrimLeft(s, "+-")); err == nil {
		if !strings.HasPrefix(s, "+") {
			d = -d
		}
		return moment{relative: true, offset: d}, true
	}
	t, ok := terminal.ParseTime(s, now)
	return moment{fixed: t}, ok
}

func parseShare(s string) ([2]int, error) {
	first, second, _ := strings.Cut(s, "/")
	i, err1 := strconv.Atoi(first)
	n, err2 := strconv.Atoi(second)
	if err1 != nil || err2 != nil || i < 0 || i >= n || n > 1<<16 {
		return [2]int{}, errors.New("want the number of a share and how many there are, at most 65536: those of four are 0/4, 1/4, 2/4 and 3/4")
	}
	return [2]int{i, n}, nil
}
