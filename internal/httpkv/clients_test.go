package httpkv_test

import (
	"bufio"
	"bytes"
	"cmp"
	"context"
	"encoding/hex"
	"encoding/json"
	"errors"
	"fmt"
	"net/http"
	"net/http/httptest"
	"net/http/httputil"
	"net/url"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/kvasirdb/kvasir/client"
	"github.com/kvasirdb/kvasir/internal/sim/loopback"
)

// languages have the file of their client, and the shell command that makes the calls of client/cases.jsonl with it.
var languages = []struct{ name, program, file, command string }{
	{"python", "python3", "kvasir.py", "exec python3 -B cases.py"},
	{"javascript", "node", "kvasir.mjs", "exec node cases.mjs"},
	{"java", "javac", "Kvasir.java", `javac -J-XX:TieredStopAtLevel=1 -d "$OUT" *.java && exec java -XX:TieredStopAtLevel=1 -cp "$OUT" Cases`},
}

func needs(t *testing.T, program string) {
	if _, err := exec.LookPath(program); err != nil {
		t.Skipf("%v: make lint installs it", err)
	}
}

func TestClientsAreSmall(t *testing.T) {
	for _, l := range languages {
		text, err := os.ReadFile(filepath.Join("../../client", l.name, l.file))
		if lines := bytes.Count(text, []byte("\n")); err != nil || lines > 300 {
			t.Errorf("%s has %d lines, want at most 300: %v", l.file, lines, err)
		}
	}
}

// TestClients makes the calls of client/cases.jsonl in each language, while replies are lost, a node is paused and one is killed.
// In that file, keys and values are escaped as in a URL, and in an answer they stand between < and >.
func TestClients(t *testing.T) {
	t.Parallel()
	cases, err := os.ReadFile("../../client/cases.jsonl")
	must(t, err)
	b := &bench{cluster: start(t, 3, false), secured: start(t, 1, true)}
	b.token = b.secured.addClerk(t)
	b.db, err = client.New(t.Context(), []string{b.nodes[2].ClientAddr}, client.WithPatience(time.Minute), client.WithTimeout(time.Minute))
	must(t, err)
	defer b.db.Close()
	node1, err := url.Parse(b.url(0))
	must(t, err)
	forward := httputil.NewSingleHostReverseProxy(node1)
	proxy := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if b.losing.Load() && r.Method != http.MethodGet {
			forward.ServeHTTP(httptest.NewRecorder(), r)
			panic(http.ErrAbortHandler)
		}
		forward.ServeHTTP(w, r)
	}))
	defer proxy.Close()
	b.endpoints = map[any]any{
		"node1": b.nodes[0].HTTPAddr, "node2": b.nodes[1].HTTPAddr, "node3": b.url(2), "proxy": proxy.URL, "secure": b.secured.url(0),
		"closed": loopback.Addresses(t, 1)[0],
	}
	for _, l := range languages {
		t.Run(l.name, func(t *testing.T) {
			needs(t, l.program)
			b.prepare(t, l.name)
			ctx, cancel := context.WithTimeout(t.Context(), 3*time.Minute)
			defer cancel()
			cmd := exec.CommandContext(ctx, "sh", "-c", l.command)
			var stderr bytes.Buffer
			cmd.Dir, cmd.Stderr = filepath.Join("../../client", l.name), &stderr
			cmd.Env = append(os.Environ(), "OUT="+t.TempDir(), "SSL_CERT_FILE="+b.secured.admin.CA, "NODE_EXTRA_CA_CERTS="+b.secured.admin.CA)
			in, err := cmd.StdinPipe()
			must(t, err)
			out, err := cmd.StdoutPipe()
			must(t, err)
			must(t, cmd.Start())
			defer func() {
				in.Close()
				if err := cmd.Wait(); err != nil || t.Failed() {
					t.Errorf("%v: %s", err, &stderr)
				}
			}()
			answers := bufio.NewScanner(out)
			for line := range bytes.Lines(cases) {
				var c object
				must(t, json.Unmarshal(line, &c))
				b.disturb(t, c["before"])
				must(t, json.NewEncoder(in).Encode(b.converted(t, c)))
				b.disturb(t, c["meanwhile"])
				answers.Scan()
				b.losing.Store(false)
				want := quoted.ReplaceAllStringFunc(c["want"].(string), func(s string) string { return "<" + inHex(t, s[1:len(s)-1]) + ">" })
				if got := answers.Text(); got != want {
					t.Fatalf("%sis answered with %.200q, want %q (%v)", line, got, want, answers.Err())
				}
			}
		})
	}
}

var quoted = regexp.MustCompile(`<[^>]*>`)

func inHex(t *testing.T, escaped string) string {
	text, err := url.PathUnescape(escaped)
	must(t, err)
	return hex.EncodeToString([]byte(text))
}

// bench is what the cases run against.
type bench struct {
	*cluster
	secured   *cluster
	token     string
	db        *client.Client
	endpoints map[any]any
	// losing makes the proxy pass writes on, and lose their replies.
	losing atomic.Bool
	// language is the end of the names of namespaces.
	language string
}

func (b *bench) prepare(t *testing.T, language string) {
	b.up(t)
	b.language = language
	b.kvctl(t, "namespace", "create", "shop-"+language, "--conditional", "--feed", "1h")
	b.kvctl(t, "namespace", "create", "plain-"+language)
	many := make([]client.Operation, 200)
	for i := range many {
		many[i].Key = fmt.Appendf(nil, "many/%03d", i)
	}
	_, err := b.db.Batch(t.Context(), many, client.Namespace("plain-"+language))
	must(t, err)
}

// converted returns a case as the programs take it.
func (b *bench) converted(t *testing.T, c object) object {
	for name, v := range c {
		switch name {
		case "key", "value", "prefix":
			if c[name] = inHex(t, v.(string)); name == "value" && c["repeat"] != nil {
				c[name] = strings.Repeat(c[name].(string), int(c["repeat"].(float64)))
			}
		case "operations":
			for _, op := range list(v) {
				b.converted(t, op.(object))
			}
		case "token":
			c[name] = b.token
		}
	}
	if endpoints := list(c["endpoints"]); endpoints != nil {
		if endpoints[0] != "secure" {
			c["namespace"] = c["namespace"].(string) + "-" + b.language
		}
		for i, name := range endpoints {
			endpoints[i] = b.endpoints[name]
		}
		c["timeout"] = cmp.Or(c["timeout"], any(60_000))
	}
	return c
}

func (b *bench) disturb(t *testing.T, how any) {
	switch how {
	case nil:
	case "lose replies":
		b.losing.Store(true)
	case "pause node1":
		must(t, b.Pause(t.Context(), "node1"))
		t.Cleanup(func() { _ = b.Resume(context.Background(), "node1") }) // unless a case has
	case "resume node1":
		must(t, b.Resume(t.Context(), "node1"))
		b.eventually(t, 200, "GET /v1/kv/plain-"+b.language+"/late?r=all")
	case "kill node2": // while the client counts there
		for range 10_000 {
			v, err := b.db.Get(t.Context(), []byte("visits"), client.Namespace("shop-"+b.language))
			if err != nil && !errors.Is(err, client.ErrUnavailable) || len(v.Value) > 1 {
				break
			}
		}
		must(t, b.Kill(t.Context(), "node2"))
	default:
		t.Fatalf("unknown disturbance %v", how)
	}
}

// block is a block of a page. A comment before it may name the file in which a reader saves it.
var block = regexp.MustCompile("(?s)(?:<!-- (not tested|save as [^ ]+)[^\n]*-->\n)?```(\\w+)\n(.*?)```")

// The first ten minutes in each language run as they stand there, and print what the page says. That is the same on all pages.
func TestFirstTenMinutes(t *testing.T) {
	t.Parallel()
	c := start(t, 1, false)
	root, err := filepath.Abs("../..")
	must(t, err)
	var common string
	for page, program := range map[string]string{"go": "go", "python": "python3", "javascript": "node", "java": "javac", "curl": "jq"} {
		t.Run(page, func(t *testing.T) {
			needs(t, program)
			text, err := os.ReadFile(filepath.Join(root, "docs/start", page+".md"))
			must(t, err)
			dir, script, want := t.TempDir(), "set -e\n", ""
			here := strings.NewReplacer("127.0.0.1:7400", c.nodes[0].ClientAddr, "127.0.0.1:7405", c.nodes[0].HTTPAddr,
				"127.0.0.1:7410", c.nodes[0].ClientAddr, "127.0.0.1:7415", c.nodes[0].HTTPAddr, "shop", "shop-"+page,
				"bin/kvctl", "env "+strings.Join(c.environment(t), " ")+" "+c.bin+"/kvctl", " client/", " "+root+"/client/", "go run ", "go -C "+root+" run "+dir+"/")
			for _, m := range block.FindAllStringSubmatch(string(text), -1) {
				switch file, saved := strings.CutPrefix(m[1], "save as "); {
				case saved:
					must(t, os.WriteFile(filepath.Join(dir, file), []byte(here.Replace(m[3])), 0o600))
				case m[1] == "" && m[2] == "sh":
					script += here.Replace(m[3])
				case m[2] == "text":
					want = m[3]
				}
			}
			ctx, cancel := context.WithTimeout(t.Context(), 5*time.Minute)
			defer cancel()
			cmd := exec.CommandContext(ctx, "bash", "-c", script)
			cmd.Dir, cmd.WaitDelay = dir, time.Second
			out, err := cmd.CombinedOutput()
			if common = cmp.Or(common, want); err != nil || want == "" || want != common || !strings.HasSuffix(string(out), "\n"+want) {
				t.Errorf("%v: it prints\n%s\nThe page says\n%s\nOther pages say\n%s", err, out, want, common)
			}
		})
	}
}
