package released

import (
	"crypto/tls"
	"crypto/x509"
	"fmt"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"sync"
	"testing"

	"github.com/kvasirdb/kvasir/client"
	"github.com/kvasirdb/kvasir/internal/test/harness/await"
	"github.com/kvasirdb/kvasir/internal/test/harness/loopback"
	"github.com/kvasirdb/kvasir/internal/test/harness/pki"
	"github.com/kvasirdb/kvasir/internal/test/harness/programs"
	"github.com/kvasirdb/kvasir/internal/test/harness/resp"
	"github.com/kvasirdb/kvasir/internal/transport/secure"
)

// uncheckedCluster is a cluster with TLS, and with the release's defaults for access and admin_tls. kvctl dev makes no such cluster.
type uncheckedCluster struct {
	*cluster
	// nodes, redis and admins are the addresses of these ports. admins has those of the orchestrators, too.
	nodes, redis, admins []string
}

// startUnchecked starts three orchestrators and three nodes, which all have the same certificate.
func startUnchecked(t *testing.T, bin string, files secure.TLSFiles) *uncheckedCluster {
	c := &uncheckedCluster{cluster: &cluster{t, bin, t.TempDir(), t.TempDir()}}
	start := func(program, name string, at []string, settings string) {
		c.admins = append(c.admins, at[1])
		config := filepath.Join(c.dir, name+".yaml")
		settings = fmt.Sprintf("{name: %s, data_dir: %q, listen: %q, admin_listen: %q, gossip_listen: %q, tls: {cert: %q, key: %q, ca: %q}, gossip_key: MDEyMzQ1Njc4OWFiY2RlZg==, %s}",
			name, filepath.Join(c.dir, name), at[0], at[1], at[2], files.Cert, files.Key, files.CA, settings)
		if err := os.WriteFile(config, []byte(settings), 0o600); err != nil {
			t.Fatal(err)
		}
		var log strings.Builder
		cmd := exec.CommandContext(t.Context(), filepath.Join(bin, program), "--config", config)
		cmd.Env, cmd.Stderr = programs.Environ(t), &log
		if err := cmd.Start(); err != nil {
			t.Fatal(err)
		}
		t.Cleanup(func() {
			_ = cmd.Wait() // it has been killed
			if t.Failed() {
				t.Logf("the log of %s:\n%s", name, &log)
			}
		})
	}
	a := loopback.Addresses(t, 6*4)
	var peers, orchestrators []string
	for i := range 3 {
		at := a[4*i:]
		peers = append(peers, fmt.Sprintf("{name: orch%d, address: %q, admin_address: %q, gossip_address: %q, raft_address: %q}", i+1, at[0], at[1], at[2], at[3]))
		orchestrators = append(orchestrators, fmt.Sprintf("%q", at[0]))
	}
	for i := range 3 {
		at := a[4*i:]
		start("kvorch", fmt.Sprint("orch", i+1), at, fmt.Sprintf("raft_listen: %q, peers: [%s], bootstrap: {vnodes: 16, health_checks: {interval: 1s, timeout: 1s}}", at[3], strings.Join(peers, ", ")))
		at = a[12+4*i:]
		start("kvnode", fmt.Sprint("node", i+1), at, fmt.Sprintf("redis_listen: %q, orchestrators: [%s]", at[3], strings.Join(orchestrators, ", ")))
		c.nodes, c.redis = append(c.nodes, at[0]), append(c.redis, at[3])
	}
	return c
}

// as returns the arguments of a command of kvctl with the flags for a certificate.
func (c *uncheckedCluster) as(files secure.TLSFiles, args ...string) []string {
	return append(args, "--endpoints", strings.Join(c.nodes, ","), "--tls-cert", files.Cert, "--tls-key", files.Key, "--tls-ca", files.CA)
}

// A cluster with TLS that checks no permissions is rolled by the steps of the changelog, and no request fails. Its certificates do not
// even say whose they are, so that it could not be founded today.
func TestRollWithTLSAndWithoutPermissions(t *testing.T) {
	released, bin := buildRelease(t, previousRelease), t.TempDir()
	replace(t, released, bin)
	authority := pki.NewAuthority(t, "authority")
	issue := func(name string) secure.TLSFiles {
		return pki.Write(t, authority.Issue(t, func(c *x509.Certificate) { c.Subject.CommonName = name }), authority)
	}
	app, thief := issue("app"), issue("thief")
	c := startUnchecked(t, bin, issue("process"))
	await.Until(t, "the cluster serves", func() bool {
		_, err := c.run(bin, "", c.as(app, "put", "key", "v", "-w", "all")...)
		return err == nil
	})
	c.kvctl(c.as(app, "tls", "revoke", thief.Cert)...)

	stop := make(chan struct{})
	var loads sync.WaitGroup
	end := sync.OnceFunc(func() { close(stop); loads.Wait() })
	defer end()
	today, err := client.New(t.Context(), c.nodes, client.WithTLSFiles(app.Cert, app.Key, app.CA))
	if err != nil {
		t.Fatal(err)
	}
	defer today.Close()
	for i := range 4 {
		loads.Go(func() { write(t, today, i, stop) })
	}

	// The steps: Prometheus gets a token, and the password that a Redis client sends becomes a real one.
	c.kvctl(c.as(app, "user", "add", "prometheus")...)
	token := strings.TrimSpace(c.kvctl(c.as(app, "user", "token", "add", "prometheus")...))
	c.kvctl(c.as(app, "user", "add", "app")...)
	if _, err := c.run(bin, "correct horse battery\n", c.as(app, "user", "password", "app")...); err != nil {
		t.Fatal(err)
	}
	replace(t, buildToday(t), bin)
	for _, part := range []string{"--nodes", "--orchestrators"} {
		c.kvctl(c.as(app, "cluster", "roll", part)...)
		for _, args := range [][]string{{"put", "key", "v"}, {"get", "key"}, {"health"}} {
			if out, err := c.run(released, "", c.as(app, args...)...); err != nil {
				t.Errorf("after a roll with %s the release's kvctl fails: %s: %v: %s", part, args, err, out)
			}
		}
	}
	end()

	if out := c.kvctl(c.as(app, "health")...); !strings.Contains(out, "the setting access is not on") {
		t.Errorf("health does not say that permissions are not checked: %s", out)
	}
	if _, err := c.run(bin, "", c.as(thief, "get", "key")...); !strings.Contains(fmt.Sprint(err), "revoked") {
		t.Errorf("a certificate that was revoked before the roll: %v", err)
	}
	config := &tls.Config{RootCAs: x509.NewCertPool()}
	config.RootCAs.AppendCertsFromPEM(authority.PEM)
	for _, at := range c.admins {
		for _, page := range []struct {
			url, token string
			want       int
		}{{"http://" + at + "/readyz", "", 200}, {"http://" + at + "/metrics", "", 403}, {"https://" + at + "/metrics", token, 200}} {
			if got := statusOf(t, config, page.url, page.token); got != page.want {
				t.Errorf("%s: status %d, want %d", page.url, got, page.want)
			}
		}
	}
	certificate, err := tls.LoadX509KeyPair(app.Cert, app.Key)
	if err != nil {
		t.Fatal(err)
	}
	conn, err := tls.Dial("tcp", c.redis[0], &tls.Config{RootCAs: config.RootCAs, Certificates: []tls.Certificate{certificate}})
	if err != nil {
		t.Fatal(err)
	}
	defer conn.Close()
	redis := resp.New(conn)
	for _, step := range [][]string{{"-WRONGPASS", "auth", "app", "wrong"}, {"+OK", "auth", "app", "correct horse battery"}, {"$1\r\nv", "get", "key"}} {
		if reply, err := redis.Do(step[1:]...); err != nil || !strings.HasPrefix(reply, step[0]) {
			t.Errorf("%q is answered with %q, %v", step[1:], reply, err)
		}
	}
}

// statusOf returns the HTTP status of a page. token may be "".
func statusOf(t *testing.T, config *tls.Config, url, token string) int {
	t.Helper()
	r, err := http.NewRequestWithContext(t.Context(), http.MethodGet, url, nil)
	if err != nil {
		t.Fatal(err)
	}
	if token != "" {
		r.Header.Set("Authorization", "Bearer "+token)
	}
	reply, err := (&http.Transport{TLSClientConfig: config, DisableKeepAlives: true}).RoundTrip(r)
	if err != nil {
		t.Fatal(err)
	}
	reply.Body.Close()
	return reply.StatusCode
}
