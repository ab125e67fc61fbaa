package web_test

import (
	"crypto/tls"
	"fmt"
	"io"
	"net/http"
	"os"
	"path/filepath"
	"regexp"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/prometheus/client_golang/prometheus"

	"github.com/kvasirdb/kvasir/internal/access"
	"github.com/kvasirdb/kvasir/internal/cli/web"
	"github.com/kvasirdb/kvasir/internal/devcluster"
	"github.com/kvasirdb/kvasir/internal/rpc"
	"github.com/kvasirdb/kvasir/internal/secure"
	"github.com/kvasirdb/kvasir/internal/sim"
	"github.com/kvasirdb/kvasir/internal/topology"
)

// startSecure starts a node that checks rights. It returns the token of alice, who may read the namespace shop.
func startSecure(t *testing.T) (*rig, string) {
	r, _ := start(t, "--secure", "--nodes", "1")
	r.kvctl("namespace", "create", "shop", "--n", "1", "--audit", "all")
	r.kvctl("namespace", "create", "salaries", "--n", "1")
	r.kvctl("user", "add", "alice")
	r.kvctl("user", "grant", "alice", "read", "-n", "shop")
	return r, r.kvctl("user", "token", "add", "alice")
}

// withToken sends a token to a server of the test, whose certificate it does not check.
type withToken string

func (token withToken) RoundTrip(r *http.Request) (*http.Response, error) {
	if token != "" {
		r.Header.Set("Authorization", "Bearer "+string(token))
	}
	return (&http.Transport{TLSClientConfig: &tls.Config{InsecureSkipVerify: true}, DisableKeepAlives: true}).RoundTrip(r)
}

func TestRights(t *testing.T) {
	t.Parallel()
	r, token := startSecure(t)
	r.kvctl("put", "-n", "shop", "price", "seven")
	r.kvctl("put", "-n", "salaries", "price", "secret")
	alice, nobody := &http.Client{Transport: withToken(token)}, &http.Client{Transport: withToken("")}
	for _, base := range []string{r.pages("node1"), r.pages("orch1"), r.console("--token", token)} {
		post := func(pairs ...string) string {
			_, page := bodyOf(t, alice, formRequest(base, pairs...))
			return page
		}
		hides(t, untilShown(t, alice, base+"namespaces", "1 namespace", "shop", "alice at"), "salaries")
		for _, page := range []string{"", "ring", "capacity"} {
			hides(t, untilShown(t, alice, base+page, "user alice may not operate the cluster"), "salaries", "<circle")
		}
		shows(t, post("action", "get", "namespace", "shop", "key", "price"), "seven, version")
		shows(t, post("action", "put", "namespace", "shop", "key", "price"), "user alice may not write to namespace shop")
		hides(t, post("action", "get", "namespace", "salaries", "key", "price"), "secret")

		// kvctl's pages need the secret of their address, those of a process a login.
		stranger, _ := http.NewRequest("GET", regexp.MustCompile(`^\w+://[^/]*`).FindString(base)+"/namespaces", nil)
		if code, _ := bodyOf(t, nobody, stranger); code != http.StatusUnauthorized && code != http.StatusNotFound {
			t.Errorf("%s answers a stranger with %d", stranger.URL, code)
		}
	}
	if got := r.kvctl("get", "-n", "shop", "price"); got != "seven" {
		t.Errorf("the value is %q", got)
	}
	// An orchestrator serves no reads, so only its console can have noted one.
	for deadline := time.Now().Add(patience); ; time.Sleep(100 * time.Millisecond) {
		log, _ := os.ReadFile(filepath.Join(r.dir, "orch1", "audit.log"))
		if regexp.MustCompile(`"use".*"alice".*"shop"`).Match(log) {
			break
		}
		if time.Now().After(deadline) {
			t.Fatalf("the audit log does not have the read of alice:\n%s", log)
		}
	}
}

// A port without admin_tls is no way around TLS and rights, or to records for other machines.
func TestPortsThatAskNobody(t *testing.T) {
	simulate(t, sim.Config{Nodes: 3}, func(t *testing.T, s *site) {
		serve := func(p web.Process, mode topology.AccessMode) {
			top := s.Topology().Draft()
			top.Settings.Access = mode
			p.Address = s.Endpoints()[0]
			guard := access.New(access.Config{Topology: func() *topology.Topology { return top }, Metrics: prometheus.NewRegistry()})
			s.handler = web.Defaults.For(p)(guard, rpc.Transport{Dial: s.Dial})
		}
		for _, p := range []web.Process{{AdminListen: "0.0.0.0:7401"}, {AdminListen: "127.0.0.1:7401", TLS: secure.TLSFiles{Cert: "node.pem"}}} {
			serve(p, topology.AccessOff)
			shows(t, s.get(""), "every key can be read and written")
			shows(t, s.get("namespaces"), "They are not shown")
			shows(t, s.post("action", "put", "key", "k"), "That did not work", "run kvctl console")
		}
		serve(web.Process{AdminListen: "127.0.0.1:7401"}, topology.AccessOn)
		for _, page := range []string{s.get(""), s.get("namespaces"), s.get("request"), s.post("action", "put", "key", "k")} {
			shows(t, page, "the cluster checks rights")
			hides(t, page, "default", "node2")
		}
		if keys := s.Keys(); keys != "" {
			t.Errorf("keys %q were written", keys)
		}
		serve(web.Process{AdminListen: "127.0.0.1:7401"}, topology.AccessOff)
		page := s.post("action", "put", "key", "k", "value", "seven")
		shows(t, page, "5 B, version")
		hides(t, page, "seven, version")
	})
}

// startWithout starts a cluster whose nodes have no console.
func startWithout(t *testing.T, flags ...string) *rig {
	r, _ := start(t, flags...)
	c, err := devcluster.Open(r.dir, devcluster.Options{BinDir: r.bin, NodeArgs: []string{"--console=off"}})
	if err == nil {
		_, err = c.Stop(t.Context())
	}
	if err == nil {
		_, err = c.Start(t.Context())
	}
	if err == nil {
		err = c.WaitReady(t.Context())
	}
	if err != nil {
		t.Fatal(err)
	}
	return r
}

func TestOff(t *testing.T) {
	t.Parallel()
	r := startWithout(t, "--nodes", "1")
	untilShown(t, http.DefaultClient, r.pages("node1"), "404 page not found")
	untilShown(t, http.DefaultClient, r.pages("orch1"), "every key can be read and written")
}

// cpuOf returns the CPU time that the threads of a process have used.
func cpuOf(t *testing.T, pid int) (sum time.Duration) {
	threads, _ := filepath.Glob("/proc/" + strconv.Itoa(pid) + "/task/*/schedstat")
	for _, name := range threads {
		b, _ := os.ReadFile(name)
		nanos, err := strconv.ParseInt(strings.Split(string(b), " ")[0], 10, 64)
		if err != nil {
			t.Fatal(err)
		}
		sum += time.Duration(nanos)
	}
	return sum
}

// TestCost measures idle clusters side by side: make bench-console.
func TestCost(t *testing.T) {
	duration, err := time.ParseDuration(os.Getenv("KVASIR_CONSOLE_COST"))
	if err != nil {
		t.Skip("a measurement: make bench-console")
	}
	off := startWithout(t)
	unseen, _ := start(t)
	seen, _ := start(t)
	for _, page := range []string{"now", "request", "ring", "capacity", "namespaces"} {
		resp, err := http.Get(seen.pages("node1") + "live/" + page)
		if err != nil {
			t.Fatal(err)
		}
		defer resp.Body.Close()
		go io.Copy(io.Discard, resp.Body)
	}
	time.Sleep(10 * time.Second)
	used := map[int]time.Duration{}
	rigs, names := []*rig{off, unseen, seen}, []string{"node1", "node2", "orch1"}
	for _, r := range rigs {
		for _, name := range names {
			used[r.process(name).PID] = cpuOf(t, r.process(name).PID)
		}
	}
	time.Sleep(duration)
	table := fmt.Sprintf("Share of a core that idle processes use in %s; three clusters side by side\n", duration) +
		"| console | node that serves it | another node | orchestrator |\n|---|--:|--:|--:|\n"
	for i, r := range rigs {
		table += "| " + []string{"off on the nodes", "on, nobody looks", "all five pages are open"}[i]
		for _, name := range names {
			pid := r.process(name).PID
			table += fmt.Sprintf(" | %.2f%%", 100*float64(cpuOf(t, pid)-used[pid])/float64(duration))
		}
		table += " |\n"
	}
	t.Log(table)
}
