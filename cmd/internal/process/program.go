package process

import (
	"context"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"net"
	"net/http"
	"os"
	"os/signal"
	"reflect"
	"runtime/debug"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"
	"time"

	"github.com/spf13/cobra"
	"go.yaml.in/yaml/v3"

	"github.com/kvasirdb/kvasir/cmd/internal/shutdown"
	"github.com/kvasirdb/kvasir/internal/core/topology"
	"github.com/kvasirdb/kvasir/internal/sys/background"
	"github.com/kvasirdb/kvasir/internal/sys/cgroup"
	"github.com/kvasirdb/kvasir/internal/sys/onceflag"
)

// Program is a server program with a configuration of type C, whose fields have the tags yaml and help.
type Program[C any] struct {
	Name, Short, EnvPrefix string
	// Defaults returns the default configuration.
	Defaults func() C
	// Validate completes a configuration, and returns an error with every bad setting.
	Validate func(*C) error
	// Files checks the files that a configuration names. Only config validate calls it.
	Files func(*C) error
	// Network returns a warning about the addresses of a configuration on this machine, or "". Only config validate calls it. May be nil.
	Network func(context.Context, *C) string
	// Caches returns the caches of a configuration. May be nil.
	Caches func(*C) Caches
	// Log and AdminListen return these settings.
	Log         func(*C) Log
	AdminListen func(*C) string
	// Shutdown describes the process for the wait before it stops, and returns how long the stop itself may wait for requests.
	Shutdown func(*C) (_ shutdown.Config, drain time.Duration)
	// Run runs the server until ctx ends.
	Run func(ctx context.Context, cfg C, host Host) error

	// prepare readies the process for the server, before anything is read that can be read only once.
	prepare func()
}

// Host is what the process provides to its server.
type Host struct {
	Logger   *slog.Logger
	Software string
	// Background counts long computations. The process has a processor for each, so that requests need not wait.
	Background *background.Tasks
	// DiskWaits is the time that system calls on files have taken, in nanoseconds. The process has additional
	// processors if it is long, because each such call keeps one.
	DiskWaits *atomic.Int64
	// Fatal logs an error and ends the process.
	Fatal func(error)
	// Restart checks whether the program could start again, and a moment later ends the context of Run. When Run
	// returns nil, the process runs the program again, in the version that is on disk then. For a supervisor it
	// remains the same process. The program must support the version of the cluster.
	Restart func(context.Context, topology.Version) error
	// AdminPages adds the paths of the process to the pages of the admin port.
	AdminPages func(shutdown.Pages) shutdown.Pages
}

// Main runs a program with the arguments of the process. It returns the exit code: 0, 1 for an error, or 2 for a
// bad command line or configuration.
func (p Program[C]) Main() int {
	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt, syscall.SIGTERM)
	defer stop()
	p.prepare = calmMonitor
	return p.run(ctx, os.Args[1:], os.Stdout, os.Stderr, os.Environ)
}

// badInput is an error in the command line or in the configuration.
type badInput struct{ error }

func (p Program[C]) run(ctx context.Context, args []string, stdout, stderr io.Writer, environ func() []string) int {
	root := p.command(stdout, stderr, environ)
	root.SetArgs(args)
	err := root.ExecuteContext(ctx)
	if err == nil {
		return 0
	}
	fmt.Fprintf(stderr, "%s: %s\n", p.Name, err)
	if errors.As(err, new(badInput)) {
		return 2
	}
	return 1
}

func (p Program[C]) command(stdout, stderr io.Writer, environ func() []string) *cobra.Command {
	var path string
	defaults := p.Defaults()
	root := &cobra.Command{
		Use: p.Name, Short: p.Short, Args: noArgs, SilenceErrors: true, SilenceUsage: true,
		Long: fmt.Sprintf(`%[1]s.

Settings come from the file of --config, then from environment variables, then
from flags. A later source overrides an earlier one. The variable for data_dir
is %[2]sDATA_DIR, and the one for log.level is %[2]sLOG__LEVEL.

An empty variable counts as not set, unless its setting may be empty. Lists of
tables can be set only in the file. Unknown settings and flags are refused.
Unknown environment variables are ignored with a warning.`, p.Short, p.EnvPrefix),
	}
	root.SetOut(stdout)
	root.SetErr(stderr)
	root.SetFlagErrorFunc(func(_ *cobra.Command, err error) error {
		if repeated, ok := errors.AsType[*onceflag.RepeatedError](err); ok {
			err = repeated // without the value, which may be a key
		}
		return badInput{withoutValue(err)}
	})
	flags := root.PersistentFlags()
	flags.SortFlags = false
	flags.StringVar(&path, "config", "", "YAML file with settings")
	addFlags(flags, &defaults)
	onceflag.Enforce(flags)
	readUnchecked := func() (s settings[C], err error) {
		s.cfg = p.Defaults()
		if s.warnings, err = load(&s.cfg, path, p.EnvPrefix, environ, flags); err != nil {
			return s, badInput{err}
		}
		return s, nil
	}
	read := func() (settings[C], error) {
		s, err := readUnchecked()
		if err != nil {
			return s, err
		}
		if _, err := p.Log(&s.cfg).logger(io.Discard); err != nil {
			return s, badInput{err}
		}
		if err := p.Validate(&s.cfg); err != nil {
			return s, badInput{fmt.Errorf("bad configuration:\n%w", err)}
		}
		if p.Caches != nil {
			s.caches = p.Caches(&s.cfg)
		}
		return s, nil
	}
	root.RunE = func(cmd *cobra.Command, _ []string) error {
		p.prepare()
		s, err := read()
		if err != nil {
			return err
		}
		return p.serve(cmd.Context(), s, path, stderr)
	}
	root.AddCommand(p.configCommands(read), p.healthCommand(readUnchecked), p.stopNowCommand(read), &cobra.Command{
		Use: "version", Short: "Print the version", Args: noArgs,
		Run: func(cmd *cobra.Command, _ []string) { fmt.Fprintln(stdout, Software()) },
	})
	return root
}

// settings are the settings with which a server starts.
type settings[C any] struct {
	cfg      C
	warnings []string
	caches   Caches
}

// limit applies the limits of the process to the Go runtime. It returns them as text, and warnings about them and
// about the settings.
func (s *settings[C]) limit() (t *tuner, text string, warnings []string) {
	limits := cgroup.Read()
	t = newTuner(s.caches.OffHeapBytes)
	t.follow(limits)
	warnings = s.warnings
	if w := s.caches.warn(limits); w != "" {
		warnings = append(warnings, w)
	}
	return t, s.caches.describe(limits), warnings
}

// printLimits writes the limits with which a server would start, and the warnings.
func (s *settings[C]) printLimits(w io.Writer) {
	_, limits, warnings := s.limit()
	for _, text := range warnings {
		fmt.Fprintln(w, "warning:", text)
	}
	fmt.Fprintln(w, limits)
}

// serve runs the server. file is that of --config, or "".
func (p Program[C]) serve(ctx context.Context, s settings[C], file string, stderr io.Writer) error {
	logger, err := p.Log(&s.cfg).logger(stderr)
	if err != nil {
		return badInput{err}
	}
	tuner, limits, warnings := s.limit()
	for _, w := range warnings {
		logger.Warn(w)
	}
	logger.Info(limits)
	path, err := self()
	if err != nil {
		return err
	}
	var helpers sync.WaitGroup
	defer helpers.Wait()
	run, end := context.WithCancelCause(context.WithoutCancel(ctx))
	defer end(nil)
	helpers.Go(func() { tuner.run(run) })
	helpers.Go(func() { new(releaser).run(run) })
	stop, drain := p.Shutdown(&s.cfg)
	waiter := shutdown.New(stop)
	helpers.Go(func() {
		select {
		case <-ctx.Done():
			waiter.Wait(run, logger, p.stopNowText(file))
			end(nil)
		case <-run.Done():
		}
	})
	host := Host{
		Logger: logger, Software: Software(), Background: tuner.background, DiskWaits: &tuner.diskWaits, AdminPages: waiter.AddTo,
		Fatal: func(err error) {
			logger.Error("ending because of an error", "err", err)
			os.Exit(1)
		},
		Restart: func(ctx context.Context, cluster topology.Version) error {
			if err := checkReexec(ctx, path, os.Args[1:], cluster); err != nil {
				return err
			}
			time.AfterFunc(answerFirst, func() { end(errReexec) })
			return nil
		},
	}
	err = endInTime(run, drain+closeTimeout, func() error { return p.Run(run, s.cfg, host) })
	if err != nil || context.Cause(run) != errReexec {
		return err
	}
	// From now on a signal ends the process at once, and an earlier one prevents the restart.
	signal.Reset(os.Interrupt, syscall.SIGTERM)
	if ctx.Err() != nil {
		return nil
	}
	logger.Info("running the program again", "program", path)
	return reexec(path)
}

func (p Program[C]) configCommands(read func() (settings[C], error)) *cobra.Command {
	parent := &cobra.Command{Use: "config", Short: "Validate or print the configuration, without starting the server"}
	var cluster uint32
	validate := &cobra.Command{
		Use: "validate", Short: "Validate the settings and the files that they name; exit code 2 if one is invalid", Args: noArgs,
		RunE: func(cmd *cobra.Command, _ []string) error {
			if err := topology.Version(cluster).CheckSupported(topology.MaxVersion); err != nil {
				return badInput{err}
			}
			s, err := read()
			if err != nil {
				return err
			}
			if p.Network != nil {
				if w := p.Network(cmd.Context(), &s.cfg); w != "" {
					s.warnings = append(s.warnings, w)
				}
			}
			s.printLimits(cmd.ErrOrStderr())
			if err := p.Files(&s.cfg); err != nil {
				return badInput{err}
			}
			fmt.Fprintln(cmd.ErrOrStderr(), "the configuration is valid")
			return nil
		},
	}
	validate.Flags().Uint32Var(&cluster, clusterVersionFlag, 0, "also check that this program supports a cluster of this version")
	parent.AddCommand(
		validate,
		&cobra.Command{
			Use: "print", Short: "Print the settings as YAML, with the defaults and without secrets", Args: noArgs,
			RunE: func(cmd *cobra.Command, _ []string) error {
				s, err := read()
				if err != nil {
					return err
				}
				s.printLimits(cmd.ErrOrStderr())
				doc, err := document(&s.cfg)
				if err != nil {
					return err
				}
				e := yaml.NewEncoder(cmd.OutOrStdout())
				e.SetIndent(2)
				return errors.Join(e.Encode(doc), e.Close())
			},
		},
	)
	return parent
}

// document returns the settings as YAML, nested as in a file.
func document(cfg any) (*yaml.Node, error) {
	root := &yaml.Node{Kind: yaml.MappingNode}
	for _, f := range fields(reflect.ValueOf(cfg).Elem(), "") {
		if f.optional && f.value.IsZero() {
			continue
		}
		in, names := root, strings.Split(f.key, ".")
		for _, name := range names[:len(names)-1] {
			if n := len(in.Content); n == 0 || in.Content[n-2].Value != name {
				in.Content = append(in.Content, &yaml.Node{Kind: yaml.ScalarNode, Value: name}, &yaml.Node{Kind: yaml.MappingNode})
			}
			in = in.Content[len(in.Content)-1]
		}
		value := new(yaml.Node)
		if err := value.Encode(f.shown()); err != nil {
			return nil, err
		}
		in.Content = append(in.Content, &yaml.Node{Kind: yaml.ScalarNode, Value: names[len(names)-1]}, value)
	}
	return root, nil
}

// healthCommand asks the server that runs with these settings whether it serves, for health checks of containers.
// It only needs the admin address, and does not check the other settings: a container that runs `kvctl dev
// container` has none, because its node has a file of its own.
func (p Program[C]) healthCommand(read func() (settings[C], error)) *cobra.Command {
	return &cobra.Command{
		Use: "health", Short: "Check whether the running server is ready; exit code 1 if it is not", Args: noArgs,
		RunE: func(cmd *cobra.Command, _ []string) error {
			s, err := read()
			if err != nil {
				return err
			}
			host, port, err := net.SplitHostPort(p.AdminListen(&s.cfg))
			if err != nil {
				return err
			}
			if allInterfaces(host) {
				host = "127.0.0.1"
			}
			ctx, cancel := context.WithTimeout(cmd.Context(), 2*time.Second)
			defer cancel()
			req, err := http.NewRequestWithContext(ctx, http.MethodGet, "http://"+net.JoinHostPort(host, port)+"/readyz", nil)
			if err != nil {
				return err
			}
			resp, err := http.DefaultClient.Do(req)
			if err != nil {
				return err
			}
			defer resp.Body.Close()
			body, err := io.ReadAll(io.LimitReader(resp.Body, 4096))
			if resp.StatusCode != http.StatusOK {
				return errors.Join(fmt.Errorf("%s: %s", resp.Status, body), err)
			}
			fmt.Fprint(cmd.OutOrStdout(), string(body))
			return err
		},
	}
}

// Software returns the version of the running binary: its release, its commit with the date, and the version of Go. A version without a
// release, as v0.0.0-20261223044520-fa9cf080f5ff, has the other two in itself.
func Software() string {
	info, ok := debug.ReadBuildInfo()
	if !ok {
		return "unknown"
	}
	version, commit, date := info.Main.Version, "", ""
	for _, s := range info.Settings {
		switch s.Key {
		case "vcs.revision":
			commit = s.Value[:min(12, len(s.Value))]
		case "vcs.time":
			date, _, _ = strings.Cut(s.Value, "T")
		}
	}
	if version == "" || version == "(devel)" {
		version = "devel"
	}
	if commit != "" && !strings.Contains(version, commit) {
		version += " " + commit + " " + date
	}
	return version + " " + info.GoVersion
}
