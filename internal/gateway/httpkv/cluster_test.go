package httpkv_test

import (
	"context"
	"fmt"
	"io"
	"net/http"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/kvasirdb/kvasir/internal/test/harness/loopback"
	"github.com/kvasirdb/kvasir/internal/test/harness/programs"
	"github.com/kvasirdb/kvasir/internal/tools/devcluster"
	"github.com/kvasirdb/kvasir/internal/transport/secure"
)

// cluster is one of real processes. Its namespace shop is conditional and has a feed.
type cluster struct {
	*devcluster.Cluster
	bin   string
	nodes []devcluster.Status
	// admin are the files of its first user, if it is secure.
	admin secure.TLSFiles
	http  *http.Client
}

func start(t *testing.T, nodes int, secure bool) *cluster {
	t.Helper()
	bin, err := programs.Today()
	must(t, err)
	c, dir := &cluster{bin: bin, http: &http.Client{Transport: &http.Transport{}}}, filepath.Join(t.TempDir(), "cluster")
	c.kvctl(t, "dev", "--detach", "--data", dir, fmt.Sprint("--nodes=", nodes), fmt.Sprint("--secure=", secure),
		fmt.Sprint("--port=", loopback.Base(t, 10*nodes+10)+10))
	c.Cluster, err = devcluster.Open(dir, devcluster.Options{BinDir: bin})
	must(t, err)
	t.Cleanup(func() {
		c.http.CloseIdleConnections()
		_, err := c.Stop(context.Background())
		must(t, err)
	})
	all, err := c.Status()
	must(t, err)
	c.nodes = slices.DeleteFunc(all, func(s devcluster.Status) bool { return s.Role != devcluster.RoleData })
	c.admin, _, err = c.Credentials()
	must(t, err)
	c.kvctl(t, "namespace", "create", "shop", "--conditional", "--feed", "1h")
	return c
}

func must(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

// up starts what does not run.
func (c *cluster) up(t *testing.T) {
	t.Helper()
	_, err := c.Start(t.Context())
	must(t, err)
	must(t, c.WaitReady(t.Context()))
}

// url is that of a node's HTTP port.
func (c *cluster) url(node int) string {
	if c.Settings().Secure {
		return "https://" + c.nodes[node].HTTPAddr
	}
	return "http://" + c.nodes[node].HTTPAddr
}

// environment makes kvctl use the cluster.
func (c *cluster) environment(t *testing.T) []string {
	if c.nodes == nil {
		return []string{"HOME=" + t.TempDir()}
	}
	return []string{
		"HOME=" + t.TempDir(), "KVCTL_ENDPOINTS=" + c.nodes[0].ClientAddr, "KVCTL_TIMEOUT=30s",
		"KVCTL_TLS_CERT=" + c.admin.Cert, "KVCTL_TLS_KEY=" + c.admin.Key, "KVCTL_TLS_CA=" + c.admin.CA,
	}
}

func (c *cluster) kvctl(t *testing.T, args ...string) string {
	t.Helper()
	cmd := exec.Command(filepath.Join(c.bin, "kvctl"), args...)
	var stderr strings.Builder
	cmd.Env, cmd.Stderr = c.environment(t), &stderr
	out, err := cmd.Output()
	if err != nil {
		t.Fatalf("kvctl %s: %v: %s", strings.Join(args, " "), err, &stderr)
	}
	return string(out)
}

// addClerk adds a user who may read and write the namespace shop, and returns a token.
func (c *cluster) addClerk(t *testing.T) string {
	c.kvctl(t, "user", "add", "clerk")
	c.kvctl(t, "user", "grant", "clerk", "read,write", "-n", "shop")
	return strings.TrimSpace(c.kvctl(t, "user", "token", "add", "clerk"))
}

// reply is a whole one.
type reply struct {
	*http.Response
	body string
}

// open sends a request such as "GET /v1/ready" to node1. headers are names and values in turn.
func (c *cluster) open(t *testing.T, request string, body io.Reader, headers ...string) *http.Response {
	t.Helper()
	method, path, _ := strings.Cut(request, " ")
	r, err := http.NewRequestWithContext(t.Context(), method, c.url(0)+path, body)
	must(t, err)
	for pair := range slices.Chunk(headers, 2) {
		if r.Header.Add(pair[0], pair[1]); pair[0] == "Host" {
			r.Host = pair[1]
		}
	}
	resp, err := c.http.Do(r)
	must(t, err)
	t.Cleanup(func() { resp.Body.Close() })
	return resp
}

// want makes a request, and fails unless the reply has a status, contains a text, and is as docs/reference/openapi.yaml describes it.
func (c *cluster) want(t *testing.T, status int, text, request, body string, headers ...string) reply {
	t.Helper()
	r := reply{Response: c.open(t, request, strings.NewReader(body), headers...)}
	all, err := io.ReadAll(r.Body)
	must(t, err)
	if r.body = string(all); r.StatusCode != status || !strings.Contains(r.body, text) {
		t.Errorf("%.200s %.200q %q: %d %.400s\nwant %d with %s", request, body, headers, r.StatusCode, r.body, status, text)
	}
	checkReply(t, r)
	return r
}

// eventually waits until a request is answered with a status, since nodes get news a moment after each other.
func (c *cluster) eventually(t *testing.T, status int, request string, headers ...string) {
	t.Helper()
	for range 3000 {
		r := c.open(t, request, nil, headers...)
		if r.Body.Close(); r.StatusCode == status {
			return
		}
		time.Sleep(10 * time.Millisecond)
	}
	t.Fatalf("%s is never answered with %d", request, status)
}
