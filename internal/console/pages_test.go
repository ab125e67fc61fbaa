package console_test

import (
	"bytes"
	"compress/gzip"
	"context"
	"encoding/json"
	"fmt"
	"html"
	"io"
	"net"
	"net/http"
	"net/http/httptest"
	"net/url"
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/kvasirdb/kvasir/client"
	"github.com/kvasirdb/kvasir/internal/backup"
	"github.com/kvasirdb/kvasir/internal/cli"
	"github.com/kvasirdb/kvasir/internal/console"
	"github.com/kvasirdb/kvasir/internal/core/topology"
	"github.com/kvasirdb/kvasir/internal/test/clitest"
	"github.com/kvasirdb/kvasir/internal/test/harness/slow"
	"github.com/kvasirdb/kvasir/internal/test/sim"
	"github.com/kvasirdb/kvasir/internal/transport/rpc"
	kvv1 "github.com/kvasirdb/kvasir/proto/kvasir/kv/v1"
)

// everybody may do everything. beforeWrite may be nil.
type everybody struct{ beforeWrite func() }

func (everybody) Name() string                      { return "" }
func (everybody) May(string, topology.Rights) error { return nil }
func (everybody) Sees(string) bool                  { return true }

func (e everybody) Begin(call *kvv1.SessionCall) (func(error), error) {
	if e.beforeWrite != nil && call.GetGet() == nil && call.GetScan() == nil {
		e.beforeWrite()
	}
	return nil, nil
}

// site is a console of a simulated cluster.
type site struct {
	*clitest.Cluster
	t       *testing.T
	handler http.Handler
	// written counts the bytes that the console has sent to the cluster, and read those that it has received.
	written, read atomic.Int64
	beforeWrite   func()
}

type countingConn struct {
	net.Conn
	written, read *atomic.Int64
}

func (c countingConn) Read(p []byte) (int, error) {
	n, err := c.Conn.Read(p)
	c.read.Add(int64(n))
	return n, err
}

func (c countingConn) Write(p []byte) (int, error) {
	c.written.Add(int64(len(p)))
	return c.Conn.Write(p)
}

func simulate(t *testing.T, cfg sim.Config, test func(t *testing.T, s *site)) {
	clitest.Simulate(t, cfg, func(t *testing.T, c *clitest.Cluster) {
		s := &site{Cluster: c, t: t}
		dial := func(ctx context.Context, address string) (net.Conn, error) {
			conn, err := c.Dial(ctx, address)
			if err != nil {
				return nil, err
			}
			return countingConn{conn, &s.written, &s.read}, nil
		}
		s.handler = console.New(console.Config{
			Name: "node1", Host: "kv1", Endpoints: c.Endpoints()[:1], Transport: rpc.Transport{Dial: dial},
			Viewer: func(*http.Request) console.Viewer { return everybody{s.beforeWrite} },
			OpenClient: func(ctx context.Context) (*client.Client, error) {
				return client.New(ctx, c.Endpoints(), client.WithDialer(dial))
			},
		})
		defer time.Sleep(time.Minute) // the console closes its connections
		test(t, s)
	})
}

func (s *site) do(r *http.Request) *httptest.ResponseRecorder {
	w := httptest.NewRecorder()
	s.handler.ServeHTTP(w, r)
	return w
}

// get returns a page, a second later.
func (s *site) get(path string) string {
	s.t.Helper()
	time.Sleep(time.Second)
	w := s.do(httptest.NewRequest("GET", "http://127.0.0.1/"+path, nil))
	if w.Code != http.StatusOK {
		s.t.Fatalf("%s: %d %s", path, w.Code, w.Body)
	}
	return w.Body.String()
}

func formRequest(base string, pairs ...string) *http.Request {
	form := url.Values{}
	for i := 0; i < len(pairs); i += 2 {
		form.Set(pairs[i], pairs[i+1])
	}
	r, _ := http.NewRequest("POST", base+"request", strings.NewReader(form.Encode()))
	r.Header.Set("Content-Type", "application/x-www-form-urlencoded")
	return r
}

func (s *site) post(pairs ...string) string {
	return s.do(formRequest("http://127.0.0.1/", pairs...)).Body.String()
}

var (
	blockEnd = regexp.MustCompile(`</(h1|h2|p|li|tr|dd|figcaption|legend)>`)
	tag      = regexp.MustCompile(`<[^>]*>`)
	spaces   = regexp.MustCompile(`[ \n]+`)
)

// textOf returns what people read on a page, with a line for each block.
func textOf(page string) string {
	var lines []string
	for _, block := range blockEnd.Split(page, -1) {
		if line := strings.TrimSpace(spaces.ReplaceAllString(tag.ReplaceAllString(block, " "), " ")); line != "" {
			lines = append(lines, html.UnescapeString(line))
		}
	}
	return strings.Join(lines, "\n") + "\n"
}

func missing(page string, wanted ...string) (out []string) {
	text := textOf(page)
	for _, w := range wanted {
		if !strings.Contains(text, w) {
			out = append(out, w)
		}
	}
	return out
}

func shows(t *testing.T, page string, wanted ...string) {
	t.Helper()
	if m := missing(page, wanted...); m != nil {
		t.Errorf("the page lacks %q:\n%s", m, textOf(page))
	}
}

func hides(t *testing.T, page string, unwanted ...string) {
	t.Helper()
	for _, u := range unwanted {
		if strings.Contains(page, u) {
			t.Errorf("the page has %q:\n%s", u, textOf(page))
		}
	}
}

// patience is how long tests with real processes wait for anything. They share their machine.
const patience = time.Minute

func bodyOf(t *testing.T, c *http.Client, r *http.Request) (int, string) {
	t.Helper()
	resp, err := c.Do(r)
	if err != nil {
		t.Fatal(err)
	}
	defer resp.Body.Close()
	body, err := io.ReadAll(resp.Body)
	if err != nil {
		t.Fatal(err)
	}
	return resp.StatusCode, string(body)
}

// untilShown loads a page until it shows some texts, and returns it.
func untilShown(t *testing.T, c *http.Client, address string, wanted ...string) (page string) {
	t.Helper()
	for deadline := time.Now().Add(patience); time.Now().Before(deadline); time.Sleep(200 * time.Millisecond) {
		r, _ := http.NewRequest("GET", address, nil)
		if _, page = bodyOf(t, c, r); missing(page, wanted...) == nil {
			return page
		}
	}
	t.Fatalf("%s lacks %q:\n%s", address, missing(page, wanted...), textOf(page))
	return ""
}

// dashesOf counts the slots or marks of the ring's picture that have a class.
func dashesOf(page, class string) (n int) {
	for _, m := range regexp.MustCompile(`<circle class="`+class+`"[^>]*stroke-dasharray="([^"]*)"`).FindAllStringSubmatch(page, -1) {
		n += len(strings.Fields(m[1]))/2 - 1
	}
	return n
}

// sameAsHealth checks that the page Now has every sentence of kvctl health. Why a node is down is in its row.
func (s *site) sameAsHealth(wantedSummary string) {
	s.t.Helper()
	lines := strings.Split(strings.TrimSpace(s.RunWith(func(a *cli.App) { a.Terminal = true }, "health").Stdout), "\n")
	status, summary, _ := strings.Cut(lines[0], ": ")
	page := s.get("")
	for _, line := range lines[1:] {
		if m := regexp.MustCompile(`^node (\w+) is down: (.*)`).FindStringSubmatch(line); m != nil {
			line = fmt.Sprintf("%s %s down: %s", m[1], s.Topology().Resolve(m[1]).Zone, m[2])
		}
		shows(s.t, page, line)
	}
	if headline := fmt.Sprintf(`<h1 class="mark %s">%s</h1>`, status, wantedSummary); summary != wantedSummary || !strings.Contains(page, headline) {
		s.t.Errorf("kvctl health says %q, want that and the page to have %s", summary, headline)
	}
}

func TestNowSaysWhatHealthSays(t *testing.T) {
	slow.Test(t)
	simulate(t, sim.Config{Nodes: 3}, func(t *testing.T, s *site) {
		s.sameAsHealth("every key can be read and written")
		s.Crash("node3", sim.Kill)
		time.Sleep(30 * time.Second)
		s.sameAsHealth("node3 is down; every key can be read and written")
		shows(t, s.get(""), "kvctl node status node3", "node3 is unhealthy")
		s.Crash("node2", sim.Kill)
		time.Sleep(30 * time.Second)
		s.sameAsHealth("node2 and node3 are down; some keys cannot be read or written")
		hides(t, s.get(""), "the orchestrators replace it") // they replace nothing while so many are down
	})
}

func TestWithoutOrchestrators(t *testing.T) {
	slow.Test(t)
	simulate(t, sim.Config{Nodes: 3}, func(t *testing.T, s *site) {
		shows(t, s.get("capacity"), "the cluster is not scaled automatically")
		s.Crash("orch1", sim.Kill)
		time.Sleep(10 * time.Second)
		s.sameAsHealth("the cluster cannot be changed; every key can be read and written")
		shows(t, s.get(""), "The history is not known")
		shows(t, s.get("capacity"), "has 3 data nodes", "what the orchestrators want is not known", "The last hour is not known")
		shows(t, s.get("ring"), "every key has enough replicas")
		shows(t, s.post("action", "put", "key", "k"), "the put of k was answered")
	})
}

func TestAnOrchestratorWithoutALeader(t *testing.T) {
	slow.Test(t)
	simulate(t, sim.Config{Nodes: 3, Orchestrators: 3}, func(t *testing.T, s *site) {
		s.handler = console.New(console.Config{
			Endpoints: []string{s.Conn("orch3").CanonicalTarget()[len("passthrough:///"):]}, Transport: rpc.Transport{Dial: s.Dial},
			Viewer: func(*http.Request) console.Viewer { return everybody{} },
		})
		s.Crash("orch1", sim.Kill)
		s.Crash("orch2", sim.Kill)
		time.Sleep(10 * time.Second)
		page := s.get("")
		shows(t, page, "the cluster cannot be changed; every key can be read and written", "electing a leader")
		hides(t, page, "kvctl recover")
		time.Sleep(5 * time.Second)
		shows(t, s.get(""), "the orchestrators have no leader", "kvctl recover")
	})
}

func TestAnOldAnswerIsNotShown(t *testing.T) {
	slow.Test(t)
	simulate(t, sim.Config{Nodes: 3}, func(t *testing.T, s *site) {
		shows(t, s.get(""), "every key can be read and written")
		s.Pause("node1")
		defer s.Resume("node1")
		s.get("")
		time.Sleep(2 * time.Second)
		for range 10 {
			time.Sleep(2 * time.Second)
			page := s.get("")
			shows(t, page, "This page cannot be shown now", "unknown")
			hides(t, page, "every key can")
		}
	})
}

func TestRing(t *testing.T) {
	slow.Test(t)
	simulate(t, sim.Config{Nodes: 4}, func(t *testing.T, s *site) {
		page := s.get("ring?key=greeting&off=node2&off=node1")
		clitest.Golden(t, "ring", textOf(page))
		if all, failing := dashesOf(page, "slots [^\"]*"), dashesOf(page, "failing"); all != 8*3 || failing == 0 || !strings.Contains(page, fmt.Sprintf("about %d%% of the keys have too few", 100*failing/8)) {
			t.Errorf("the picture has %d slots and %d marks:\n%s", all, failing, textOf(page))
		}
		// The supposition is what then happens.
		s.Crash("node1", sim.Kill)
		s.Crash("node2", sim.Kill)
		shows(t, s.RunWith(func(a *cli.App) { a.Terminal = true }, "health").Stdout, strings.Split(textOf(sectionOf(page, "ring-verdict")), "\n")[1])
	})
}

func TestRequest(t *testing.T) {
	slow.Test(t)
	simulate(t, sim.Config{Nodes: 3}, func(t *testing.T, s *site) {
		s.Run("namespace", "create", "plain", "--hints=off").Want(t, 0)
		s.Run("repair", "pause").Want(t, 0)
		s.Net.SetLatency(func(from, to string) (base, jitter time.Duration) {
			place := map[string]time.Duration{s.Host("node2"): 5 * time.Millisecond, s.Host("node3"): 20 * time.Millisecond} // on a line
			return (place[from] - place[to]).Abs(), 0
		})
		page := s.post("action", "put", "namespace", "plain", "key", "k", "value", "first")
		shows(t, page, "when 2 of 3 replicas had it", "after the answer first, version", "kvctl put -n plain --trace -- k first")
		coordinator := regexp.MustCompile(`the answer of (node\d)`).FindStringSubmatch(page)[1]
		trips := map[string][2]int{"node1": {10, 40}, "node2": {10, 30}, "node3": {30, 40}}[coordinator]
		shows(t, page, fmt.Sprintf("W=1 0.00 ms 2 eventual\nW=2 ◂ %d.00 ms 1 strong\nW=3 %d.00 ms 0 strong", trips[0], trips[1]))

		page = s.post("action", "get", "namespace", "plain", "key", "k")
		shows(t, page, "Value\nfirst", "All replicas had this value")
		hides(t, page, "first, version")

		s.Crash("node3", sim.Kill)
		time.Sleep(10 * time.Second)
		shows(t, s.post("action", "put", "namespace", "plain", "key", "k", "value", "second"), "W=3 fails", "its record is not known")
		refused := s.post("action", "put", "namespace", "plain", "key", "k", "quorum", "all")
		shows(t, refused, "That did not work")
		hides(t, refused, "W=1") // which would work
		s.Start("node3")
		s.Run("repair", "pause")
		for range 2 { // the first get has repaired nothing
			shows(t, s.post("action", "get", "namespace", "plain", "key", "k", "quorum", "all"), "when 3 of 3 replicas had replied", "stale first, version", "second, version", "R=1")
		}
		shows(t, s.post("action", "get", "key", "nothing"), "no value")
		shows(t, s.post("action", "get", "quorum", "most"), "That did not work", `"most"`)
		shows(t, s.post("action", "get", "namespace", "nowhere"), "That did not work", "nowhere")
	})
}

func TestOnlyAClickWrites(t *testing.T) {
	slow.Test(t)
	simulate(t, sim.Config{Nodes: 3}, func(t *testing.T, s *site) {
		s.get("request?action=put&key=k")
		foreign, renamed, long := formRequest("http://127.0.0.1/", "action", "put", "key", "k"), formRequest("http://elsewhere.example/", "action", "put", "key", "k"),
			formRequest("http://kv1:7401/", "action", "put", "key", "k", "value", strings.Repeat("v", 1<<20))
		foreign.Header.Set("Sec-Fetch-Site", "cross-site")
		for r, want := range map[*http.Request]int{foreign: http.StatusForbidden, renamed: http.StatusMisdirectedRequest, long: http.StatusBadRequest} {
			if w := s.do(r); w.Code != want {
				t.Errorf("%s: %d %s, want %d", r.URL, w.Code, w.Body, want)
			}
		}
		if keys := s.Keys(); keys != "" {
			t.Errorf("keys %q were written", keys)
		}
	})
}

const markup = `<img src=x onerror=alert(1)>"'`

func TestMarkupStaysText(t *testing.T) {
	slow.Test(t)
	simulate(t, sim.Config{Nodes: 3}, func(t *testing.T, s *site) {
		query := url.QueryEscape(markup)
		for _, page := range []string{
			s.post("action", "put", "key", markup, "value", markup), s.post("action", "get", "key", markup), s.post("action", "get", "namespace", markup, "quorum", markup),
			s.get("ring?key=" + query + "&off=" + query), s.get("namespaces?name=" + query), s.get("capacity?curve=" + query), s.get("capacity?curve=day&peak=" + query),
		} {
			if strings.Contains(page, "<img src=x") || !strings.Contains(page, "&lt;img src=x") {
				t.Errorf("the markup is missing, or is not text:\n%s", page)
			}
		}
	})
}

func TestCapacity(t *testing.T) {
	slow.Test(t)
	simulate(t, sim.Config{Nodes: 3}, func(t *testing.T, s *site) {
		s.Run("config", "set", "auto_scaling_group.min_capacity=4", "auto_scaling_group.max_capacity=6").Want(t, 0)
		time.Sleep(time.Minute)
		shows(t, s.get("capacity"), append(strings.Split(strings.Split(s.Run("capacity", "explain").Stdout, "\n\n")[0], "\n"), "has 3 data nodes, and wants 4")...)

		text := textOf(s.get("capacity?curve=spike&peak=30000&min=3"))
		command := regexp.MustCompile(`kvctl (capacity simulate .*)`).FindStringSubmatch(text)[1]
		summary := clitest.Decode(t, s.Run(append(strings.Fields(command), "-o", "json")...).Want(t, 0).Stdout)["summary"].(map[string]any)
		if want := fmt.Sprintf("would have %v to %v nodes", summary["least_nodes"], summary["most_nodes"]); !strings.Contains(text, want) {
			t.Errorf("the command of the page says %q:\n%s", want, text)
		}
		for query, want := range map[string]string{"peak=NaN": "want a number", "max=500": "up to 100 nodes", "min=9&max=4": "max_capacity", "min=1": "N=3", "target-cpu=much": `"much"`} {
			shows(t, s.get("capacity?curve=day&"+query), want)
		}
	})
}

func TestNamespaces(t *testing.T) {
	slow.Test(t)
	vault := sim.NewVault()
	simulate(t, sim.Config{Nodes: 3, Backups: func(string, string) (backup.Target, error) { return vault, nil }}, func(t *testing.T, s *site) {
		s.Run("namespace", "create", "orders", "--conditional", "--feed", "1h").Want(t, 0)
		s.Run("namespace", "create", "cache", "--n", "2", "--w", "one", "--r", "one").Want(t, 0)
		s.PutAll("a", "b", "c")
		s.Run("backup", "schedule", "/vault", "--every", "1h", "--except", "cache").Want(t, 0)
		time.Sleep(3 * time.Minute)
		s.Run("namespace", "create", "young").Want(t, 0)
		s.Run("namespace", "create", "jobs", "--redis").Want(t, 0)
		ctx, cancel := context.WithCancel(context.Background())
		c := s.Client()
		defer c.Close()
		var busy sync.WaitGroup
		defer busy.Wait()
		defer cancel()
		busy.Go(func() {
			for range c.Watch(ctx, client.Range{}, client.Namespace("orders")) {
			}
		})
		for range 2000 {
			if _, err := c.Get(ctx, []byte("a")); err != nil {
				t.Fatal(err)
			}
		}
		text := textOf(s.get("namespaces"))
		for _, want := range []string{
			`cache 0 0 B 2 writes wait for 1 replica, reads ask 1 replica, a read may miss recent writes left out\n`, `default 3 \d+ B 3 database 0 \d m( \d+ s)? ago\n`,
			`orders 0 0 B 3 conditional, a feed of 1h \d m( \d+ s)? ago 1\n`, `young .* ago, if it existed then`, `\na default \d`,
			`jobs 0 0 B 3 redis, a feed of 10m `,
		} {
			if !regexp.MustCompile(want).MatchString(text) {
				t.Errorf("no match for %s:\n%s", want, text)
			}
		}
		hides(t, s.get("namespaces?name=ord"), "cache")
		s.Crash("node3", sim.Kill)
		time.Sleep(10 * time.Second)
		shows(t, s.get("namespaces"), "may be too small, because 1 of 3 nodes did not answer: node3")
	})
}

// viewer is a page that is open.
type viewer struct {
	*httptest.ResponseRecorder
	leave func()
	ended chan struct{}
}

func (s *site) open(page string) *viewer {
	ctx, cancel := context.WithCancel(context.Background())
	v := &viewer{httptest.NewRecorder(), cancel, make(chan struct{})}
	go func() {
		defer close(v.ended)
		s.handler.ServeHTTP(v, httptest.NewRequestWithContext(ctx, "GET", "http://localhost/live/"+page, nil))
	}()
	synctest.Wait()
	return v
}

type event struct {
	Sections map[string]string
	PauseMs  int `json:"pause_ms"`
}

// close returns what the page was sent.
func (v *viewer) close(t *testing.T) (events []event) {
	v.leave()
	<-v.ended
	for data := range strings.SplitSeq(strings.TrimSpace(v.Body.String()), "\n\n") {
		var e event
		if err := json.Unmarshal([]byte(strings.TrimPrefix(data, "data: ")), &e); err != nil {
			t.Fatalf("%v: %s", err, data)
		}
		events = append(events, e)
	}
	return events
}

func TestAHundredViewers(t *testing.T) {
	slow.Test(t)
	simulate(t, sim.Config{Nodes: 3}, func(t *testing.T, s *site) {
		sentIn := func(d time.Duration) int64 {
			before := s.written.Load()
			time.Sleep(d)
			return s.written.Load() - before
		}
		if sent := sentIn(time.Minute); sent != 0 {
			t.Errorf("%d bytes were sent before anybody looked", sent)
		}
		viewers := []*viewer{s.open("ring")}
		time.Sleep(2500 * time.Millisecond)
		forOne := sentIn(12 * time.Second)
		for range 99 {
			viewers = append(viewers, s.open("ring"))
		}
		if forAll := sentIn(12 * time.Second); forOne == 0 || forAll > forOne*5/4 {
			t.Errorf("the cluster got %d bytes for one viewer, and %d for all", forOne, forAll)
		}
		for i, v := range viewers {
			events := v.close(t)
			shows(t, events[0].Sections["ring-verdict"], "every key has enough replicas")
			if crowded := i >= 32; crowded != (events[0].PauseMs > 0) || crowded != (len(events) == 1) || !crowded && len(events) < 12 {
				t.Errorf("viewer %d got %d events, and a pause of %d ms", i, len(events), events[0].PauseMs)
			}
			for _, e := range events[1:] {
				if len(e.Sections) > 0 {
					t.Errorf("viewer %d got sections again that have not changed: %v", i, e.Sections)
				}
			}
		}
		if events := s.open("now").close(t); events[0].PauseMs != 0 {
			t.Error("the places of those who left are not free")
		}
		time.Sleep(time.Minute)
		if sent := sentIn(time.Hour / 10); sent != 0 {
			t.Errorf("%d bytes were sent after all had left", sent)
		}
	})
}

func TestBudget(t *testing.T) {
	names, _ := filepath.Glob("static/*")
	templates, _ := filepath.Glob("templates/*")
	names = append(names, templates...)
	var all, compressed bytes.Buffer
	for _, name := range names {
		b, err := os.ReadFile(name)
		if err != nil {
			t.Fatal(err)
		}
		all.Write(b)
	}
	zip := gzip.NewWriter(&compressed)
	zip.Write(all.Bytes())
	zip.Close()
	t.Logf("%d files with %d bytes, %d compressed", len(names), all.Len(), compressed.Len())
	if len(names) < 9 || all.Len() > 60_000 || compressed.Len() > 20_000 {
		t.Error("want all files, and at most 60,000 and 20,000 bytes")
	}
	if foreign := regexp.MustCompile(`(src|href)="(https?:)?//|@import|url\(| style=`).Find(all.Bytes()); foreign != nil {
		t.Errorf("the policy of the pages forbids %s", foreign)
	}
}

func TestSettings(t *testing.T) {
	for s, want := range map[console.Settings]string{
		console.Defaults: "", {Console: "off", Grafana: "https://grafana.example/d/kvasir"}: "",
		{Console: "on", Data: "yes"}:                                     `console_data: "yes": want auto, on or off`,
		{Console: "on", Grafana: "https://admin:secret@grafana.example"}: "contains a password",
		{Console: "yes"}: `console: "yes": want on or off`, {Console: "on", Grafana: "javascript:alert(1)"}: "console_grafana",
	} {
		if err := s.Validate(); (err == nil) != (want == "") || !strings.Contains(fmt.Sprint(err), want) {
			t.Errorf("%+v: %v, want %q", s, err, want)
		}
	}
}
