package records

import (
	"context"
	"errors"
	"fmt"
	"os"
	"os/signal"
	"strconv"
	"syscall"
	"time"

	"github.com/spf13/cobra"
	"google.golang.org/grpc/codes"

	"github.com/kvasirdb/kvasir/client"
	"github.com/kvasirdb/kvasir/internal/cli/connect"
	"github.com/kvasirdb/kvasir/internal/cli/terminal"
	"github.com/kvasirdb/kvasir/internal/sys/supervisor"
	"github.com/kvasirdb/kvasir/internal/transport/kverror"
)

func Lock(term *terminal.Terminal, cluster *connect.Connection) *cobra.Command {
	f := &terminal.RecordFlags{}
	var ttl, wait time.Duration
	cmd := &cobra.Command{
		Use:   "lock KEY -- COMMAND...",
		Short: "Run a command while holding a lock",
		Long: `Waits until nobody else holds the lock KEY, takes the lock, and runs a command. The exit code is
that of the command. kvctl renews the lock until the command and all its child processes have ended,
and forwards SIGINT, SIGTERM and SIGHUP to all of them. The namespace must be of the kind redis or
conditional (see kvctl namespace set).

The command gets a fencing token in the environment variable KVASIR_LOCK_TOKEN: a number that is
greater for each later holder of the lock. Send the token with each request to the resource that the
lock protects, and make that resource refuse lower tokens.

If kvctl is killed or the lock is lost, the processes get SIGTERM. They get SIGKILL 10 s later, or
just before the lock expires if that is earlier. If the lock cannot be renewed, they get SIGTERM
shortly before it expires (2.5 s with the default --ttl). If the lock was lost, the exit code is 5,
even if kvctl notices the loss only after the command has ended. If kvctl crashes, the lock expires
after --ttl.`,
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
			return runLocked(term, lock, ttl, args[1:])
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

// killGrace is the longest time that the processes of a command get between SIGTERM and SIGKILL.
const killGrace = 10 * time.Second

// runLocked runs a command, and releases the lock when all of its processes have ended.
func runLocked(term *terminal.Terminal, lock *client.Lock, ttl time.Duration, args []string) error {
	signals := make(chan os.Signal, 4)
	signal.Notify(signals, syscall.SIGINT, syscall.SIGTERM, syscall.SIGHUP)
	defer signal.Stop(signals)
	// The lease ends shortly before the lock, so that SIGKILL has taken effect when the next holder begins. SIGTERM comes after
	// 5/6 of the time to live, which leaves time for the renewals that Keep tries after 1/3 and 2/3.
	margin := ttl / 30
	lease := func() time.Duration { return time.Until(lock.Deadline()) - margin }
	command, err := supervisor.Start(supervisor.Config{
		Args: args, Env: append(os.Environ(), "KVASIR_LOCK_TOKEN="+strconv.FormatUint(lock.Token(), 10)),
		Stdin: term.Stdin, Stdout: terminal.Unescaped(term.Stdout), Stderr: terminal.Unescaped(term.Stderr),
		Lease: lease(), Notice: min(ttl/6-margin, killGrace), Grace: killGrace,
	})
	if err != nil {
		return errors.Join(fmt.Errorf("cannot run the command: %w", err), release(lock))
	}
	run, end := context.WithCancel(context.Background()) // the lock is kept until the command has ended, whatever interrupts kvctl
	defer end()
	var result supervisor.Result
	ended, lost := make(chan error, 1), make(chan error, 1)
	go func() {
		var err error
		result, err = command.Wait(func() {
			term.Sayf("waiting: the command has ended, but the lock is held until the processes that it started have ended too")
		})
		ended <- err
	}()
	go func() {
		if err := lock.Keep(run); err != nil {
			lost <- err
		}
	}()
	extensions := time.NewTicker(margin)
	defer extensions.Stop()
	var lostBy error
	for {
		select {
		case <-extensions.C:
			command.Extend(lease())
		case s := <-signals:
			if s == syscall.SIGINT && term.StdinIsTerminal { // a terminal sends it to the command, too
				command.Interrupted()
			} else {
				command.Signal(s.(syscall.Signal))
			}
		case lostBy = <-lost:
			command.Terminate()
		case err := <-ended:
			end()
			if lostBy != nil && err == nil {
				return kverror.Errorf(codes.Aborted, "LOCK_LOST", "the lock was lost, so the command was ended: %s", lostBy)
			}
			return finishLocked(term, lock, result, err)
		}
	}
}

// finishLocked releases the lock of a command that has ended, and returns the outcome of kvctl lock.
func finishLocked(term *terminal.Terminal, lock *client.Lock, result supervisor.Result, err error) error {
	switch {
	case errors.Is(err, supervisor.ErrDied):
		return fmt.Errorf("%w: processes of the command may still be running, so the lock is left to expire; find and end them", err)
	case err != nil:
		return errors.Join(fmt.Errorf("cannot run the command: %w", err), release(lock))
	case result.Expired:
		return kverror.Errorf(codes.Aborted, "LOCK_LOST", "the lock was lost, so the command was ended: the lock was not renewed in time")
	}
	late := release(lock)
	if errors.Is(late, client.ErrConflict) { // somebody has deleted the key
		return kverror.Errorf(codes.Aborted, "LOCK_LOST", "the lock was lost while the command ran: %s", late)
	}
	if late != nil {
		term.Warn("%s", late)
	}
	if result.Code != 0 {
		return terminal.ExitCodeError(result.Code)
	}
	return nil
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
