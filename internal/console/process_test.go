package console_test

import (
	"crypto/tls"
	"fmt"
	"io"
	"net/http"
	"net/http/httptest"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/prometheus/client_golang/prometheus"

	"github.com/kvasirdb/kvasir/internal/console"
	"github.com/kvasirdb/kvasir/internal/core/topology"
	"github.com/kvasirdb/kvasir/internal/test/harness/slow"
	"github.com/kvasirdb/kvasir/internal/test/sim"
	"github.com/kvasirdb/kvasir/internal/tools/devcluster"
	"github.com/kvasirdb/kvasir/internal/transport/access"
	"github.com/kvasirdb/kvasir/internal/transport/rpc"
	"github.com/kvasirdb/kvasir/internal/transport/secure"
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
	slow.Test(t)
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
	slow.Test(t)
	simulate(t, sim.Config{Nodes: 3}, func(t *testing.T, s *site) {
		serve := func(p console.Process, mode topology.AccessMode) {
			top := s.Topology().Draft()
			top.Settings.Access = mode
			p.Address = s.Endpoints()[0]
			guard := access.New(access.Config{Topology: func() *topology.Topology { return top }, Metrics: prometheus.NewRegistry()})
			s.handler = console.Defaults.For(p)(guard, rpc.Transport{Dial: s.Dial})
		}
		for _, p := range []console.Process{{AdminListen: "0.0.0.0:7401"}, {AdminListen: "127.0.0.1:7401", TLS: secure.TLSFiles{Cert: "node.pem"}}} {
			serve(p, topology.AccessOff)
			shows(t, s.get(""), "every key can be read and written")
			shows(t, s.get("namespaces"), "They are not shown")
			shows(t, s.post("action", "put", "key", "k"), "That did not work", "run kvctl console")
		}
		serve(console.Process{AdminListen: "127.0.0.1:7401"}, topology.AccessOn)
		for _, page := range []string{s.get(""), s.get("namespaces"), s.get("request"), s.post("action", "put", "key", "k")} {
			shows(t, page, "the cluster checks permissions")
			hides(t, page, "default", "node2")
		}
		if keys := s.Keys(); keys != "" {
			t.Errorf("keys %q were written", keys)
		}
		serve(console.Process{AdminListen: "127.0.0.1:7401"}, topology.AccessOff)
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
	slow.Test(t)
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

// TestCost measures idle clusters side by side: make bench NAME=console.
func TestCost(t *testing.T) {
	duration, err := time.ParseDuration(os.Getenv("KVASIR_CONSOLE_COST"))
	if err != nil {
		t.Skip("a measurement: make bench NAME=console")
	}
	off := startWithout(t)
	unseen, _ := start(t)
	seen, _ := start(t)
	for _, page := range []string{"now", "data", "request", "ring", "capacity", "namespaces"} {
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
		table += "| " + []string{"off on the nodes", "on, nobody looks", "all six pages are open"}[i]
		for _, name := range names {
			pid := r.process(name).PID
			table += fmt.Sprintf(" | %.2f%%", 100*float64(cpuOf(t, pid)-used[pid])/float64(duration))
		}
		table += " |\n"
	}
	t.Log(table)
}

// The address that kvctl dev prints shows values. An orchestrator sends people there.
func TestDevelopmentCluster(t *testing.T) {
	slow.Test(t)
	t.Parallel()
	r, _ := start(t, "--nodes", "1")
	r.kvctl("put", "greeting", "good morning")
	_, page := bodyOf(t, http.DefaultClient, formRequest(r.pages("node1"), "action", "get", "namespace", "default", "key", "greeting"))
	shows(t, page, "Value\ngood morning")
	page = untilShown(t, http.DefaultClient, r.pages("orch1")+"data?namespace=default", "The nodes show the records")
	hides(t, page, "greeting")
	untilShown(t, http.DefaultClient, linksOf(page, r.pages("node1"))[0], "greeting good morning")
	for _, path := range []string{"record", "value"} {
		hides(t, untilShown(t, http.DefaultClient, r.pages("orch1")+path+"?namespace=default&key=greeting"), "good morning")
	}
}

func TestRightsToRecords(t *testing.T) {
	slow.Test(t)
	t.Parallel()
	r, token := startSecure(t)
	r.kvctl("put", "-n", "shop", "price", "seven")
	r.kvctl("put", "-n", "salaries", "boss", "secret")
	alice, node, own := &http.Client{Transport: withToken(token)}, r.pages("node1"), r.console("--token", token)
	send := func(base string, f form, pairs ...string) string {
		_, page := bodyOf(t, alice, f.request(base, pairs...))
		return page
	}
	const price = "record?namespace=shop&key=price"
	page := untilShown(t, alice, own+price, "seven") // only the cluster knows the rights of kvctl, so this page has the forms
	edit, remove := formOf(t, page, "record"), formOf(t, page, "delete")
	for _, base := range []string{node, own} {
		hides(t, untilShown(t, alice, base+"data", "price seven"), "salaries", "default")
		for _, path := range []string{"data", "record", "value"} {
			hides(t, untilShown(t, alice, base+path+"?namespace=salaries&key=boss", "salaries"), "secret")
		}
		shows(t, send(base, edit, "value", "eight")+send(base, remove), "Nothing was saved", "Nothing was deleted", "user alice may not write to namespace shop")
	}
	hides(t, untilShown(t, alice, node+price, "seven", "You may read this namespace, but not write to it"), "<form")
	hides(t, untilShown(t, alice, r.pages("orch1")+price, "The nodes show the records"), "seven")

	r.kvctl("user", "grant", "alice", "write", "-n", "shop")
	page = send(own, edit, "value", "eight") // the address of the next page keeps the secret of kvctl
	shows(t, page, "Saved", "eight")
	for _, field := range []string{"ttl", "value"} {
		page = send(node, formOf(t, page, "record"), field, "1h")
		shows(t, page, "Saved")
	}
	shows(t, send(node, formOf(t, page, "delete")), "Deleted price")

	// Only the node's own console has read salaries, changed an expiry and deleted.
	wanted := []string{"use Scan shop", "use Get shop", "use Put shop", "use SetTTL shop", "use Delete shop",
		"refusal Scan salaries", "refusal Get salaries", "refusal Put shop", "refusal Delete shop"}
	for deadline := time.Now().Add(patience); len(wanted) > 0; time.Sleep(100 * time.Millisecond) {
		log, _ := os.ReadFile(filepath.Join(r.dir, "node1", "audit.log"))
		for _, m := range regexp.MustCompile(`"event":"(\w+)","user":"alice".*"call":"(\w+)".*"namespace":"(\w+)"`).FindAllStringSubmatch(string(log), -1) {
			wanted = slices.DeleteFunc(wanted, func(line string) bool { return line == strings.Join(m[1:], " ") })
		}
		if time.Now().After(deadline) || strings.Contains(string(log), "eight") {
			t.Fatalf("the audit log lacks %q, or has a value:\n%s", wanted, log)
		}
	}
}

// A port that asks nobody shows records only where the port for clients is as open, or where its setting says so.
func TestWhichPortsShowRecords(t *testing.T) {
	slow.Test(t)
	simulate(t, sim.Config{Nodes: 3}, func(t *testing.T, s *site) {
		const here, everywhere = "127.0.0.1:7401", "0.0.0.0:7401"
		s.Run("put", "password", "secret").Want(t, 0)
		page := s.get("record?namespace=default&key=password")
		forms := []form{formOf(t, page, "record"), formOf(t, page, "delete")}
		for _, c := range []struct {
			console.Process
			setting, header string
			access          topology.AccessMode
			// why is what the pages say instead of the records, or "".
			why string
		}{
			{Process: console.Process{Listen: here, AdminListen: here}},
			{Process: console.Process{Listen: everywhere, AdminListen: everywhere}, setting: "on", header: "Via"},
			{Process: console.Process{Listen: here, AdminListen: here}, header: "X-Forwarded-For", why: "through a proxy"},
			{Process: console.Process{Listen: here, AdminListen: here}, setting: "off", why: "console_data"},
			{Process: console.Process{Listen: here, AdminListen: here}, setting: "on", access: topology.AccessOn, why: "the cluster checks permissions"},
			{Process: console.Process{Listen: here, AdminListen: everywhere}, why: "other machines can reach this port"},
			{Process: console.Process{Listen: everywhere, AdminListen: everywhere}, why: "other machines can reach this port"},
			{Process: console.Process{Listen: everywhere, AdminListen: here}, why: "this node serves other machines"},
			{Process: console.Process{Listen: here, AdminListen: here, TLS: secure.TLSFiles{Cert: "node.pem"}}, setting: "on", why: "admin_tls"},
			{Process: console.Process{AdminListen: here, Orchestrator: true}, setting: "on", why: "orchestrator"},
		} {
			top := s.Topology().Draft()
			top.Settings.Access, c.Address = c.access, s.Endpoints()[0]
			guard := access.New(access.Config{Topology: func() *topology.Topology { return top }, Metrics: prometheus.NewRegistry()})
			s.handler = console.Settings{Data: c.setting}.For(c.Process)(guard, rpc.Transport{Dial: s.Dial})
			ask := func(r *http.Request) string {
				if c.header != "" {
					r.Header.Set(c.header, "192.0.2.1")
				}
				return s.do(r).Body.String()
			}
			answers := []string{ask(formRequest("http://127.0.0.1/", "action", "get", "namespace", "default", "key", "password"))}
			for _, path := range []string{"data", "record", "delete", "value"} {
				answers = append(answers, ask(httptest.NewRequest("GET", "http://127.0.0.1/"+path+"?namespace=default&key=password", nil)))
			}
			if c.why != "" {
				answers = append(answers, ask(forms[0].request("http://127.0.0.1/", "value", "other")), ask(forms[1].request("http://127.0.0.1/")))
			}
			for i, answer := range answers {
				if strings.Contains(answer, "secret") != (c.why == "") || i > 0 && !strings.Contains(answer, c.why) {
					t.Errorf("%+v: answer %d is\n%s", c, i, textOf(answer))
				}
			}
		}
		s.Run("get", "password").Want(t, 0, "secret")
	})
}
