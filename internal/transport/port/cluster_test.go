package port_test

import (
	"context"
	"fmt"
	"io"
	"net"
	"net/http"
	"os/exec"
	"path/filepath"
	"regexp"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/kvasirdb/kvasir/client"
	"github.com/kvasirdb/kvasir/internal/test/harness/loopback"
	"github.com/kvasirdb/kvasir/internal/test/harness/programs"
	"github.com/kvasirdb/kvasir/internal/test/harness/resp"
	"github.com/kvasirdb/kvasir/internal/tools/devcluster"
)

// cluster is one of real processes. Its namespace shop is conditional and has a feed.
type cluster struct {
	*devcluster.Cluster
	bin, home string
	nodes     []devcluster.Status
	orch      devcluster.Status
}

func start(t *testing.T, flags ...string) *cluster {
	t.Helper()
	bin, err := programs.Today()
	must(t, err)
	c, dir := &cluster{bin: bin, home: t.TempDir()}, filepath.Join(t.TempDir(), "cluster")
	c.shell(t, fmt.Sprintf("kvctl dev --detach --data %s --port %d %s", dir, loopback.Base(t, 40)+10, strings.Join(flags, " ")))
	c.Cluster, err = devcluster.Open(dir, devcluster.Options{BinDir: bin})
	must(t, err)
	t.Cleanup(func() {
		_, err := c.Stop(context.Background())
		must(t, err)
	})
	c.shell(t, "kvctl namespace create shop --conditional --feed 1h")
	c.look(t)
	return c
}

// look finds the processes.
func (c *cluster) look(t *testing.T) {
	t.Helper()
	all, err := c.Status()
	must(t, err)
	c.nodes = nil
	for _, p := range all {
		if p.Role == devcluster.RoleData {
			c.nodes = append(c.nodes, p)
		} else {
			c.orch = p
		}
	}
}

// restart starts processes again, from a shell that has run a command.
func (c *cluster) restart(t *testing.T, after string, names ...string) {
	t.Helper()
	_, err := c.Stop(t.Context(), names...)
	must(t, err)
	c.shell(t, fmt.Sprintf("%s && kvctl dev start --data %s %s", after, c.Dir(), strings.Join(names, " ")))
	c.look(t)
}

// run returns what a command of the shell has printed.
func (c *cluster) run(command string) (string, error) {
	cmd := exec.Command("sh", "-c", command)
	cmd.Env = []string{"HOME=" + c.home, "PATH=" + c.bin + ":/usr/bin:/bin", "KVCTL_TIMEOUT=30s"}
	out, err := cmd.CombinedOutput()
	return string(out), err
}

func (c *cluster) shell(t *testing.T, command string) {
	t.Helper()
	if out, err := c.run(command); err != nil {
		t.Fatalf("%s: %v: %s", command, err, out)
	}
}

func must(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

// patience is how long something may take that takes a moment on an idle machine.
const patience = 30 * time.Second

// eventually waits until a condition holds.
func eventually(t *testing.T, what any, holds func() bool) {
	t.Helper()
	for end := time.Now().Add(patience); !holds(); time.Sleep(10 * time.Millisecond) {
		if time.Now().After(end) {
			t.Fatalf("waited in vain until %v", what)
		}
	}
}

// dial returns a connection that has sent some bytes.
func dial(t *testing.T, address, send string) *resp.Conn {
	t.Helper()
	conn, err := net.DialTimeout("tcp", address, patience)
	must(t, err)
	t.Cleanup(func() { conn.Close() })
	r := resp.New(conn)
	must(t, r.Send([]byte(send)))
	return r
}

// want fails unless a command of Redis has a reply that begins so.
func want(t *testing.T, r *resp.Conn, reply string, args ...string) {
	t.Helper()
	if got, err := r.Do(args...); !strings.HasPrefix(got, reply) {
		t.Fatalf("%.100q is answered with %.300q, %v, want %q", args, got, err, reply)
	}
}

// inShop returns a connection to a Redis port that has selected the namespace shop, and is served.
func inShop(t *testing.T, address string) *resp.Conn {
	t.Helper()
	r := dial(t, address, "")
	eventually(t, "the port serves", func() bool {
		selected, _ := r.Do("select", "shop")
		got, _ := r.Do("get", "nothing")
		return selected+got == "+OK\r\n$-1\r\n"
	})
	return r
}

func connect(t *testing.T, endpoint string, options ...client.Option) *client.Client {
	t.Helper()
	ctx, cancel := context.WithTimeout(t.Context(), patience)
	defer cancel()
	db, err := client.New(ctx, []string{endpoint}, append(options, client.WithTimeout(patience))...)
	must(t, err)
	t.Cleanup(func() { db.Close() })
	return db
}

var shop = client.Namespace("shop")

// get makes a request on a new connection, and returns the reply as "200 body".
func get(t *testing.T, url string) string {
	t.Helper()
	r, err := (&http.Client{Transport: &http.Transport{DisableKeepAlives: true}, Timeout: patience}).Get(url)
	must(t, err)
	defer r.Body.Close()
	body, err := io.ReadAll(r.Body)
	must(t, err)
	return fmt.Sprint(r.StatusCode, " ", string(body))
}

// metric returns the value of a series of a process.
func metric(t *testing.T, p devcluster.Status, series string) int {
	t.Helper()
	m := regexp.MustCompile(`(?m)^` + regexp.QuoteMeta(series) + ` (.*)$`).FindStringSubmatch(get(t, "http://"+p.AdminAddr+"/metrics"))
	if m == nil {
		t.Fatalf("%s has no %s", p.Name, series)
	}
	value, err := strconv.ParseFloat(m[1], 64)
	must(t, err)
	return int(value)
}
