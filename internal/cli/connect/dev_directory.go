package connect

import (
	"cmp"
	"errors"
	"fmt"
	"io/fs"
	"net"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"github.com/kvasirdb/kvasir/internal/cli/terminal"
	"github.com/kvasirdb/kvasir/internal/tools/devcluster"
	"github.com/kvasirdb/kvasir/internal/transport/secure"
)

// DevDir returns the absolute path of a directory, or the default one for "".
func DevDir(getenv func(string) string, data string) (string, error) {
	if data != "" {
		return filepath.Abs(data)
	}
	if cache := getenv("XDG_CACHE_HOME"); filepath.IsAbs(cache) {
		return filepath.Join(cache, "kvasir-dev"), nil
	}
	home := getenv("HOME")
	if !filepath.IsAbs(home) {
		return "", terminal.Usagef("--data is missing: neither $XDG_CACHE_HOME nor $HOME is set, so there is no default directory for the cluster")
	}
	return filepath.Join(home, ".cache", "kvasir-dev"), nil
}

// lastDevFile holds the directory of the cluster that was started last.
func (d ConfigDir) lastDevFile() string { return filepath.Join(string(d), "dev-last") }

func (d ConfigDir) RememberDev(dir string) error {
	if d == "" {
		return errors.New("there is no directory to remember the cluster in: set $HOME or $XDG_CONFIG_HOME")
	}
	err := os.MkdirAll(string(d), 0o755)
	if err == nil {
		known := slices.DeleteFunc(d.KnownDevs(), func(known string) bool { return known == dir })
		slices.Reverse(known)
		known = append(known[max(0, len(known)-mostKnownDevs):], dir)
		err = os.WriteFile(d.knownDevsFile(), []byte(strings.Join(known, "\n")+"\n"), 0o644)
	}
	if err == nil {
		err = os.WriteFile(d.lastDevFile(), []byte(dir+"\n"), 0o644)
	}
	if err != nil {
		return fmt.Errorf("cannot remember the cluster: %w", err)
	}
	return nil
}

// knownDevsFile has the directories of all clusters that were started, the last one at the end.
func (d ConfigDir) knownDevsFile() string { return filepath.Join(string(d), "dev-clusters") }

// mostKnownDevs bounds the directories that are remembered.
const mostKnownDevs = 50

// KnownDevs returns the directories of development clusters, the one that was started last first.
func (d ConfigDir) KnownDevs() []string {
	b, _ := os.ReadFile(d.knownDevsFile()) // without it, only the last one is known
	out := strings.Split(strings.TrimSuffix(string(b), "\n"), "\n")
	out = slices.DeleteFunc(out, func(dir string) bool { return dir == "" })
	if last, err := d.LastDev(); err == nil && !slices.Contains(out, last) {
		out = append(out, last) // the file may be missing
	}
	slices.Reverse(out)
	return out
}

// DevOf returns the directory of the development cluster that a context leads to, or "". Without a name, it is the current
// context.
func (d ConfigDir) DevOf(name string) string {
	contexts, err := d.LoadContexts()
	if err != nil {
		return ""
	}
	context := contexts.ByName[cmp.Or(name, contexts.Current)]
	if !context.isDev() {
		return ""
	}
	for _, dir := range d.KnownDevs() {
		if own, err := DevContextIn(dir); err == nil && sameDevCluster(own, context) {
			return dir
		}
	}
	return ""
}

// DevContextIn is DevContextOf for the cluster in a directory.
func DevContextIn(dir string) (Context, error) {
	cluster, err := devcluster.Open(dir, devcluster.Options{})
	if err != nil {
		return Context{}, err
	}
	return DevContextOf(cluster)
}

// LastDev returns the directory of the cluster that was started last.
func (d ConfigDir) LastDev() (string, error) {
	if d == "" {
		return "", fmt.Errorf("%w is remembered: neither $HOME nor $XDG_CONFIG_HOME is set; name its directory with --data",
			devcluster.ErrNoCluster)
	}
	b, err := os.ReadFile(d.lastDevFile())
	dir := strings.TrimSuffix(string(b), "\n")
	if errors.Is(err, fs.ErrNotExist) || err == nil && dir == "" {
		return "", fmt.Errorf("%w has been started yet", devcluster.ErrNoCluster)
	}
	if err != nil {
		return "", fmt.Errorf("cannot find the cluster that was started last: %w", err)
	}
	return dir, nil
}

// DevContext is the context of the first development cluster. Clusters that run beside it have their port in the
// name: dev-8400.
const DevContext = "dev"

// DevContextOf returns the addresses of all processes of a development cluster, nodes first.
func DevContextOf(cluster *devcluster.Cluster) (c Context, _ error) {
	status, err := cluster.Status()
	for _, s := range status {
		if !s.Removed {
			c.Endpoints = append(c.Endpoints, s.ClientAddr)
		}
	}
	if err == nil {
		c.TLS, _, err = cluster.Credentials()
	}
	return c, err
}

// sameDevCluster reports whether two contexts lead to the same development cluster. Nodes may be added and
// removed, but the last endpoint is an orchestrator, which never changes.
func sameDevCluster(a, b Context) bool {
	return a.isDev() && b.isDev() && a.Endpoints[len(a.Endpoints)-1] == b.Endpoints[len(b.Endpoints)-1]
}

// isDev reports whether a context looks like one that kvctl dev wrote.
func (c Context) isDev() bool {
	own := c.TLS == (secure.TLSFiles{}) || devcluster.OwnsCertificate(c.TLS.Cert)
	return own && c.Token == "" && len(c.Endpoints) > 0 && !slices.ContainsFunc(c.Endpoints, func(e string) bool {
		host, _, err := net.SplitHostPort(e)
		return err != nil || host != devcluster.Host
	})
}

// DevName returns the name of the context of a development cluster, "" if it has none.
func (c *Contexts) DevName(of Context) string {
	for _, name := range c.Names() {
		if (name == DevContext || strings.HasPrefix(name, DevContext+"-")) && sameDevCluster(c.ByName[name], of) {
			return name
		}
	}
	return ""
}

// NewDevName returns a name for the context of a development cluster: dev, unless it belongs to another cluster
// that is running.
func (c *Contexts) NewDevName(port int) string {
	if holder, taken := c.ByName[DevContext]; !taken || holder.isDev() && !holder.Listens() {
		return DevContext
	}
	name := fmt.Sprintf("%s-%d", DevContext, port)
	for i := 2; ; i++ {
		if _, taken := c.ByName[name]; !taken {
			return name
		}
		name = fmt.Sprintf("%s-%d-%d", DevContext, port, i)
	}
}

// Listens reports whether a process on this machine listens at an endpoint.
func (c Context) Listens() bool {
	return slices.ContainsFunc(c.Endpoints, func(e string) bool {
		conn, err := net.DialTimeout("tcp", e, 100*time.Millisecond)
		if err == nil {
			conn.Close()
		}
		return err == nil
	})
}

// devStartAdvice says how to start the development cluster of a context again.
func devStartAdvice(config ConfigDir, getenv func(string) string, c Context) string {
	usual, _ := DevDir(getenv, "") // "" without a home directory
	for _, dir := range append(config.KnownDevs(), usual) {
		if own, err := DevContextIn(dir); err != nil || !sameDevCluster(own, c) {
			continue
		}
		if dir == usual {
			return "start it again with `make run` or `kvctl dev`"
		}
		return fmt.Sprintf("start it again with `kvctl dev --data %s`", dir)
	}
	return "start it again with `kvctl dev --data` and its directory"
}
