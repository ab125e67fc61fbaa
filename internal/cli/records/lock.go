package records

import (
	"context"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"os/signal"
	"strconv"
	"syscall"
	"time"

	"github.com/spf13/cobra"
	"google.golang.org/grpc/codes"

	"github.com/kvasirdb/kvasir/client"
	"github.com/kvasirdb/kvasir/internal/cli/connect"
	"github.com/kvasirdb/kvasir/internal/cli/terminal"
	"github.com/kvasirdb/kvasir/internal/transport/kverror"
)

func Lock(term *terminal.Terminal, cluster *connect.Connection) *cobra.Command {
	f := &terminal.RecordFlags{}
	var ttl, wait time.Duration
	cmd := &cobra.Command{
		Use:   "lock KEY -- COMMAND...",
		Short: "Run a command while holding a lock",
		Long: `Waits until nobody else holds the lock KEY, and runs a command while it holds it. The exit code is
that of the command. The lock is renewed until the command ends. If kvctl dies, the lock ends by
itself after --ttl. If the lock is lost, because the cluster could not be reached for so long, the
command gets SIGTERM, and 10 s later SIGKILL, and the exit code is 5. It is also 5 if the loss
shows only when the command has ended.

The environment of the command has KVASIR_LOCK_TOKEN: a number that is greater for each later
holder. Pass it on with what the lock protects, and refuse lower numbers there.

Locks need a namespace with --redis or --conditional: see kvctl namespace set.`,
		Example: `  kvctl lock report -n locks -- ./make-report.sh
  kvctl lock report -n locks --wait 10s -- sh -c 'echo I have number $KVASIR_LOCK_TOKEN'`,
		Args: func(cmd *cobra.Command, args []string) error {
			switch {
			case len(args) == 0:
				return fmt.Errorf("KEY is missing: usage: %s", cmd.UseLine())
			case len(args) == 1:
				return fmt.Errorf("COMMAND is missing: put it after --, as in kvctl lock %s -- ./report.sh", args[0])
			}
			return nil
		},
		RunE: func(cmd *cobra.Command, args []string) error {
			c, err := cluster.OpenClient(cmd.Context(), cluster.Timeout)
			if err != nil {
				return err
			}
			defer c.Close()
			if !cmd.Flags().Changed("wait") {
				wait = client.Never
			}
			lock, err := acquire(cmd.Context(), term, c, args[0], ttl, wait, client.Namespace(f.Namespace))
			if err != nil {
				return err
			}
			return runLocked(term, lock, args[1:])
		},
	}
	f.AddNamespace(cmd)
	cmd.Flags().Var(terminal.DurationFlag(&ttl, 15*time.Second, time.Second), "ttl", "how long the lock lasts if it is not renewed, 1s or more")
	cmd.Flags().Var(terminal.DurationFlag(&wait, 0, 0), "wait",
		"give up after this time if somebody else holds the lock: 0s, 10s, 5m (default: wait until it is free)")
	return cmd
}

// acquire takes a lock, and says who holds it if it has to wait.
func acquire(
	ctx context.Context, term *terminal.Terminal, c *client.Client, key string, ttl, wait time.Duration, in client.CallOption,
) (*client.Lock, error) {
	lock, err := c.TryLock(ctx, []byte(key), ttl, in)
	if !errors.Is(err, client.ErrConflict) || wait == 0 {
		return lock, err
	}
	term.Sayf("waiting: %s", err)
	ctx, cancel := context.WithTimeout(ctx, wait)
	defer cancel()
	lock, later := c.Lock(ctx, []byte(key), ttl, in)
	if errors.Is(later, context.DeadlineExceeded) && !errors.Is(later, client.ErrConflict) && wait < shortWait {
		return nil, fmt.Errorf("%w while somebody else held the lock: %w", context.DeadlineExceeded, err)
	}
	return lock, later
}

// shortWait is how long a busy cluster may take to answer. If a shorter wait ends without an answer, the one before it counts.
const shortWait = time.Second

// killGrace is how long a command may take to end after the lock was lost.
const killGrace = 10 * time.Second

// runLocked runs a command, and releases the lock when it has ended.
func runLocked(term *terminal.Terminal, lock *client.Lock, command []string) error {
	run, end := context.WithCancel(context.Background()) // the lock is kept until the command has ended, whatever interrupts kvctl
	defer end()
	child := exec.Command(command[0], command[1:]...)
	child.Stdin, child.Stdout, child.Stderr = term.Stdin, terminal.Unescaped(term.Stdout), terminal.Unescaped(term.Stderr)
	child.Env = append(os.Environ(), "KVASIR_LOCK_TOKEN="+strconv.FormatUint(lock.Token(), 10))
	signals := make(chan os.Signal, 4)
	signal.Notify(signals, syscall.SIGINT, syscall.SIGTERM, syscall.SIGHUP)
	defer signal.Stop(signals)
	if err := child.Start(); err != nil {
		return errors.Join(fmt.Errorf("cannot run the command: %w", err), release(lock))
	}
	ended, lost := make(chan error, 1), make(chan error, 1)
	go func() { ended <- child.Wait() }()
	go func() {
		if err := lock.Keep(run); err != nil {
			lost <- err
		}
	}()
	var lostBy error
	for {
		select {
		case s := <-signals:
			if s != syscall.SIGINT || !term.StdinIsTerminal { // a terminal sends it to the command, too
				_ = child.Process.Signal(s) // it may have ended
			}
		case lostBy = <-lost:
			_ = child.Process.Signal(syscall.SIGTERM)
			time.AfterFunc(killGrace, func() { _ = child.Process.Kill() })
		case err := <-ended:
			if lostBy != nil {
				return kverror.Errorf(codes.Aborted, "LOCK_LOST", "the lock was lost, so the command was ended: %s", lostBy)
			}
			end()
			if late := release(lock); errors.Is(late, client.ErrConflict) { // kvctl was stopped, or somebody has deleted the key
				return kverror.Errorf(codes.Aborted, "LOCK_LOST", "the lock was lost while the command ran: %s", late)
			} else if late != nil {
				term.Warn("%s", late)
			}
			return codeOf(err)
		}
	}
}

// release ends the lock. If that fails, others have to wait until it ends by itself.
func release(lock *client.Lock) error {
	ctx, cancel := context.WithTimeout(context.Background(), terminal.DefaultTimeout)
	defer cancel()
	err := lock.Release(ctx)
	if err != nil && !errors.Is(err, client.ErrConflict) {
		return fmt.Errorf("the lock was not released, and ends by itself: %w", err)
	}
	return err
}

// codeOf returns the exit code of a command as that of kvctl. A command that a signal has ended counts as in a shell.
func codeOf(err error) error {
	var failed *exec.ExitError
	if !errors.As(err, &failed) {
		return err
	}
	if status, ok := failed.Sys().(syscall.WaitStatus); ok && status.Signaled() {
		return terminal.ExitCodeError(128 + int(status.Signal()))
	}
	return terminal.ExitCodeError(failed.ExitCode())
}
