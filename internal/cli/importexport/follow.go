package importexport

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"time"

	"google.golang.org/grpc/codes"

	"github.com/kvasirdb/kvasir/client"
	"github.com/kvasirdb/kvasir/internal/cli/connect"
	"github.com/kvasirdb/kvasir/internal/cli/terminal"
	"github.com/kvasirdb/kvasir/internal/core/parse"
	"github.com/kvasirdb/kvasir/internal/core/topology"
	"github.com/kvasirdb/kvasir/internal/migration"
	"github.com/kvasirdb/kvasir/internal/present/display"
	"github.com/kvasirdb/kvasir/internal/transport/kverror"
)

// openNamespace returns a namespace with a client, which the caller must close.
func openNamespace(ctx context.Context, cluster *connect.Connection, name string, timeout time.Duration) (n migration.Namespace, _ error) {
	t, err := cluster.Topology(ctx)
	if err == nil {
		n.Namespace, err = connect.NamespaceOf(t, cmp.Or(name, topology.DefaultNamespace))
	}
	if err == nil {
		n.Client, err = cluster.OpenClient(ctx, timeout, client.WithPatience(timeout))
	}
	return n, err
}

// toFollow returns the flags of kvctl namespace set that a namespace needs before it can follow a Redis, or "".
func toFollow(ns *topology.Namespace) (flags string) {
	if !ns.IsKeyspace() {
		flags = " --redis"
	}
	if ns.Partition.Groups() && !ns.Partition.IsKeyspace() {
		flags += " --partition none"
	}
	if ns.TTL > 0 {
		flags += " --ttl 0"
	}
	return flags
}

// follow is kvctl import --follow.
func follow(ctx context.Context, term *terminal.Terminal, cluster *connect.Connection, r *migration.Redis, name string, f *importFlags, timeout time.Duration) error {
	n, err := openNamespace(ctx, cluster, name, timeout)
	if err != nil {
		return err
	}
	defer n.Client.Close()
	if flags := toFollow(n.Namespace); flags != "" {
		return kverror.Errorf(codes.FailedPrecondition, kverror.ReasonNotConditional,
			"to follow a Redis, a namespace has to be one partition or sharded, and without a time to live, until the switch: run kvctl namespace set %s%s", parse.ShellWord(n.Name), flags)
	}
	m := &move{term: term, from: r.String(), to: "namespace " + n.Name}
	return m.end(migration.Follow(context.WithoutCancel(ctx), r, n, m.options(ctx, f.redis.replace, f.partial)))
}

// move shows how the keys of a source reach a target while the source serves.
type move struct {
	term     *terminal.Terminal
	from, to string
	// once is set for an export that does not follow.
	once bool
	// phase was shown last, at shown, and said was the last line. inStep is set once the user was told how to switch.
	phase       migration.Phase
	shown, said time.Time
	inStep      bool
}

func (m *move) options(stop context.Context, replace, partial bool) migration.Options {
	return migration.Options{Replace: replace, Partial: partial, Stop: stop.Done(), Show: m.show, Warn: func(text string) {
		m.term.ShowProgress("")
		m.term.Warn("%s", text)
	}}
}

// Without a terminal, the status is printed so often: for people, and for programs.
const (
	lineInterval = 10 * time.Second
	docInterval  = time.Second
)

func (m *move) show(s migration.Status) {
	reached := s.Phase == migration.Following && 0 <= s.Lag && s.Lag < time.Second
	news := s.Phase != m.phase || reached && !m.inStep
	if s.Lag < 0 || !news && time.Since(m.shown) < 200*time.Millisecond {
		return
	}
	var line string
	switch m.phase, m.shown = s.Phase, time.Now(); s.Phase {
	case migration.Waiting:
		line = "waiting: " + s.Problem
	case migration.Copying:
		line = fmt.Sprintf("copying from %s: %s", m.from, display.Plural(s.Keys, "key"))
	case migration.Following:
		line = fmt.Sprintf("following %s: %s behind; %s", m.from, display.DurationText(s.Lag.Round(10*time.Millisecond)), display.Plural(s.Changes, "change"))
	case migration.Confirming:
		line = fmt.Sprintf("no more changes come from %s; making sure that %s has all", m.from, m.to)
	}
	switch since := time.Since(m.said); {
	case m.term.Format != terminal.OutputTable && !m.once && (news || since >= docInterval):
		m.said = time.Now()
		_ = m.term.Print(display.Object{ // the last document has the error
			"phase", [...]string{"waiting", "copying", "following", "confirming"}[s.Phase], "keys", s.Keys, "changes", s.Changes,
			"lag_ms", s.Lag.Milliseconds(), "problem,omitempty", s.Problem,
		}, nil)
	case m.term.Format == terminal.OutputTable && !m.term.StderrIsTerminal && (news || since >= lineInterval):
		m.said = time.Now()
		m.term.Say(line)
	}
	if reached && !m.inStep && !m.once {
		m.inStep = true
		m.term.ShowProgress("")
		m.term.Sayf("%s is in step. To switch, stop the writers, and then press Ctrl-C here: it says whether that is safe", m.to)
	}
	m.term.ShowProgress(line)
}

// end reports how a move has ended.
func (m *move) end(r migration.Result, err error) error {
	m.term.ShowProgress("")
	for _, refusal := range r.Refused {
		m.term.Warn("%s", refusal)
	}
	switch {
	case errors.Is(err, migration.ErrNotEmpty):
		return fmt.Errorf("%s has keys that are not from an earlier run of this command, or such functions: to delete them, use --replace", m.to)
	case errors.Is(err, migration.ErrStillWritten):
		return fmt.Errorf("do not switch: %s is still being written; run the command again, and stop all writers before you stop it", m.from)
	case errors.Is(err, migration.ErrUnfinished):
		return fmt.Errorf("do not switch: %w; run the command again", err)
	case errors.Is(err, migration.ErrUnconfirmed):
		return fmt.Errorf("do not switch: %w; run the command again", err)
	case err != nil:
		return err
	case len(r.Refused) > 0:
		return fmt.Errorf("%s lacks %s, or parts of them", m.to, display.Plural(len(r.Refused), "key"))
	case r.Outside > 0:
		return fmt.Errorf("%s of other databases than 0 were left out: to copy those too, leave the number out of the address", display.Plural(r.Outside, "key"))
	}
	doc := display.Object{"phase", "done", "keys", r.Keys, "changes", r.Changes}
	if m.once {
		return m.term.PrintLine(doc, "%s has the %s of %s", m.to, display.Plural(r.Keys, "key"), m.from)
	}
	if l := r.LeftOut; l.Any() {
		doc = append(doc, "left_out", display.Object{"keys", l.Keys, "commands", l.Commands, "function_libraries", l.Libraries, "first", l.First})
		return m.term.PrintLine(doc, "--partial has left out all or part of %s (the first: %s). Otherwise %s has all writes of %s. "+
			"Switch only if your applications can do without what is missing: kvctl compare names the keys", leftOutText(l), l.First, m.to, m.from)
	}
	return m.term.PrintLine(doc, "safe to switch: %s has all writes of %s", m.to, m.from)
}

func leftOutText(l migration.LeftOut) string {
	var counts []string
	if l.Keys > 0 {
		counts = append(counts, display.Plural(l.Keys, "key"))
	}
	if l.Commands > 0 {
		counts = append(counts, display.Plural(l.Commands, "command"))
	}
	if l.Libraries == 1 {
		counts = append(counts, "1 function library")
	} else if l.Libraries > 1 {
		counts = append(counts, display.CountText(l.Libraries)+" function libraries")
	}
	return display.Enumeration(counts, "and")
}

// exportToRedis is kvctl export with an address.
func exportToRedis(ctx context.Context, term *terminal.Terminal, cluster *connect.Connection, address, name string, f redisFlags, timeout time.Duration) error {
	r, err := f.open(ctx, cluster, address, timeout)
	if err != nil {
		return err
	}
	if f.follow {
		connect.TurnFeedOn(ctx, term, cluster, cmp.Or(name, topology.DefaultNamespace))
	}
	n, err := openNamespace(ctx, cluster, name, timeout)
	if err != nil {
		return err
	}
	defer n.Client.Close()
	m := &move{term: term, from: "namespace " + n.Name, to: r.String(), once: !f.follow}
	if f.follow {
		return m.end(migration.ExportAndFollow(context.WithoutCancel(ctx), n, r, m.options(ctx, f.replace, false)))
	}
	result, err := migration.Export(ctx, n, r, m.options(ctx, f.replace, false))
	if term.ShowProgress(""); result.Extra > 0 && !f.replace {
		term.Warn("%s has %s that the namespace lacks: if they are left from before, delete them with --replace", r, display.Plural(result.Extra, "key"))
	}
	return m.end(result, err)
}
