package nodes

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"slices"
	"time"

	"github.com/spf13/cobra"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"

	"github.com/kvasirdb/kvasir/internal/cli/connect"
	"github.com/kvasirdb/kvasir/internal/cli/terminal"
	"github.com/kvasirdb/kvasir/internal/core/topology"
	"github.com/kvasirdb/kvasir/internal/present/display"
	"github.com/kvasirdb/kvasir/internal/transport/kverror"
	adminv1 "github.com/kvasirdb/kvasir/proto/kvasir/admin/v1"
)

// roll restarts the processes of a cluster, one after the other.
type roll struct {
	term    *terminal.Terminal
	cluster *connect.Connection

	names                []string // "" for all
	nodes, orchestrators bool     // only these
	// before, if it is set, leaves out processes that were started at or after it.
	before time.Time
	dryRun bool
	// timeout bounds each wait.
	timeout time.Duration
}

func ClusterRoll(term *terminal.Terminal, cluster *connect.Connection) *cobra.Command {
	r := &roll{term: term, cluster: cluster}
	cmd := &cobra.Command{
		Use:   "roll [NAME]...",
		Short: "Restart every process, one at a time (rolling restart)",
		Long: `Restarts all processes of the cluster, or the named ones: first the nodes, then the orchestrators,
and their leader last. No client request fails, provided that every namespace can tolerate one node
being down.

Each process shuts down gracefully, and then runs its executable again with the same arguments. So
it needs no service manager, and runs a newer version if you have installed one. The next process is
restarted when all nodes are healthy, reach each other, have the latest topology and keep no hints
for each other, and all orchestrators have caught up.

Nothing is restarted while a node is down or an operation is in progress. If that lasts for 10 s,
the command gives up. If a process does not come back, the command ends and prints how to continue.
Ctrl-C ends the command after the current restart, and a second Ctrl-C ends it at once.`,
		Example: `  kvctl cluster roll --dry-run
  kvctl cluster roll
  kvctl cluster roll --orchestrators
  kvctl cluster roll node1 node2 --wait-timeout 10m
  kvctl cluster roll --started-before 2026-11-20T09:30:00Z`,
		Args: cobra.ArbitraryArgs,
		RunE: func(cmd *cobra.Command, args []string) error {
			r.names = args
			if len(args) > 0 && (r.nodes || r.orchestrators) || r.nodes && r.orchestrators {
				return terminal.Usagef("names, --nodes and --orchestrators cannot be combined: without any of them all processes are restarted")
			}
			return r.run(cmd.Context())
		},
	}
	f := cmd.Flags()
	f.BoolVar(&r.nodes, "nodes", false, "only the nodes")
	f.BoolVar(&r.orchestrators, "orchestrators", false, "only the orchestrators")
	f.Var(terminal.DurationFlag(&r.timeout, 5*time.Minute, time.Second), "wait-timeout",
		"how long to wait until a process is ready again, and then until the cluster is ready for the next restart")
	f.Var(terminal.TimeFlag(&r.before), "started-before",
		"leave out processes that were started since this time, such as 2026-11-20T09:30:00Z, to continue an earlier roll")
	f.BoolVar(&r.dryRun, "dry-run", false, "only show what would be restarted, and whether that is possible now")
	return cmd
}

// rolled is a process of a roll, and its result.
type rolled struct {
	connect.Answered[*adminv1.GetProcessResponse] // the process before the restart
	role                                          string
	spared                                        bool
	doc                                           rollDoc
}

// rollDoc is a process of a roll as a document.
type rollDoc struct {
	Name      string `json:"name"`
	Role      string `json:"role"`
	Restarted bool   `json:"restarted"`
	// UptimeMs is how long the process had been running.
	UptimeMs uint64 `json:"uptime_ms"`
	// DowntimeMs is the time from the request until the process served again, ConvergedMs the time from then
	// until the cluster was ready for the next restart.
	DowntimeMs  int64 `json:"downtime_ms"`
	ConvergedMs int64 `json:"converged_ms"`
	// Software is the version that runs now.
	Software string `json:"software"`
}

func rollDocs(all []*rolled) []rollDoc {
	return topology.Convert(all, func(p *rolled) rollDoc { return p.doc })
}

func (r *roll) run(ctx context.Context) error {
	began := time.Now()
	v, err := r.precheck(ctx)
	if err != nil {
		return err
	}
	all, err := r.processes(ctx, v)
	if err != nil {
		return err
	}
	for _, text := range v.withoutOne(all) {
		r.term.Warn("%s", text)
	}
	if r.dryRun {
		if err := r.term.Print(rollDocs(all), func(w io.Writer) { writeRollPlan(w, all, v.notReady()) }); err != nil {
			return err
		}
	}
	if why := v.blocked(); why != "" {
		return kverror.Errorf(codes.FailedPrecondition, "CLUSTER_NOT_READY", "nothing was restarted: %s", why)
	}
	if r.dryRun {
		return nil
	}
	if err := r.wait(ctx, "before the first restart", r.notReady); err != nil {
		return terminal.Reworded(err, "nothing was restarted: %s", err)
	}
	if r.before.IsZero() {
		r.before = began
	}
	if err = r.restartAll(ctx, all); err != nil {
		err = r.howToContinue(err)
	}
	return errors.Join(err, r.term.Print(rollDocs(all), func(w io.Writer) { writeRollSum(w, all, time.Since(began)) }))
}

// problemTimeout is how long a problem may last before a roll is refused because of it. On a busy machine an election, or the
// answer of a process, takes some seconds, and to refuse the roll because of that would only make people try again.
const problemTimeout = 10 * time.Second

// precheck is look, but waits for the end of a problem that prevents the roll.
func (r *roll) precheck(ctx context.Context) (v *rollView, err error) {
	began := time.Now()
	err = r.term.Follow(ctx, rollEvery, began, func() (string, error) {
		if v, err = r.observe(ctx); err != nil {
			return "", err
		}
		if why := v.blocked(); why != "" && time.Since(began) < min(r.timeout, problemTimeout) {
			return "before the first restart: " + why, nil
		}
		return "", nil
	})
	if ctx.Err() != nil {
		err = terminal.InterruptedError{Text: "interrupted; nothing was restarted"}
	}
	return v, err
}

// howToContinue adds to an error how to continue the roll.
func (r *roll) howToContinue(err error) error {
	how := "kvctl cluster roll --started-before " + r.before.UTC().Format(time.RFC3339)
	switch {
	case r.nodes:
		how += " --nodes"
	case r.orchestrators:
		how += " --orchestrators"
	}
	for _, name := range r.names {
		how += " " + name
	}
	e := *kverror.AsError(err)
	e.Message += "; continue with: " + how
	return e.With("go_on", how)
}

// restartAll restarts the processes that are not spared, and returns when the cluster has converged.
// REQUIRES: the cluster is ready.
func (r *roll) restartAll(ctx context.Context, all []*rolled) error {
	for _, p := range all {
		if p.spared {
			continue
		}
		if ctx.Err() != nil {
			return kverror.Errorf(codes.Canceled, "CANCELED", "interrupted before %s was restarted", p.Name)
		}
		// A restart that has begun is completed, so that the cluster is not left with a node that is down.
		if err := r.restart(context.WithoutCancel(ctx), ctx, p); err != nil {
			return err
		}
		if r.term.Format != terminal.OutputTable {
			continue
		}
		columns := 0
		if r.term.StdoutIsTerminal {
			columns, _ = r.term.Size()
		}
		if err := r.term.Print(nil, func(w io.Writer) { fmt.Fprintln(w, display.Fitted(p.line(), columns)) }); err != nil {
			return err
		}
	}
	return nil
}

// restart restarts a process and waits until it serves and the cluster has converged. It only reports the end
// of interrupt.
func (r *roll) restart(ctx, interrupt context.Context, p *rolled) error {
	began := time.Now()
	if err := r.requestRestart(ctx, p); err != nil {
		return err
	}
	said := false
	wait := func(what string, check func(context.Context) (string, error)) error {
		return r.wait(ctx, what, func(ctx context.Context) (string, error) {
			if interrupt.Err() != nil && !said {
				said = true
				r.term.ShowProgress("")
				r.term.Warn("interrupted: this ends after %s; interrupt again to end at once", p.Name)
			}
			return check(ctx)
		})
	}
	err := wait(p.Name+" restarts", func(ctx context.Context) (string, error) {
		now, err := connect.AskOne(ctx, r.cluster, p.Node, r.cluster.Timeout, askProcess)
		switch {
		case err != nil:
			return "", err
		case now.GetRunId() == p.Answer.GetRunId():
			return "it has not ended yet", nil
		case now.GetNotReady() == "":
			p.doc.Restarted, p.doc.Software = true, now.GetSoftware()
		}
		return now.GetNotReady(), nil
	})
	if err != nil {
		return terminal.Reworded(err, "%s does not serve again %s after it was told to restart: %s; see its log, and start it if it ended",
			p.Name, display.DurationText(r.timeout), err)
	}
	served := time.Now()
	p.doc.DowntimeMs = served.Sub(began).Milliseconds()
	if err := wait(p.Name+" serves again", r.notReady); err != nil {
		return terminal.Reworded(err, "%s serves again, but after %s the cluster is not ready for the next restart: %s",
			p.Name, display.DurationText(r.timeout), err)
	}
	p.doc.ConvergedMs = time.Since(served).Milliseconds()
	return nil
}

// restartTimeout bounds the request for a restart: the process first checks whether it could start again.
const restartTimeout = 40 * time.Second

// requestRestart has a process restart, as soon as it can be reached. A missing answer is no error, because the process may
// have ended before it could answer.
func (r *roll) requestRestart(ctx context.Context, p *rolled) error {
	var refused error
	err := r.wait(ctx, "telling "+p.Name+" to restart", func(ctx context.Context) (string, error) {
		_, err := connect.AskOne(ctx, r.cluster, p.Node, restartTimeout, func(ctx context.Context, cc *grpc.ClientConn) (*adminv1.RestartResponse, error) {
			return adminv1.NewProcessServiceClient(cc).Restart(ctx, &adminv1.RestartRequest{RunId: p.Answer.GetRunId()})
		})
		e := kverror.AsError(err)
		switch {
		case err == nil, e.Reason == kverror.ReasonLinkBroken, e.Reason == kverror.ReasonDeadline:
			return "", nil
		case e.Code == codes.FailedPrecondition, e.Code == codes.Unimplemented:
			refused = e
			return "", nil
		}
		return "", err
	})
	if err = cmp.Or(refused, err); err != nil {
		return terminal.Reworded(err, "%s was not restarted: %s", p.Name, kverror.AsError(err).Message)
	}
	return nil
}

// rollEvery is the time between two checks of a wait.
const rollEvery = 200 * time.Millisecond

// wait checks until the reason to wait is "". Errors of a check are such reasons, too. It returns the last reason
// when timeout is over.
func (r *roll) wait(ctx context.Context, what string, check func(context.Context) (why string, _ error)) error {
	began := time.Now()
	return r.term.Follow(ctx, rollEvery, began, func() (string, error) {
		why, err := check(ctx)
		if err != nil {
			why = kverror.AsError(err).Message
		}
		switch {
		case why == "":
			return "", nil
		case ctx.Err() != nil:
			return "", ctx.Err()
		case time.Since(began) >= r.timeout:
			return "", kverror.Errorf(codes.DeadlineExceeded, kverror.ReasonDeadline, "%s", why)
		}
		return fmt.Sprintf("%s, since %s: %s", what, display.DurationText(time.Since(began).Round(time.Second)), why), nil
	})
}

// notReady returns why nothing may be restarted now, or "".
func (r *roll) notReady(ctx context.Context) (string, error) {
	v, err := r.observe(ctx)
	if err != nil {
		return "", err
	}
	return v.notReady(), nil
}

func askProcess(ctx context.Context, cc *grpc.ClientConn) (*adminv1.GetProcessResponse, error) {
	return adminv1.NewProcessServiceClient(cc).GetProcess(ctx, &adminv1.GetProcessRequest{})
}

// processes returns what is to be restarted, in order, as it runs now.
func (r *roll) processes(ctx context.Context, v *rollView) ([]*rolled, error) {
	picked, err := r.pick(v)
	if err != nil {
		return nil, err
	}
	asked := topology.Convert(picked, func(p *rolled) connect.Answered[*adminv1.GetProcessResponse] { return p.Answered })
	now := time.Now()
	if err := connect.AskAll(ctx, r.cluster, asked, r.cluster.Timeout, askProcess); err != nil {
		return nil, err
	}
	for i, p := range picked {
		p.Answered = asked[i]
		if e := kverror.AsError(p.Err); e != nil {
			return nil, kverror.Errorf(codes.Unavailable, kverror.ReasonNotSent, "nothing was restarted: %s: %s", p.Name, e.Message)
		}
		p.doc = rollDoc{Name: p.Name, Role: p.role, UptimeMs: p.Answer.GetUptimeMs(), Software: p.Answer.GetSoftware()}
		p.spared = !r.before.IsZero() && !now.Add(-display.Millis(p.Answer.GetUptimeMs())).Before(r.before)
	}
	return picked, nil
}

// pick returns the processes that are to be restarted, in order.
func (r *roll) pick(v *rollView) ([]*rolled, error) {
	var out []*rolled
	add := func(n *topology.Node, role string) {
		out = append(out, &rolled{Answered: connect.Answered[*adminv1.GetProcessResponse]{Node: n}, role: role})
	}
	if !r.orchestrators {
		for _, n := range v.Nodes {
			add(n.Node, n.Role.String())
		}
	}
	if !r.nodes {
		orchs, leader := slices.Clone(v.Topology.Orchestrators), v.leader().GetName()
		slices.SortFunc(orchs, func(a, b topology.Orchestrator) int { return display.CompareNames(a.Name, b.Name) })
		if at := slices.IndexFunc(orchs, func(o topology.Orchestrator) bool { return o.Name == leader }); at >= 0 {
			last := orchs[at]
			orchs = append(slices.Delete(orchs, at, at+1), last)
		}
		for _, o := range orchs {
			add(&topology.Node{Name: o.Name, Address: o.Address}, "orchestrator")
		}
	}
	if len(r.names) == 0 {
		return out, nil
	}
	for _, name := range r.names {
		if !slices.ContainsFunc(out, func(p *rolled) bool { return p.named(name) }) {
			return nil, display.MissingError{What: "process", Name: name}
		}
	}
	return slices.DeleteFunc(out, func(p *rolled) bool { return !slices.ContainsFunc(r.names, p.named) }), nil
}

func (p *rolled) named(name string) bool {
	return p.Name == name || p.Incarnation != 0 && name == fmt.Sprintf("#%d", p.Incarnation)
}
