package devcluster

import (
	"context"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"net"
	"net/http"
	"slices"
	"strings"
	"sync"
	"time"
)

// pollEvery is the time between two checks of a process.
const pollEvery = 25 * time.Millisecond

// readyReplyTimeout bounds a request to a process, readyReplyBytes the answer.
const (
	readyReplyTimeout = 2 * time.Second
	readyReplyBytes   = 512
)

// StartError is returned if a process does not become ready.
type StartError struct {
	Name string
	// Exited is set if the process has ended.
	Exited bool
	// Reason says how it ended, or what it answered last.
	Reason string
	// Log is the last lines of its log, which is at LogPath.
	Log     []string
	LogPath string
}

// Error implements error. The text has several lines.
func (e *StartError) Error() string {
	what := "is not ready"
	if e.Exited {
		what = "ended before it was ready"
	}
	return fmt.Sprintf("%s %s: %s\n%s", e.Name, what, e.Reason, quoteLog(e.Log, e.LogPath))
}

// quoteLog formats the end of a log.
func quoteLog(lines []string, path string) string {
	return fmt.Sprintf("  | %s\n  (the end of %s)", strings.Join(lines, "\n  | "), path)
}

// removedPrefix begins the answer of a node that was removed from the cluster.
const removedPrefix = "removed: "

// WaitReady waits until the named processes are ready, or all without names. It returns a StartError if one of
// them ends, or is not ready in time. It does not wait for a node that the cluster has removed, but reports it.
// Without names it also stops such a node, which then no longer starts with the others.
func (c *Cluster) WaitReady(ctx context.Context, names ...string) error {
	st, err := loadState(c.dir)
	if err != nil {
		return err
	}
	all, err := st.pick(names)
	if err != nil {
		return err
	}
	if len(names) == 0 {
		all = slices.DeleteFunc(all, (*process).gone)
	}
	waiting := slices.Clone(all)
	var removed []string
	httpClient, err := c.readinessClient()
	if err != nil {
		return err
	}
	deadline := time.NewTimer(c.opts.ReadyTimeout)
	defer deadline.Stop()
	tick := time.NewTicker(2 * pollEvery)
	defer tick.Stop()
	for {
		for _, p := range all {
			if p.state() == Stopped {
				return c.startError(p, true, c.howEnded(p.PID))
			}
		}
		reasons := askAll(ctx, httpClient, waiting)
		waiting = slices.DeleteFunc(waiting, func(p *process) bool {
			if strings.HasPrefix(reasons[p.Name], removedPrefix) {
				removed = append(removed, p.Name)
				c.noticef("%s", removedText(p.Name))
				return true
			}
			return reasons[p.Name] == ""
		})
		if len(waiting) == 0 {
			if len(names) == 0 && len(removed) > 0 {
				_, err := c.Stop(ctx, removed...)
				return err
			}
			return nil
		}
		select {
		case <-tick.C:
		case <-ctx.Done():
			return ctx.Err()
		case <-deadline.C:
			first := waiting[0]
			reason := fmt.Sprintf("after %s: %s", c.opts.ReadyTimeout, reasons[first.Name])
			if others := namesOf(waiting[1:]); len(others) > 0 {
				reason += fmt.Sprintf(" (not ready either: %s)", strings.Join(others, ", "))
			}
			return c.startError(first, false, reason)
		}
	}
}

// readinessClient returns a client for the admin ports. Those of a secure cluster tell only operators why they are not ready, so
// the client has TLS beneath its HTTP, with the certificate of an orchestrator.
func (c *Cluster) readinessClient() (*http.Client, error) {
	files, err := c.orchestratorFiles()
	if err != nil {
		return nil, err
	}
	security, err := files.Open(slog.New(slog.DiscardHandler))
	if err != nil {
		return nil, err
	}
	dial := func(ctx context.Context, network, address string) (net.Conn, error) {
		conn, err := new(net.Dialer).DialContext(ctx, network, address)
		if err != nil {
			return nil, err
		}
		return security.Client(ctx, conn, address)
	}
	return &http.Client{Transport: &http.Transport{DisableKeepAlives: true, DialContext: dial}, Timeout: readyReplyTimeout}, nil
}

// removedText says what happened to a node that was replaced while it was down, and how to use it again.
func removedText(name string) string {
	return fmt.Sprintf("%s was down for too long, so others have taken its place. Start it as a new node with kvctl dev start %[1]s --wipe, then give it data with kvctl ring apply --add %[1]s --yes --wait", name)
}

func (c *Cluster) startError(p *process, exited bool, reason string) error {
	log := tail(logPath(c.dir, p.Name), p.LogOffset)
	if exited && slices.ContainsFunc(log, func(line string) bool { return strings.Contains(line, "was removed from this cluster") }) {
		return errors.New(removedText(p.Name))
	}
	return &StartError{
		Name: p.Name, Exited: exited, Reason: reason,
		Log: log, LogPath: logPath(c.dir, p.Name),
	}
}

// askAll asks processes in parallel whether they are ready. It returns by name why they are not, or "".
func askAll(ctx context.Context, httpClient *http.Client, processes []*process) map[string]string {
	var mu sync.Mutex
	var wg sync.WaitGroup
	reasons := map[string]string{}
	for _, p := range processes {
		wg.Go(func() {
			reason := ask(ctx, httpClient, p.adminAddr())
			mu.Lock()
			defer mu.Unlock()
			reasons[p.Name] = reason
		})
	}
	wg.Wait()
	return reasons
}

// ask returns why the process at an admin address is not ready, or "".
func ask(ctx context.Context, httpClient *http.Client, adminAddr string) string {
	req, err := http.NewRequestWithContext(ctx, http.MethodGet, "http://"+adminAddr+"/readyz", nil)
	if err != nil {
		return err.Error()
	}
	resp, err := httpClient.Do(req)
	if err != nil {
		return err.Error()
	}
	defer resp.Body.Close()
	if resp.StatusCode == http.StatusOK {
		return ""
	}
	body, err := io.ReadAll(io.LimitReader(resp.Body, readyReplyBytes))
	if err != nil {
		return err.Error()
	}
	said := strings.TrimSpace(string(body))
	if strings.HasPrefix(said, removedPrefix) {
		return said
	}
	return fmt.Sprintf("/readyz answers %q (HTTP %d)", said, resp.StatusCode)
}

// noteRemoved asks running nodes whether the cluster has removed them, and records that.
func noteRemoved(ctx context.Context, processes []*process) {
	ctx, cancel := context.WithTimeout(ctx, time.Second)
	defer cancel()
	running := slices.DeleteFunc(slices.Clone(processes), func(p *process) bool { return p.Role == RoleOrchestrator || p.state() != Running })
	httpClient := &http.Client{Transport: &http.Transport{DisableKeepAlives: true, Proxy: nil}}
	for name, reason := range askAll(ctx, httpClient, running) {
		i := slices.IndexFunc(running, func(p *process) bool { return p.Name == name })
		running[i].Removed = strings.HasPrefix(reason, removedPrefix)
	}
}

func namesOf(processes []*process) []string {
	out := make([]string, len(processes))
	for i, p := range processes {
		out[i] = p.Name
	}
	return out
}
