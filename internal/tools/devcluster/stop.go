package devcluster

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"syscall"
	"time"
)

// signalTimeout bounds the time until a signal has its effect. A process that writes to a slow disk takes a while
// to end.
const signalTimeout = 10 * time.Second

// Stop stops the named processes, or all without names, and returns the names of those that were running or
// paused. Nodes stop first, because they still need the orchestrators. Every process gets SIGTERM. If it does not
// end in time, or if ctx is done, it is killed, with a message.
func (c *Cluster) Stop(ctx context.Context, names ...string) (stopped []string, err error) {
	st, picked, unlock, err := c.locked(ctx, names...)
	if err != nil {
		return nil, err
	}
	defer unlock()
	for _, p := range picked {
		p.Stopping = true
	}
	noteRemoved(ctx, picked)
	// Saved before the first signal, so that Watch in another process does not report a failure.
	if err := st.save(c.dir); err != nil {
		return nil, err
	}
	return c.stopAll(ctx, picked)
}

// StopChildren stops the processes that this process started. It also works if the directory of the cluster is missing.
func (c *Cluster) StopChildren(ctx context.Context) (stopped []string, err error) {
	var own []*process
	c.mu.Lock()
	for _, ch := range c.mu.children {
		own = append(own, &ch.process)
	}
	c.mu.Unlock()
	return c.stopAll(ctx, own)
}

func (c *Cluster) stopAll(ctx context.Context, processes []*process) (stopped []string, err error) {
	var errs []error
	for _, role := range []string{RoleData, RoleReporting, RoleOrchestrator} {
		group := slices.DeleteFunc(slices.Clone(processes), func(p *process) bool { return p.Role != role || p.state() == Stopped })
		errs = append(errs, c.stopGroup(ctx, group))
		stopped = append(stopped, namesOf(group)...)
	}
	return stopped, errors.Join(errs...)
}

// stopGroup stops processes together.
func (c *Cluster) stopGroup(ctx context.Context, group []*process) error {
	var errs []error
	for _, p := range group {
		// A paused process receives SIGTERM only when it continues.
		for _, sig := range []syscall.Signal{syscall.SIGTERM, syscall.SIGCONT} {
			if err := p.signal(sig); err != nil && !errors.Is(err, errNotRunning) {
				errs = append(errs, fmt.Errorf("%s %w", p.Name, err))
			}
		}
	}
	deadline, cancel := context.WithTimeout(ctx, c.opts.StopTimeout)
	defer cancel()
	rest := c.awaitAll(deadline, group, Stopped)
	if len(rest) == 0 {
		return errors.Join(errs...)
	}
	why := fmt.Sprintf("did not stop within %s", c.opts.StopTimeout)
	if ctx.Err() != nil {
		why = "did not stop before the interrupt"
	}
	c.noticef("%s %s: killing with SIGKILL", strings.Join(namesOf(rest), ", "), why)
	for _, p := range rest {
		if err := c.kill(p); err != nil && !errors.Is(err, errNotRunning) {
			errs = append(errs, fmt.Errorf("%s %w", p.Name, err))
		}
	}
	return errors.Join(errs...)
}

// Kill kills processes with SIGKILL, and returns when they have ended.
func (c *Cluster) Kill(ctx context.Context, names ...string) error {
	return c.change(ctx, names, c.kill)
}

func (c *Cluster) kill(p *process) error { return c.signalAndAwait(p, syscall.SIGKILL, Stopped) }

// Pause pauses processes with SIGSTOP, and returns when they are paused. They keep their memory and connections.
func (c *Cluster) Pause(ctx context.Context, names ...string) error {
	return c.change(ctx, names, func(p *process) error { return c.signalAndAwait(p, syscall.SIGSTOP, Paused) })
}

// Resume continues paused processes.
func (c *Cluster) Resume(ctx context.Context, names ...string) error {
	return c.change(ctx, names, func(p *process) error { return c.signalAndAwait(p, syscall.SIGCONT, Running) })
}

// change calls f for the named processes, in the order in which they start, and joins the errors. It holds the lock, so
// that none is started at the same time. If a name does not exist, it returns an UnknownNameError and calls f for none.
func (c *Cluster) change(ctx context.Context, names []string, f func(*process) error) error {
	_, picked, unlock, err := c.locked(ctx, names...)
	if err != nil {
		return err
	}
	defer unlock()
	var errs []error
	for _, p := range picked {
		if err := f(p); err != nil {
			errs = append(errs, fmt.Errorf("%s %w", p.Name, err))
		}
	}
	return errors.Join(errs...)
}

// signalAndAwait sends a signal, and waits until the process is in the wanted state.
func (c *Cluster) signalAndAwait(p *process, sig syscall.Signal, want string) error {
	if err := p.signal(sig); err != nil {
		return err
	}
	deadline, cancel := context.WithTimeout(context.Background(), signalTimeout)
	defer cancel()
	if len(c.awaitAll(deadline, []*process{p}, want)) == 0 {
		return nil
	}
	if state := p.state(); state != want {
		return fmt.Errorf("is still %s %s after %s", state, signalTimeout, sig)
	}
	return nil
}

// awaitAll waits until processes are in a state or have ended. If ctx ends before, it returns the others.
func (c *Cluster) awaitAll(ctx context.Context, processes []*process, want string) []*process {
	tick := time.NewTicker(pollEvery)
	defer tick.Stop()
	waiting := slices.Clone(processes)
	for {
		waiting = slices.DeleteFunc(waiting, func(p *process) bool {
			state := p.state()
			if state == Stopped && want == Stopped {
				c.howEnded(p.PID) // so that a child has been reaped when this returns
			}
			return state == want || state == Stopped
		})
		if len(waiting) == 0 {
			return nil
		}
		select {
		case <-tick.C:
		case <-ctx.Done():
			return waiting
		}
	}
}
