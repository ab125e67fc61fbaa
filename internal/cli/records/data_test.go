package records_test

import (
	"encoding/json"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"go.yaml.in/yaml/v3"

	"github.com/kvasirdb/kvasir/internal/cli"
	"github.com/kvasirdb/kvasir/internal/cli/terminal"
	"github.com/kvasirdb/kvasir/internal/core/record"
	"github.com/kvasirdb/kvasir/internal/test/clitest"
	"github.com/kvasirdb/kvasir/internal/test/sim"
	kvv1 "github.com/kvasirdb/kvasir/proto/kvasir/kv/v1"
)

func TestPutGetDel(t *testing.T) {
	clitest.Simulate(t, sim.Config{Nodes: 3}, testPutGetDel)
}

func testPutGetDel(t *testing.T, f *clitest.Cluster) {
	r := f.Run("put", "greeting", "hello").Want(t, 0, "2 of 3 replicas acknowledged, 2 needed")
	if strings.Count(r.Stdout, "\n") != 1 || r.Stderr != "" {
		t.Errorf("put said %q and %q", r.Stdout, r.Stderr)
	}
	if r := f.Run("get", "greeting").Want(t, 0); r.Stdout != "hello" || r.Stderr != "" {
		t.Errorf("get wrote %q and %q", r.Stdout, r.Stderr)
	}
	if r := f.RunWith(func(a *cli.App) { a.Terminal = true }, "get", "greeting").Want(t, 0); r.Stdout != "hello\n" {
		t.Errorf("get wrote %q to a terminal", r.Stdout)
	}
	if r := f.Run("get", "greeting", "--replica", "node2").Want(t, 0); r.Stdout != "hello" {
		t.Errorf("get --replica wrote %q", r.Stdout)
	}
	f.Run("del", "greeting").Want(t, 0, "acknowledged")
	f.Run("get", "greeting").Want(t, 3, `kvctl: there is no key "greeting"`)
	f.Run("delete", "greeting").Want(t, 0, "acknowledged")
	f.Run("rm", "greeting").Want(t, 0, "acknowledged")
	f.Run("get", "greeting", "--replica", "nobody").Want(t, 3, "nobody")
	f.Run("get", "greeting", "-n", "nope").Want(t, 3, `there is no namespace "nope"`)
	// Only the replica that is named counts.
	f.Run("put", "greeting", "hello").Want(t, 0)
	f.Crash("node2", sim.Kill)
	f.Run("get", "greeting", "--replica", "node2", "--timeout", "1s").Want(t, 4, f.Endpoints()[1]+" is not reachable")
	f.Run("get", "greeting", "--replica", "node1").Want(t, 0, "hello")
}

func TestPutFlags(t *testing.T) {
	clitest.Simulate(t, sim.Config{Nodes: 3}, testPutFlags)
}

func testPutFlags(t *testing.T, f *clitest.Cluster) {
	puts := clitest.Requests[*kvv1.PutRequest](f)
	f.Run("put", "k", "v", "-w", "40%", "--ttl", "1d").Want(t, 0)
	f.Run("put", "k", "v", "-w", "all").Want(t, 0, "3 of 3")
	if p := puts()[0]; p.GetWriteQuorum() != "40%" || p.GetTtlMs() != 86_400_000 || p.GetNamespace() != "default" {
		t.Errorf("put sent %v", p)
	}
}

func TestPutForEver(t *testing.T) {
	clitest.Simulate(t, sim.Config{Nodes: 1}, testPutForEver)
}

func testPutForEver(t *testing.T, f *clitest.Cluster) {
	puts := clitest.Requests[*kvv1.PutRequest](f)
	f.Run("put", "k", "v", "--ttl", "never").Want(t, 0)
	if p := puts()[0]; p.GetTtlMs() != record.NeverExpires {
		t.Errorf("put sent %v", p)
	}
}

func TestPutFile(t *testing.T) {
	clitest.Simulate(t, sim.Config{Nodes: 3}, testPutFile)
}

func testPutFile(t *testing.T, f *clitest.Cluster) {
	file := filepath.Join(t.TempDir(), "value")
	content := "\xff\x00 not text\n"
	if err := os.WriteFile(file, []byte(content), 0o600); err != nil {
		t.Fatal(err)
	}
	f.Run("put", "k", "--file", file).Want(t, 0)
	if r := f.Run("get", "k").Want(t, 0); r.Stdout != content {
		t.Errorf("get wrote %q", r.Stdout)
	}
	f.RunWith(func(a *cli.App) { a.Stdin = strings.NewReader("from stdin") }, "put", "k", "-f", "-").Want(t, 0)
	if r := f.Run("get", "k").Want(t, 0); r.Stdout != "from stdin" {
		t.Errorf("get wrote %q", r.Stdout)
	}
	f.Run("put", "k", "").Want(t, 0)
	if r := f.Run("get", "k").Want(t, 0); r.Stdout != "" {
		t.Errorf("get wrote %q", r.Stdout)
	}
	f.Run("put", "k", "v", "--file", file).Want(t, 2, "--file")
	f.Run("put", "k").Want(t, 2, "VALUE is missing")
	f.Run("put", "k", "--file", file+"?").Want(t, 2, "--file", "no such file")
	f.Run("put", "k", strings.Repeat("x", 2<<20)).Want(t, 2, "the limit is 1048576")
}

func TestDataDocuments(t *testing.T) {
	clitest.Simulate(t, sim.Config{Nodes: 3}, testDataDocuments)
}

func testDataDocuments(t *testing.T, f *clitest.Cluster) {
	top := f.Topology()
	put := clitest.Decode(t, f.Run("put", "k", "v", "-o", "json").Want(t, 0).Stdout)
	if _, by, _ := strings.Cut(put["version"].(string), "@"); put["coordinator"] != "node"+by {
		t.Errorf("%v has coordinated version %v", put["coordinator"], put["version"])
	}
	if put["n"] != 3.0 || put["needed"] != 2.0 || put["strength"] != "strong" || put["epoch"] != float64(top.Epoch) || put["trace"] != nil {
		t.Errorf("put: %v", put)
	}
	get := clitest.Decode(t, f.Run("get", "k", "-o", "json").Want(t, 0).Stdout)
	if get["key"] != "k" || get["value"] != "v" || get["version"] != put["version"] || get["receipt"].(map[string]any)["vnode"] != float64(top.VnodeOf(nil, []byte("k"))) {
		t.Errorf("get: %v", get)
	}
	f.Run("put", "\xff", "\xfe").Want(t, 0)
	get = clitest.Decode(t, f.Run("get", "\xff", "-o", "json").Want(t, 0).Stdout)
	if get["key_base64"] != "/w==" || get["value_base64"] != "/g==" || get["key"] != nil || get["value"] != nil {
		t.Errorf("get: %v", get)
	}
	var y map[string]any
	if err := yaml.Unmarshal([]byte(f.Run("get", "k", "-o", "yaml").Want(t, 0).Stdout), &y); err != nil || y["value"] != "v" {
		t.Errorf("yaml: %v, %v", y, err)
	}
}

func TestErrorsForPrograms(t *testing.T) {
	clitest.Simulate(t, sim.Config{Nodes: 3}, testErrorsForPrograms)
}

func testErrorsForPrograms(t *testing.T, f *clitest.Cluster) {
	for _, c := range []struct {
		args        string
		exit        int
		code, texts string
	}{
		{"get k", 3, "NotFound", "there is no key"},
		{"get k -n nope", 3, "NotFound", "NAMESPACE_NOT_FOUND"},
		{"get k -r 0%", 2, "InvalidArgument", "-r"},
		{"get k --bogus", 2, "InvalidArgument", "--bogus"},
		{"get", 2, "InvalidArgument", "KEY is missing"},
		{"nonsense", 2, "InvalidArgument", "nonsense"},
		{"namespace nonsense", 2, "InvalidArgument", "nonsense"},
		{"put k v extra", 2, "InvalidArgument", "extra"},
		{"namespace create default", 1, "AlreadyExists", "NAMESPACE_EXISTS"},
		{"namespace create x --n 5", 1, "FailedPrecondition", `"data_nodes":"3"`},
		{"namespace set default --if-changed-epoch 99 --hints off", 5, "Aborted", "NAMESPACE_CHANGED"},
		{"node status nobody", 3, "NotFound", "nobody"},
		{"get k --timeout 50ms --endpoints 127.0.0.1:1", 4, "Unavailable", "no cluster answers: 127.0.0.1:1 refuses connections"},
		{"health --endpoints 127.0.0.1:1", 4, "Unavailable", "no cluster answers: 127.0.0.1:1 refuses connections"},
	} {
		for _, flag := range []string{"--output=json", "-ojson", "-o=json", "-oyaml"} {
			r := f.Run(append(strings.Fields(c.args), flag)...).Want(t, c.exit, c.texts)
			if got := clitest.Decode(t, r.Stderr); got["code"] != c.code || got["message"] == "" || got["details"] == nil {
				t.Errorf("%s %s: stderr is %s, want code %s", c.args, flag, r.Stderr, c.code)
			}
			if r.Stdout != "" {
				t.Errorf("%s %s: stdout is %q", c.args, flag, r.Stdout)
			}
		}
		r := f.Run(strings.Fields(c.args)...).Want(t, c.exit)
		if !strings.HasPrefix(r.Stderr, "kvctl: ") {
			t.Errorf("%s: stderr is %q", c.args, r.Stderr)
		}
	}
}

func TestUnavailable(t *testing.T) {
	clitest.Simulate(t, sim.Config{Nodes: 3}, testUnavailable)
}

func testUnavailable(t *testing.T, f *clitest.Cluster) {
	f.Stop("node2")
	time.Sleep(10 * time.Second) // the others have noticed
	f.Run("put", "k", "v").Want(t, 0)
	r := f.Run("put", "k", "v", "-w", "all", "--timeout", "1s", "-o", "json").Want(t, 4, "2 of 3 replicas are live")
	if d := clitest.Decode(t, r.Stderr)["details"].(map[string]any); d["needed"] != "3" || d["reason"] != "NOT_ENOUGH_REPLICAS" {
		t.Errorf("details %v", d)
	}
}

// TestBadFlags: what is wrong with a flag is said with the flag's name.
func TestBadFlags(t *testing.T) {
	for _, c := range []struct{ args, want string }{
		{"put k v -w 0%", "-w"},
		{"put k v -w 101%", "-w"},
		{"put k v -w -1", "-w"},
		{"put k v -w abc", "-w"},
		{"put k v -w=", "-w"},
		{"put k v --ttl 0s", "--ttl"},
		{"put k v --ttl soon", "or never"},
		{"put k v --ttl 1500us", "--ttl"},
		{"put k v --timeout 0s", "--timeout"},
		{"put k v -n bad/name", "--namespace"},
		{"get k --read-repair maybe", "--read-repair"},
		{"get k --replica node1 -r one", "--replica"},
		{"get k --replica node1 --trace", "--trace"},
		{"get k -o xml", "--output"},
		{"get k -w 2", "'w' in -w"},
		{"get k --context nope", "--context"},
		{"get k --endpoints nope", "--endpoints"},
		{"scan --limit -1", "--limit"},
		{"scan --limit x", `--limit "x": want a whole number`},
		{"dev --nodes five", `--nodes "five": want a whole number`},
		{"dev --detach=maybe", `--detach "maybe": want true or false`},
		{"namespace create x --n 0", "--n"},
		{"namespace create x --n 16", "--n"},
		{"namespace create x --repair-chance 1.5", "--repair-chance"},
		{"namespace create x --repair-chance NaN", "--repair-chance"},
		{"namespace create x --hints maybe", "--hints"},
		{"namespace create x --audit reads", "--audit"},
		{"namespace create x --ttl -1s", "--ttl"},
		{"namespace set x", "--hints"},
		{"namespace drop x", "--yes"},
		{"import f --format csv --key-field id", "--key-field"},
		{"import f --format csv --value-as json", "--header"},
		{"import f --format csv --value-column 1", "must be in different columns"},
		{"import f --value-field id", "--key-field"},
		{"import f --separator ab", "--separator"},
		{"import f --quotes maybe", "--quotes"},
		{"export --format tsv --expires", "--expires"},
		{"export --format csv --value-as json", "--value-as"},
		{"import f --format xml", "--format"},
		{"import f --format tsv --key-column 0", "--key-column"},
		{"import f --format tsv --key-column name", "--key-column"},
		{"import f --format jsonl --header", "--header"},
		{"export --format tsv --key-column name", "--key-column"},
		{"export --format csv --header a,b --key-column c", "--key-column"},
		{"export --format csv --header a,b --key-column 3", "--key-column"},
		{"export --format csv --header a,a --key-column a", "--key-column"},
		{"cluster status --watch -o json", "--watch"},
	} {
		r := clitest.Run(t, func(*cli.App) {}, strings.Fields(c.args)...)
		if r.Code != 2 || !strings.Contains(r.Stderr, c.want) || r.Stdout != "" {
			t.Errorf("%s: exit code %d, want 2 and %q in %s%s", c.args, r.Code, c.want, r.Stdout, r.Stderr)
		}
	}
}

// wideTrace is the course of a put to two of five replicas, one of which is paused.
func wideTrace() []*kvv1.TraceEvent {
	type k = kvv1.TraceEvent_Kind
	var out []*kvv1.TraceEvent
	for _, e := range []struct {
		at           uint64
		kind         k
		node, detail string
	}{
		{0, kvv1.TraceEvent_KIND_RECEIVED, "", "put of a key in vnode 5 of namespace wide: W=2 of N=5"},
		{80, kvv1.TraceEvent_KIND_SENT, "node1", ""},
		{85, kvv1.TraceEvent_KIND_SENT, "node2", ""},
		{90, kvv1.TraceEvent_KIND_SENT, "node3", ""},
		{95, kvv1.TraceEvent_KIND_SENT, "node4", ""},
		{99, kvv1.TraceEvent_KIND_SENT, "node5", ""},
		{640, kvv1.TraceEvent_KIND_ACKNOWLEDGED, "node1", ""},
		{910, kvv1.TraceEvent_KIND_ACKNOWLEDGED, "node3", ""},
		{912, kvv1.TraceEvent_KIND_QUORUM_REACHED, "", "2 of 5 slots"},
		{950, kvv1.TraceEvent_KIND_ANSWERED, "", "version 1772366400000.1@1, 2 of 5 slots have it"},
		{1200, kvv1.TraceEvent_KIND_LATE, "node2", "acknowledged after the answer"},
		{1850, kvv1.TraceEvent_KIND_LATE, "node4", "acknowledged after the answer"},
		{1_501_000, kvv1.TraceEvent_KIND_FAILED, "node5", "node5 does not answer"},
		{1_501_400, kvv1.TraceEvent_KIND_HINT, "node5", "a hint is kept for it"},
	} {
		out = append(out, &kvv1.TraceEvent{AtUs: e.at, Kind: e.kind, Node: e.node, Detail: e.detail})
	}
	return out
}

func TestTrace(t *testing.T) {
	clitest.Simulate(t, sim.Config{Nodes: 5}, testTrace)
}

func testTrace(t *testing.T, f *clitest.Cluster) {
	f.Run("namespace", "create", "wide", "--n", "5").Want(t, 0)
	// Times, versions, the coordinator and how many replicas were in time differ from run to run, so the answers get fixed ones.
	traced := func(events []*kvv1.TraceEvent) {
		clitest.Alter(f, func(r *kvv1.TraceResponse) error { r.Events = events; return nil })
	}
	fix := func(r *kvv1.Receipt, counter uint64) error {
		r.Coordinator, r.Vnode, r.Epoch, r.Version = "node1", 5, 8, &kvv1.Version{Timestamp: 1772366400000<<16 + counter, Incarnation: 1}
		r.Acknowledged = min(r.GetAcknowledged(), r.GetNeeded())
		return nil
	}
	clitest.Alter(f, func(r *kvv1.PutResponse) error { return fix(r.GetReceipt(), 1) })
	clitest.Alter(f, func(r *kvv1.GetResponse) error { return fix(r.GetReceipt(), 2) })
	traced(wideTrace())
	r := f.Run("put", "k", "v", "-n", "wide", "-w", "40%", "--trace").Want(t, 0)
	clitest.Golden(t, "put-trace", r.Stdout)
	if r.Stderr != "" {
		t.Errorf("stderr is %q", r.Stderr)
	}
	doc := clitest.Decode(t, f.Run("put", "k", "v", "-n", "wide", "-w", "40%", "--trace", "-o", "json").Want(t, 0).Stdout)
	events := doc["trace"].([]any)
	if e := events[8].(map[string]any); len(events) != 14 || e["kind"] != "quorum_reached" || e["at_ms"] != 0.912 || e["node"] != "node1" || doc["trace_complete"] != true || doc["n"] != 5.0 {
		t.Errorf("document %v", doc)
	}
	traced([]*kvv1.TraceEvent{
		{AtUs: 0, Kind: kvv1.TraceEvent_KIND_RECEIVED, Detail: "get of a key in vnode 5 of namespace wide: R=2 of N=5"},
		{AtUs: 800, Kind: kvv1.TraceEvent_KIND_REPLIED, Node: "node1", Detail: "value 1772366400000.2@1"},
		{AtUs: 900, Kind: kvv1.TraceEvent_KIND_STALE, Node: "node2", Detail: "has not 1772366400000.2@1"},
		{AtUs: 950, Kind: kvv1.TraceEvent_KIND_REPAIR, Node: "node2", Detail: "is sent 1772366400000.2@1"},
	})
	r = f.Run("get", "k", "-n", "wide", "-r", "2", "--trace").Want(t, 0)
	if r.Stdout != "v" {
		t.Errorf("stdout is %q", r.Stdout)
	}
	clitest.Golden(t, "get-trace", r.Stderr)
}

func TestScan(t *testing.T) {
	clitest.Simulate(t, sim.Config{Nodes: 3}, testScan)
}

func testScan(t *testing.T, f *clitest.Cluster) {
	if r := f.Run("scan", "-o", "json").Want(t, 0); r.Stdout != "[]\n" {
		t.Errorf("an empty scan is %q", r.Stdout)
	}
	if r := f.Run("scan", "-o", "yaml").Want(t, 0); r.Stdout != "[]\n" {
		t.Errorf("an empty scan is %q", r.Stdout)
	}
	for _, k := range []string{"a", "b/1", "b/2", "b/3", "b/4", "c\n"} {
		f.Run("put", k, "value of "+k).Want(t, 0)
	}
	for _, c := range []struct{ args, want string }{
		{"scan --keys-only", "a\nb/1\nb/2\nb/3\nb/4\n\"c\\n\"\n"},
		{"scan --prefix b/ --start b/2 --limit 2", "b/2\tvalue of b/2\nb/3\tvalue of b/3\n"},
		{"scan --start c", "\"c\\n\"\t\"value of c\\n\"\n"},
	} {
		if r := f.Run(strings.Fields(c.args)...).Want(t, 0); r.Stdout != c.want {
			t.Errorf("%s: %q, want %q", c.args, r.Stdout, c.want)
		}
	}
	for _, format := range []string{"json", "yaml"} {
		var docs []map[string]any
		if err := yaml.Unmarshal([]byte(f.Run("scan", "-o", format).Want(t, 0).Stdout), &docs); err != nil || len(docs) != 6 || docs[5]["key"] != "c\n" || docs[0]["value"] != "value of a" {
			t.Errorf("%s: %v, %v", format, docs, err)
		}
	}
	r := f.Run("scan", "--keys-only", "--limit", "1", "-o", "json").Want(t, 0)
	var docs []map[string]any
	if err := json.Unmarshal([]byte(r.Stdout), &docs); err != nil || len(docs) != 1 || docs[0]["value"] != nil {
		t.Errorf("%s: %v", r.Stdout, err)
	}
	f.Run("scan", "-n", "nope").Want(t, 3, "nope")
}

// Several keys are written like the records of a scan, and those without a value are named.
func TestGetSeveral(t *testing.T) {
	clitest.Simulate(t, sim.Config{Nodes: 3}, testGetSeveral)
}

func testGetSeveral(t *testing.T, f *clitest.Cluster) {
	f.Run("put", "a", "1").Want(t, 0)
	f.Run("put", "b", "2").Want(t, 0)
	if r := f.Run("get", "b", "a").Want(t, 0); r.Stdout != "b\t2\na\t1\n" {
		t.Errorf("got %q", r.Stdout)
	}
	if r := f.Run("get", "x", "a", "y").Want(t, terminal.ExitNotFound, "there is no key x", "there is no key \"y\""); r.Stdout != "a\t1\n" {
		t.Errorf("got %q", r.Stdout)
	}
	f.Run("get", "node", "node1").Want(t, terminal.ExitNotFound, "to see the node, type `kvctl node status node1`")
	f.Run("get", "a", "b", "--trace").Want(t, terminal.ExitUsage, "one KEY")
}
