// Package shutdown delays the stop of a process until the cluster can do without it. It is for supervisors such as Kubernetes, which
// may tell a process to stop while another one is down, or tell several at once. It never stops or starts another process.
//
// A process may stop when its peers are ready: for a node, the nodes that hold the same vnodes; for an orchestrator, the other
// orchestrators. Two processes that checked this at the same time would both stop. So each first announces on its admin port that it
// is stopping, and then asks its peers. Of two that do so at once, at least one sees the other's announcement. It withdraws its own,
// and tries again after a random pause. A process that found no obstacle keeps its announcement until it ends.
package shutdown

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"math/rand/v2"
	"net"
	"net/http"
	"sync/atomic"
	"time"

	"github.com/kvasirdb/kvasir/internal/transport/access"
	"github.com/kvasirdb/kvasir/internal/transport/rpc"
	"github.com/kvasirdb/kvasir/internal/transport/secure"
)

const (
	// checkInterval is the mean time between two checks.
	checkInterval = time.Second
	// uselessAfter is how long a process must not have served before it stops without regard to its peers. It is longer than an
	// election, during which no orchestrator serves.
	uselessAfter = 15 * time.Second
	// warnEvery is how often the log repeats what a process waits for.
	warnEvery = time.Minute
)

// StopSettings are those of this package in the configuration of a program.
type StopSettings struct {
	StopWait time.Duration `yaml:"stop_wait,omitempty" help:"how long a process that is told to stop keeps serving requests while another replica or orchestrator is down"`
}

// Validate returns an error for an impossible value.
func (s StopSettings) Validate() error {
	if s.StopWait < 0 {
		return fmt.Errorf("stop_wait: %s: want 0s or more", s.StopWait)
	}
	return nil
}

// Config describes a process.
type Config struct {
	StopSettings
	Name         string
	Orchestrator bool
	// Address and AdminAddress are the host:port by which others reach its gRPC and admin ports.
	Address, AdminAddress string
	TLS                   secure.TLSFiles
}

// Waiter decides when a process may stop. Its methods are safe for concurrent use.
type Waiter struct {
	cfg Config
	// transport is that of the server, or nil before its admin port is open.
	transport atomic.Pointer[rpc.Transport]
	// announced is set while the process checks its peers, and for good once it has found no obstacle.
	announced atomic.Bool
	// skip ends the wait. It is nil until Wait is called.
	skip atomic.Pointer[context.CancelCauseFunc]
}

// New returns the Waiter of a process.
func New(cfg Config) *Waiter { return &Waiter{cfg: cfg} }

var (
	errNotServing = errors.New("this process does not serve")
	errSkipped    = errors.New("stop-now was called")
)

// Wait returns when the process may stop, when it has waited for StopWait, or when ctx ends. command is what people can run to end
// the wait.
func (w *Waiter) Wait(ctx context.Context, logger *slog.Logger, command string) {
	if transport := w.transport.Load(); transport != nil {
		w.wait(ctx, logger, command, func(ctx context.Context) error { return w.check(ctx, *transport) })
	}
}

// wait calls check until it returns no obstacle.
func (w *Waiter) wait(run context.Context, logger *slog.Logger, command string, check func(context.Context) error) {
	defer w.announced.Store(true)
	ctx, skip := context.WithCancelCause(run)
	defer skip(nil)
	w.skip.Store(&skip)
	began := time.Now()
	served, warned := began, time.Time{}
	for {
		w.announced.Store(true)
		obstacle := check(ctx)
		if obstacle == nil {
			return
		}
		w.announced.Store(false)
		if !errors.Is(obstacle, errNotServing) {
			served = time.Now()
		}
		switch {
		case time.Since(served) >= uselessAfter:
			logger.Info("not waiting for other processes before the stop", "reason", obstacle)
			return
		case time.Since(began) >= w.cfg.StopWait:
			logger.Error("stop_wait is over: stopping although requests may fail", "reason", obstacle, "waited", w.cfg.StopWait)
			return
		case time.Since(warned) >= warnEvery && !errors.Is(obstacle, errNotServing):
			warned = time.Now()
			logger.Warn("not stopping yet: the cluster needs this process", "reason", obstacle,
				"stops_in", (w.cfg.StopWait - time.Since(began)).Round(time.Second), "to_stop_now", command)
		}
		select {
		case <-time.After(checkInterval/2 + rand.N(checkInterval)):
		case <-ctx.Done():
			logger.Warn("no longer waiting for other processes before the stop", "reason", context.Cause(ctx))
			return
		}
	}
}

// Pages makes the handler for further paths of an admin port. It may be nil.
type Pages = func(*access.Guard, rpc.Transport) http.Handler

// The path of the announcement, and the text that says that there is one.
const (
	stoppingPath = "/stopping"
	announcement = "yes"
)

// AddTo adds the paths of this package to those of an admin port. Without them, Wait does not wait.
func (w *Waiter) AddTo(pages Pages) Pages {
	if w.cfg.StopWait == 0 {
		return pages
	}
	return func(guard *access.Guard, transport rpc.Transport) http.Handler {
		w.transport.Store(&transport)
		others := http.NotFoundHandler()
		if pages != nil {
			others = pages(guard, transport)
		}
		return http.HandlerFunc(func(reply http.ResponseWriter, r *http.Request) {
			switch {
			case r.URL.Path != stoppingPath:
				others.ServeHTTP(reply, r)
			case r.Method == http.MethodDelete:
				w.serveSkip(reply, r)
			case w.announced.Load():
				fmt.Fprintln(reply, announcement)
			default:
				fmt.Fprintln(reply, "no")
			}
		})
	}
}

// serveSkip ends the wait, for callers on the same machine.
func (w *Waiter) serveSkip(reply http.ResponseWriter, r *http.Request) {
	local := r.Context().Value(http.LocalAddrContextKey).(net.Addr)
	caller := net.ParseIP(secure.HostIn(r.RemoteAddr))
	switch skip := w.skip.Load(); {
	case !caller.IsLoopback() && caller.String() != secure.HostIn(local.String()):
		http.Error(reply, "only a program on the machine of the process can end its wait", http.StatusForbidden)
	case skip == nil:
		http.Error(reply, "the process has not been told to stop", http.StatusConflict)
	default:
		// The port closes with the process, so the reply goes first.
		reply.Header().Set("Content-Length", "0")
		_ = http.NewResponseController(reply).Flush() // the caller may be gone
		(*skip)(errSkipped)
	}
}

// StopNow ends the wait of the running process with this configuration.
func StopNow(ctx context.Context, cfg Config) error {
	if cfg.StopWait == 0 {
		return errors.New("stop_wait is not set, so the process does not wait before it stops")
	}
	security, err := cfg.TLS.Open(slog.New(slog.DiscardHandler))
	if err != nil {
		return err
	}
	status, text, err := ask(ctx, rpc.Transport{Dial: rpc.NetDialer, Security: security}, http.MethodDelete, cfg.AdminAddress, stoppingPath)
	if err == nil && status != http.StatusOK {
		return errors.New(text)
	}
	return err
}
