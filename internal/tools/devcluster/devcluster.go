// Package devcluster runs a cluster of real kvnode and kvorch processes on this machine, for development and to
// try failures. It chooses their ports, writes their configuration, and starts, signals and stops them. It
// remembers them in the cluster's directory, so that a later process can continue. It only asks the cluster
// whether a process is ready. It never restarts a process by itself, and never signals one that it did not start.
// See DESIGN.md.
package devcluster

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"sync"
	"time"
)

// Options are what the caller decides.
type Options struct {
	// BinDir is the directory of kvnode and kvorch.
	BinDir string
	// NodeArgs are further arguments of kvnode.
	NodeArgs []string
	// Insecure makes nodes listen on all interfaces for clients and for admin HTTP, even without TLS. A container needs that
	// for its published ports. It is not remembered, so it has to be asked for at every start.
	Insecure bool
	// Environ is the environment of new processes, from which settings of kvnode and kvorch are removed. Default:
	// that of this process.
	Environ []string
	// ReadyTimeout bounds the time until processes are ready. Default 30 s.
	ReadyTimeout time.Duration
	// StopTimeout bounds the time that a process takes to stop; after that it is killed. Default 15 s, more than
	// the 10 s that a node waits for its requests.
	StopTimeout time.Duration
	// Together makes Watch return a DiedError if a process ends by itself.
	Together bool
	// Notice receives messages for people that are not errors, perhaps of several lines. It is called by the
	// goroutine of the method. May be nil.
	Notice func(string)
}

// Cluster is a development cluster in a directory. Its methods are safe for concurrent use, even by several processes.
type Cluster struct {
	dir      string
	settings Settings
	opts     Options
	// recovery is the file that new orchestrators start from, or "".
	recovery string
	mu       struct {
		sync.Mutex
		// children are the processes that this process started, by PID. A goroutine reaps each one.
		children map[int]*child
	}
	// exited has a token if a child has ended since Watch last checked the processes.
	exited chan struct{}
}

// Status describes one process. The fields are a contract with scripts.
type Status struct {
	Name string `json:"name"`
	// Role is data or orchestrator.
	Role string `json:"role"`
	// State is running, paused or stopped.
	State string `json:"state"`
	// PID is 0 if the process is stopped.
	PID int `json:"pid"`
	// Zone is empty for orchestrators.
	Zone string `json:"zone"`
	// ClientAddr is the address for gRPC, AdminAddr that for health and metrics over HTTP.
	ClientAddr string `json:"client_addr"`
	AdminAddr  string `json:"admin_addr"`
	// RedisAddr and HTTPAddr are those for clients of Redis and of HTTP. Orchestrators have none.
	RedisAddr string `json:"redis_addr,omitempty"`
	HTTPAddr  string `json:"http_addr,omitempty"`
	// SentinelAddr is the one for Redis clients in Sentinel mode.
	SentinelAddr string `json:"sentinel_addr,omitempty"`
	// RedisClusterAddr is the one for Redis clients in cluster mode.
	RedisClusterAddr string `json:"redis_cluster_addr,omitempty"`
	// Secure is set if the ports have TLS.
	Secure bool `json:"secure,omitempty"`
	// Removed is set if the cluster has removed the node. It is then no longer started with the others.
	Removed bool `json:"removed,omitempty"`
}

// Open returns the cluster in a directory, or ErrNoCluster.
func Open(dir string, opts Options) (*Cluster, error) {
	st, err := loadState(dir)
	if err != nil {
		return nil, err
	}
	return newCluster(dir, st.Settings, opts), nil
}

// Create plans a cluster in a new or empty directory, and starts nothing yet. If an executable is missing or a port is
// used, it changes nothing, and can be called again with other settings.
func Create(ctx context.Context, dir string, settings Settings, opts Options) (*Cluster, error) {
	if err := settings.Validate(); err != nil {
		return nil, err
	}
	if err := checkEmpty(dir); err != nil {
		return nil, err
	}
	members := settings.members()
	if err := checkBinaries(opts.BinDir, members); err != nil {
		return nil, err
	}
	if err := checkPorts(members); err != nil {
		return nil, err
	}
	if err := os.MkdirAll(dir, 0o755); err != nil {
		return nil, fmt.Errorf("cannot create the directory of the cluster: %w", err)
	}
	unlock, err := lock(ctx, dir)
	if err != nil {
		return nil, err
	}
	defer unlock()
	// Another process may have created a cluster before this one got the lock.
	if err := checkEmpty(dir); err != nil {
		return nil, err
	}
	st := &state{Format: stateFormat, Created: time.Now().UTC().Truncate(time.Second), Settings: settings}
	for _, m := range members {
		st.Processes = append(st.Processes, process{member: m})
	}
	if err := st.save(dir); err != nil {
		return nil, err
	}
	return newCluster(dir, settings, opts), nil
}

func newCluster(dir string, settings Settings, opts Options) *Cluster {
	if opts.Environ == nil {
		opts.Environ = os.Environ()
	}
	opts.ReadyTimeout = cmp.Or(opts.ReadyTimeout, 30*time.Second)
	opts.StopTimeout = cmp.Or(opts.StopTimeout, 15*time.Second)
	c := &Cluster{dir: dir, settings: settings, opts: opts, exited: make(chan struct{}, 1)}
	c.mu.children = map[int]*child{}
	return c
}

// checkEmpty refuses a directory that contains anything but a lock. It could be any directory, even the user's home.
func checkEmpty(dir string) error {
	entries, err := os.ReadDir(dir)
	if errors.Is(err, fs.ErrNotExist) {
		return nil
	}
	if err != nil {
		return fmt.Errorf("cannot read directory %s: %w", dir, err)
	}
	if slices.ContainsFunc(entries, func(e fs.DirEntry) bool { return e.Name() == stateFile }) {
		return fmt.Errorf("there is already a cluster in %s", dir)
	}
	if slices.ContainsFunc(entries, func(e fs.DirEntry) bool { return e.Name() != lockFile }) {
		return fmt.Errorf("%s is not empty and contains no cluster (there is no %s): choose another directory with --data", dir, stateFile)
	}
	return nil
}

// checkBinaries returns an error if an executable for the members is missing.
func checkBinaries(binDir string, members []member) error {
	for _, m := range members {
		path := filepath.Join(binDir, m.binary())
		info, err := os.Stat(path)
		if errors.Is(err, fs.ErrNotExist) {
			return fmt.Errorf("%s is missing: build it with `make build`, or install it with `go install github.com/kvasirdb/kvasir/cmd/...@latest`", path)
		}
		if err != nil {
			return fmt.Errorf("cannot find %s: %w", m.binary(), err)
		}
		if info.IsDir() || info.Mode()&0o111 == 0 {
			return fmt.Errorf("%s is not an executable file: build it again with `make build`", path)
		}
	}
	return nil
}

// Dir returns the cluster's directory.
func (c *Cluster) Dir() string { return c.dir }

// Settings returns the settings with which the cluster was created.
func (c *Cluster) Settings() Settings { return c.settings }

// PlaygroundPending reports whether the playground still has to be created.
func (c *Cluster) PlaygroundPending() (bool, error) {
	st, err := loadState(c.dir)
	return err == nil && st.Settings.Playground && !st.PlaygroundCreated, err
}

// NotePlayground remembers that the playground was created.
func (c *Cluster) NotePlayground(ctx context.Context) error {
	st, _, unlock, err := c.locked(ctx)
	if err != nil {
		return err
	}
	defer unlock()
	st.PlaygroundCreated = true
	return st.save(c.dir)
}

// LogPath returns the path of the log of a process.
func (c *Cluster) LogPath(name string) string { return logPath(c.dir, name) }

// Describe says in one line how many processes of each kind the cluster has.
func (c *Cluster) Describe() (string, error) {
	st, err := loadState(c.dir)
	if err != nil {
		return "", err
	}
	s, nodes := st.Settings, 0
	for _, p := range st.Processes {
		if p.Role == RoleData && !p.Removed {
			nodes++
		}
	}
	out := fmt.Sprintf("%s, %s, %s, port %d", count(nodes, "node"), count(s.Orchestrators, "orchestrator"), count(s.Zones, "zone"), s.Port)
	if s.Regions != "" {
		out += ", regions " + s.Regions
	}
	if s.Reporting > 0 {
		out += ", " + count(s.Reporting, "reporting node")
	}
	if s.Secure {
		out += ", secure"
	}
	if s.Encrypt {
		out += ", encrypted"
	}
	if nodes != s.Nodes {
		out += fmt.Sprintf(" (created with %s)", count(s.Nodes, "node"))
	}
	return out, nil
}

func count(n int, noun string) string {
	if n == 1 {
		return "1 " + noun
	}
	return fmt.Sprintf("%d %ss", n, noun)
}

// Status returns all processes, nodes first.
func (c *Cluster) Status() ([]Status, error) {
	st, err := loadState(c.dir)
	if err != nil {
		return nil, err
	}
	slices.SortFunc(st.Processes, func(a, b process) int { return showOrder(a.member, b.member) })
	out := make([]Status, 0, len(st.Processes))
	for _, p := range st.Processes {
		s := Status{
			Name: p.Name, Role: p.Role, State: p.state(), PID: p.PID, Zone: p.Zone,
			ClientAddr: p.clientAddr(), AdminAddr: p.adminAddr(), RedisAddr: p.gatewayAddr(redisPort), HTTPAddr: p.gatewayAddr(httpPort),
			SentinelAddr: p.gatewayAddr(sentinelPort), RedisClusterAddr: p.gatewayAddr(clusterPort), Secure: st.Settings.Secure, Removed: p.Removed,
		}
		if s.State == Stopped {
			s.PID = 0
		}
		out = append(out, s)
	}
	return out, nil
}

// AddNode plans another data node, and returns its name. It does not start the node. Without a zone, the zones
// take turns.
func (c *Cluster) AddNode(ctx context.Context, zone string) (string, error) {
	return c.planNode(ctx, func(st *state) (member, error) { return st.Settings.nextNode(st.members(), zone, false) })
}

// AddReportingNode is AddNode for a node that keeps copies for reports.
func (c *Cluster) AddReportingNode(ctx context.Context, zone string) (string, error) {
	return c.planNode(ctx, func(st *state) (member, error) { return st.Settings.nextNode(st.members(), zone, true) })
}

// planNode adds the data node that choose returns, unless it exists, and returns its name.
func (c *Cluster) planNode(ctx context.Context, choose func(*state) (member, error)) (string, error) {
	st, _, unlock, err := c.locked(ctx)
	if err != nil {
		return "", err
	}
	defer unlock()
	m, err := choose(st)
	if err != nil || slices.ContainsFunc(st.Processes, func(p process) bool { return p.Name == m.Name }) {
		return m.Name, err
	}
	if err := errors.Join(checkBinaries(c.opts.BinDir, []member{m}), checkPorts([]member{m})); err != nil {
		return "", err
	}
	st.Processes = append(st.Processes, process{member: m})
	return m.Name, st.save(c.dir)
}

func (c *Cluster) noticef(format string, args ...any) {
	if c.opts.Notice == nil {
		return
	}
	c.opts.Notice(fmt.Sprintf(format, args...))
}
