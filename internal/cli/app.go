// Package cli is kvctl: its commands, what they print and how they fail. Commands that read and write records use the
// public client library, the others call the services of nodes and orchestrators. None opens a store or takes part in
// Raft or gossip. commands.go lists all commands; see DESIGN.md for how to add one.
package cli

import (
	"context"
	"errors"
	"fmt"
	"io"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/spf13/cobra"
	"github.com/spf13/pflag"

	"github.com/kvasirdb/kvasir/internal/cli/connect"
	"github.com/kvasirdb/kvasir/internal/cli/habits"
	"github.com/kvasirdb/kvasir/internal/cli/terminal"
	"github.com/kvasirdb/kvasir/internal/sys/onceflag"
	"github.com/kvasirdb/kvasir/internal/transport/rpc"
)

// App is what a run of kvctl uses of its surroundings.
type App struct {
	Stdin          io.Reader
	Stdout, Stderr io.Writer
	// Terminal tells whether Stdout is a terminal, ErrTerminal whether Stderr is one, and InTerminal
	// whether Stdin is.
	Terminal, ErrTerminal, InTerminal bool
	// Size returns the columns and rows of the terminal, 0 where they are not known. May be nil.
	Size func() (columns, rows int)
	// RawTerminal makes the terminal of Stdin hand over each key when it is pressed, without showing it,
	// until restore is called. May be nil.
	RawTerminal func() (restore func(), _ error)
	Getenv      func(string) string
	// ConfigDir is where kvctl remembers the contexts and the last development cluster.
	ConfigDir string
	// BinDir is the directory of kvctl, kvnode and kvorch.
	BinDir string
	// Software names the version.
	Software string

	// Settle is how long a change of settings waits for the nodes. Default view.SettleTimeout.
	Settle time.Duration
	// Dial opens connections to the cluster. Default rpc.NetDialer.
	Dial rpc.Dialer
	// begun is set when a command itself begins: failures before that are errors of the command line.
	begun bool
	// completing is set if a shell asks for completions. Cobra never forgets those of flags, so no other run registers them.
	completing bool
}

// Run runs kvctl and returns its exit code. It is called once for an App.
func (a *App) Run(ctx context.Context, args []string) int {
	a.completing = slices.Contains(args, cobra.ShellCompRequestCmd) || slices.Contains(args, cobra.ShellCompNoDescRequestCmd)
	term := a.terminal()
	root := a.Root(term)
	root.SetArgs(args)
	root.SetFlagErrorFunc(func(cmd *cobra.Command, err error) error { return badFlag(cmd, args, err) })
	err := root.ExecuteContext(ctx)
	if err != nil && !a.begun {
		err = terminal.UsageError{Err: err}
		term.Format = outputOf(args)
	}
	return term.Fail(err)
}

// outputOf finds --output on a command line that could not be parsed as a whole.
func outputOf(args []string) string {
	for i, arg := range args {
		switch {
		case arg == "--":
			return terminal.OutputTable
		case (arg == "-o" || arg == "--output") && i+1 < len(args):
			return args[i+1]
		case strings.HasPrefix(arg, "--output="):
			return strings.TrimPrefix(arg, "--output=")
		case strings.HasPrefix(arg, "-o"):
			return strings.TrimPrefix(strings.TrimPrefix(arg, "-o"), "=")
		}
	}
	return terminal.OutputTable
}

func (a *App) terminal() *terminal.Terminal {
	term := &terminal.Terminal{
		Stdin: a.Stdin, Stdout: a.Stdout, Stderr: a.Stderr,
		StdinIsTerminal: a.InTerminal, StdoutIsTerminal: a.Terminal, StderrIsTerminal: a.ErrTerminal,
		Size: a.Size, Raw: a.RawTerminal,
	}
	if term.Size == nil {
		term.Size = func() (int, int) { return 0, 0 }
	}
	term.EscapeControls()
	return term
}

// Commands returns all commands, for their help texts.
func Commands() *cobra.Command {
	a := &App{Getenv: func(string) string { return "" }}
	return a.Root(a.terminal())
}

// Root returns kvctl with all its commands.
func (a *App) Root(term *terminal.Terminal) *cobra.Command {
	cluster := &connect.Connection{Config: connect.ConfigDir(a.ConfigDir), Getenv: a.Getenv, Settle: a.Settle, Dial: a.Dial, Changes: &connect.Changes{}}
	if all, err := cluster.Config.LoadContexts(); err == nil { // otherwise the first request returns the error
		cluster.Current = all.Current
	}
	root := &cobra.Command{
		Use:   "kvctl",
		Short: "Talk to a Kvasir cluster, or run one on this machine",
		Long: `kvctl reads and writes the keys of a Kvasir cluster, and administers the cluster. It can also run a
cluster on this machine: see kvctl dev.

kvctl connects to the first of these that is set:

  1. --endpoints
  2. $KVCTL_ENDPOINTS
  3. the context that --context names, or else the current context (see kvctl context)
  4. 127.0.0.1:7400

A cluster with TLS also needs three files: a client certificate, its key, and the certificate
authority (CA). Pass them with --tls-cert, --tls-key and --tls-ca, with $KVCTL_TLS_CERT,
$KVCTL_TLS_KEY and $KVCTL_TLS_CA, or in a context (see kvctl context add). A token in --token or
$KVASIR_TOKEN replaces the client certificate and its key.

Data goes to stdout, and everything else to stderr. Exit codes:

  0  ok
  1  error
  2  wrong usage or bad flag value
  3  not found
  4  unavailable or timed out
  5  conflict
  6  not allowed`,
		Example: `  kvctl dev --nodes 3
  kvctl put greeting hello
  kvctl get greeting --trace`,
		SilenceErrors: true,
		SilenceUsage:  true,
	}
	root.SetIn(a.Stdin)
	root.SetOut(term.Stdout)
	root.SetErr(term.Stderr)
	showVersion := root.Flags().BoolP("version", "v", false, "show the version of kvctl")
	root.Args = cobra.ArbitraryArgs
	root.RunE = func(cmd *cobra.Command, args []string) error {
		if *showVersion {
			return printVersion(term, a.Software)
		}
		return habits.Help(cmd, args)
	}
	f := root.PersistentFlags()
	f.Var(&terminal.EndpointsFlag{Target: &cluster.Endpoints}, "endpoints", "addresses of nodes or orchestrators, host:port; one that answers is enough")
	f.StringVar(&cluster.TLS.Cert, "tls-cert", "", "PEM file with the client certificate, if the cluster has TLS")
	f.StringVar(&cluster.TLS.Key, "tls-key", "", "PEM file with the key of the client certificate")
	f.StringVar(&cluster.TLS.CA, "tls-ca", "", "PEM file with the certificate authority (CA) that signed the cluster's certificates")
	f.StringVar(&cluster.Token, "token", "", "token of a user, instead of a certificate; @FILE reads it from a file")
	f.StringVar(&cluster.Context, "context", "", "name of the cluster to talk to (default: the current context, see kvctl context ls)")
	f.StringVarP(&term.Format, "output", "o", terminal.OutputTable, "format of the output: table, json or yaml")
	f.Var(terminal.DurationFlag(&cluster.Timeout, terminal.DefaultTimeout, time.Millisecond), "timeout", "how long one request may take, 1ms or more")
	for _, g := range a.commands() {
		root.AddGroup(&cobra.Group{ID: g.title, Title: g.title + ":"})
		for _, command := range g.commands {
			c := command(term, cluster)
			c.GroupID = g.title
			root.AddCommand(c)
		}
	}
	root.InitDefaultHelpCmd()
	habits.HelpCommand(root)
	root.InitDefaultCompletionCmd()
	a.wire(root, term, cluster)
	return root
}

// wire gives a command and those below it what all commands have in common.
func (a *App) wire(cmd *cobra.Command, term *terminal.Terminal, cluster *connect.Connection) {
	for _, sub := range cmd.Commands() {
		a.wire(sub, term, cluster)
	}
	habits.Alias(cmd)
	if cmd.HasSubCommands() && !cmd.Runnable() {
		cmd.Args = cobra.ArbitraryArgs
		cmd.RunE = habits.Help
	}
	if cmd.Args == nil {
		cmd.Args = terminal.ArgsOf(cmd.Use)
	}
	onceflag.Enforce(cmd.Flags())
	onceflag.Enforce(cmd.PersistentFlags())
	if a.completing {
		complete(cmd, cluster)
	}
	cmd.SuggestionsMinimumDistance = 2
	run := cmd.RunE
	if run == nil {
		return
	}
	cmd.RunE = func(cmd *cobra.Command, args []string) error {
		if o := term.Format; o != terminal.OutputTable && o != terminal.OutputJSON && o != terminal.OutputYAML {
			return fmt.Errorf("--output %q: want table, json or yaml", o)
		}
		a.begun = true
		return cluster.Changes.AddTo(withNamespaceAdvice(cluster, cmd, run(cmd, args)))
	}
}

// badFlag explains the error of a flag. If the command itself does not exist, it says that instead.
func badFlag(cmd *cobra.Command, args []string, err error) error {
	words := cmd.Flags().Args()
	unknown, isUnknown := errors.AsType[*pflag.NotExistError](err)
	if cmd.Name() == "put" && len(words) == 1 && isUnknown {
		return fmt.Errorf("%w: a VALUE that begins with - needs -- before it, as in kvctl put KEY -- -5", err)
	}
	takesArgs := cmd.Use != cmd.Name() // as kvctl watch does, beside the command below it
	if cmd.HasSubCommands() && !takesArgs && len(words) > 0 && cmd.ValidateArgs(words) == nil {
		return habits.UnknownCommand(cmd, words[0], args[slices.Index(args, words[0])+1:])
	}
	if isUnknown {
		return habits.UnknownFlag(cmd, err, unknown)
	}
	if repeated, ok := errors.AsType[*onceflag.RepeatedError](err); ok {
		return repeated
	}
	if bad, ok := errors.AsType[*pflag.InvalidValueError](err); ok {
		return badValueError{bad}
	}
	return err
}

// badValueError says what a flag wants. pflag would show an error of strconv for a number.
type badValueError struct{ *pflag.InvalidValueError }

func (e badValueError) Error() string {
	why := e.Unwrap()
	if _, ok := errors.AsType[*strconv.NumError](why); ok {
		switch kind := e.GetFlag().Value.Type(); {
		case kind == "bool":
			why = errors.New("want true or false")
		case strings.HasPrefix(kind, "int"):
			why = errors.New("want a whole number")
		case strings.HasPrefix(kind, "uint"):
			why = errors.New("want a whole number, 0 or more")
		default:
			why = errors.New("want a number")
		}
	}
	return fmt.Sprintf("--%s %q: %s", e.GetFlag().Name, e.GetValue(), why)
}
