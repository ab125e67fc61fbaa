package devcluster

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
	"time"

	"github.com/kvasirdb/kvasir/internal/sys/atomicfile"
)

// stateFormat is the format of the state file.
const stateFormat = 1

// Files in the directory of the cluster, in addition to those of each process.
const (
	stateFile = "dev.json"
	lockFile  = "dev.lock"
)

// state is what is remembered about a cluster. It only changes under the lock, and its file is replaced as a
// whole, so that it can be read without the lock.
type state struct {
	Format    int       `json:"format"`
	Created   time.Time `json:"created"`
	Settings  Settings  `json:"settings"`
	Processes []process `json:"processes"`
	// PlaygroundCreated is set once the playground has existed, so that it does not come back after it was dropped.
	PlaygroundCreated bool `json:"playground_created,omitempty"`
	// Cut are the regions that are cut off.
	Cut []string `json:"cut,omitempty"`
}

// process is a member, with the process that was last started for it.
type process struct {
	member
	// PID is 0 if none has been started yet.
	PID int `json:"pid"`
	// StartTicks is when it started, in clock ticks since boot, and Executable the path of its program. They
	// distinguish it from a later process with the same PID.
	StartTicks uint64 `json:"start_ticks"`
	Executable string `json:"executable"`
	// LogOffset is the position in the log at which it started.
	LogOffset int64 `json:"log_offset"`
	// Stopping is set if it was asked to stop, so that its end is not reported.
	Stopping bool `json:"stopping"`
	// Removed is set if the node has said that the cluster removed it. It then only starts if it is named.
	Removed bool `json:"removed,omitempty"`
}

// gone reports whether a node was removed from the cluster, and is stopped.
func (p *process) gone() bool { return p.Removed && p.state() == Stopped }

func (st *state) members() []member {
	out := make([]member, len(st.Processes))
	for i, p := range st.Processes {
		out[i] = p.member
	}
	return out
}

// pick returns the named processes, or all without names, in the order in which they start. It returns an
// UnknownNameError if a name does not exist.
func (st *state) pick(names []string) ([]*process, error) {
	var out []*process
	unknown := &UnknownNameError{}
	for i := range st.Processes {
		unknown.Known = append(unknown.Known, st.Processes[i].Name)
		if len(names) == 0 || slices.Contains(names, st.Processes[i].Name) {
			out = append(out, &st.Processes[i])
		}
	}
	for _, name := range names {
		if !slices.Contains(unknown.Known, name) && !slices.Contains(unknown.Names, name) {
			unknown.Names = append(unknown.Names, name)
		}
	}
	if len(unknown.Names) > 0 {
		return nil, unknown
	}
	slices.SortFunc(out, func(a, b *process) int { return startOrder(a.member, b.member) })
	return out, nil
}

// UnknownNameError is returned if the cluster has no process with a name.
type UnknownNameError struct{ Names, Known []string }

// Error implements error.
func (e *UnknownNameError) Error() string {
	return fmt.Sprintf("no process is named %s: there are %s", strings.Join(e.Names, ", "), strings.Join(e.Known, ", "))
}

// ErrNoCluster is returned if there is no development cluster in a directory.
var ErrNoCluster = errors.New("no development cluster")

// loadState reads the state of the cluster in a directory.
func loadState(dir string) (*state, error) {
	path := filepath.Join(dir, stateFile)
	b, err := os.ReadFile(path)
	if errors.Is(err, fs.ErrNotExist) {
		return nil, fmt.Errorf("%w in %s", ErrNoCluster, dir)
	}
	if err != nil {
		return nil, fmt.Errorf("cannot read the state of the cluster: %w", err)
	}
	st := &state{}
	if err := json.Unmarshal(b, st); err != nil {
		return nil, fmt.Errorf("%s is damaged (%w): delete %s to create a new cluster", path, err, dir)
	}
	if st.Format != stateFormat {
		return nil, fmt.Errorf("%s has format %d, but this kvctl only reads format %d: use the kvctl that wrote it, or another directory", path, st.Format, stateFormat)
	}
	if err := st.Settings.Validate(); err != nil || len(st.Processes) == 0 {
		return nil, fmt.Errorf("%s is damaged (%w): delete %s to create a new cluster", path, errors.Join(err, errors.New("its settings or processes are impossible")), dir)
	}
	return st, nil
}

// save replaces the state in a directory.
// REQUIRES: the caller has the lock.
func (st *state) save(dir string) error {
	b, err := json.MarshalIndent(st, "", "  ")
	if err != nil {
		return fmt.Errorf("cannot encode the state of the cluster: %w", err)
	}
	return atomicfile.Write(filepath.Join(dir, stateFile), append(b, '\n'), 0o644)
}

// lockRetry is the time between two attempts to get the lock, lockTimeout the time until kvctl gives up: longer
// than a stop takes.
const (
	lockRetry   = 20 * time.Millisecond
	lockTimeout = time.Minute
)

// locked returns the state of the cluster under the lock, until unlock is called. picked are the named processes: see pick.
func (c *Cluster) locked(ctx context.Context, names ...string) (st *state, picked []*process, unlock func(), err error) {
	if unlock, err = lock(ctx, c.dir); err != nil {
		return nil, nil, nil, err
	}
	if st, err = loadState(c.dir); err == nil {
		picked, err = st.pick(names)
	}
	if err != nil {
		unlock()
	}
	return st, picked, unlock, err
}

// lock makes this process the only one that changes the cluster, until unlock is called. The kernel releases the
// lock when the process ends.
func lock(ctx context.Context, dir string) (unlock func(), err error) {
	path := filepath.Join(dir, lockFile)
	f, err := os.OpenFile(path, os.O_CREATE|os.O_RDWR, 0o644)
	if err != nil {
		return nil, fmt.Errorf("cannot lock the cluster: %w", err)
	}
	deadline := time.NewTimer(lockTimeout)
	defer deadline.Stop()
	for {
		err := syscall.Flock(int(f.Fd()), syscall.LOCK_EX|syscall.LOCK_NB)
		if err == nil {
			return func() { f.Close() }, nil
		}
		if !errors.Is(err, syscall.EWOULDBLOCK) && !errors.Is(err, syscall.EINTR) {
			f.Close()
			return nil, fmt.Errorf("cannot lock %s: %w", path, err)
		}
		select {
		case <-time.After(lockRetry):
		case <-ctx.Done():
			f.Close()
			return nil, fmt.Errorf("cannot lock %s: %w", path, ctx.Err())
		case <-deadline.C:
			f.Close()
			return nil, fmt.Errorf("another kvctl has been changing the cluster in %s for %s: wait for it, or stop it", dir, lockTimeout)
		}
	}
}
