package importexport_test

import (
	"context"
	"errors"
	"strings"
	"testing"
	"testing/iotest"
	"time"

	"github.com/kvasirdb/kvasir/client"
	"github.com/kvasirdb/kvasir/internal/cli"
	"github.com/kvasirdb/kvasir/internal/test/clitest"
	"github.com/kvasirdb/kvasir/internal/test/sim"
	kvv1 "github.com/kvasirdb/kvasir/proto/kvasir/kv/v1"
)

// redisIn runs commands in a namespace of one partition, and returns their replies.
func redisIn(t *testing.T, f *clitest.Cluster, namespace string, commands ...[]string) string {
	t.Helper()
	c := f.Client()
	defer c.Close()
	reply, err := c.Redis(t.Context(), client.RedisCall{Key: []byte("k"), Commands: commands, Writes: true}, client.Namespace(namespace))
	if err != nil {
		t.Fatal(err)
	}
	return string(reply)
}

// withLabels creates the namespace r with a hash, and with a text that looks like a label.
func withLabels(t *testing.T, f *clitest.Cluster, flags ...string) {
	f.Run(append([]string{"namespace", "create", "r", "--redis"}, flags...)...).Want(t, 0)
	time.Sleep(time.Minute) // virtual: the feed then reaches back before the writes
	redisIn(t, f, "r", []string{"hset", "hash", "a", "1", "b", "2"}, []string{"set", "text", "(list of 3)"})
}

func TestLabelsOnlyOnRequest(t *testing.T) {
	clitest.Simulate(t, sim.Config{Nodes: 1, Reporting: 1}, func(t *testing.T, f *clitest.Cluster) {
		withLabels(t, f, "--reporting", "degrade")
		before := time.Now().Add(-10 * time.Second).Format(time.RFC3339)
		time.Sleep(10 * time.Second)
		reads := [][]string{{"scan"}, {"report", "scan"}, {"watch", "--from", "start", "--until", "+1s"}, {"watch", "--from", before, "--until", "now"}}
		for _, args := range reads {
			f.Run(append(args, "-n", "r", "-o", "json")...).Want(t, 0, `"type":"hash"`, `"type":"string"`)
		}
		clitest.Intercept(f, func(r *kvv1.ScanRequest) error { r.Labels = false; return nil })
		clitest.Intercept(f, func(r *kvv1.WatchRequest) error { r.Labels = false; return nil })
		clitest.Intercept(f, func(r *kvv1.ReportRequest) error { r.Query.GetRows().Labels = false; return nil })
		for _, args := range reads {
			f.Run(append(args, "-n", "r")...).Want(t, 2, `key "hash" has a collection`, "set labels in the request")
			f.Run(append(args, "-n", "r", "--keys-only")...).Want(t, 0)
			f.Run(append(args, "-n", "r", "--prefix", "text")...).Want(t, 0)
		}
	})
}

func TestTheClientTellsLabels(t *testing.T) {
	clitest.Simulate(t, sim.Config{Nodes: 1}, func(t *testing.T, f *clitest.Cluster) {
		withLabels(t, f)
		ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
		defer cancel()
		c, in := f.Client(), client.Namespace("r")
		defer c.Close()
		m, err := c.Mirror(ctx, client.Range{}, in)
		if err != nil {
			t.Fatal(err)
		}
		defer m.Close()
		scanned := f.Records("r")
		for key, want := range map[string]string{"hash": "hash", "text": ""} {
			mirrored, _ := m.Get([]byte(key))
			_, err := c.Put(ctx, []byte(key), nil, in, client.IfAbsent())
			if e, _ := errors.AsType[*client.Error](err); scanned[key].Type != want || mirrored.Type != want || e.Present.Type != want {
				t.Errorf("%s: a scan says %q, a mirror %q and a conflict %q", key, scanned[key].Type, mirrored.Type, e.Present.Type)
			}
		}
		if err := c.Restore(ctx, []client.Record{scanned["hash"]}); !errors.Is(err, client.ErrInvalidArgument) {
			t.Errorf("a label is restored: %v", err)
		}
		f.Run("scan", "-n", "r", "-o", "json").Want(t, 0, `"type":"hash"`)
		f.Run("export", "-n", "r", "--format", "jsonl").Want(t, 0, `"members":[`, `"value":"(list of 3)"`)
	})
}

// imported runs an import of a text from a pipe.
func imported(f *clitest.Cluster, text string, args ...string) clitest.Ran {
	return f.RunWith(func(a *cli.App) { a.Stdin = iotest.OneByteReader(strings.NewReader(text)) }, append([]string{"import", "-"}, args...)...)
}

func TestALabelIsNeverImported(t *testing.T) {
	clitest.Simulate(t, sim.Config{Nodes: 1}, func(t *testing.T, f *clitest.Cluster) {
		withLabels(t, f)
		for _, c := range []struct{ from, flags string }{
			{"scan -o json", ""}, {"scan -o json", "--labels-as-text"}, {"scan -o json", "--key-field key --value-field value"}, {"scan", ""},
			{"get hash text -o json", ""}, {"get hash text", ""}, {"watch --from start --until +1s -o json", "--key-field key --value-field value"},
		} {
			out := f.Run(strings.Fields(c.from+" -n r")...).Want(t, 0).Stdout
			imported(f, out, strings.Fields(c.flags+" -n r")...).Want(t, 1, `key "hash" has`, "kvctl export --format jsonl")
		}
		imported(f, `{"key":"hash","value":"(hash of 2)"}`, "-n", "r").Want(t, 1, "--labels-as-text") // of an older version
		imported(f, f.Run("scan", "-n", "r", "-o", "yaml").Stdout).Want(t, 2, "YAML")
		if f.Records("r")["hash"].Type != "hash" {
			t.Error("the hash is destroyed")
		}
		for from, flags := range map[string]string{"scan -o json": "", "export --format jsonl": "", "export --format parquet": "", "export": "--labels-as-text"} {
			imported(f, f.Run(strings.Fields(from+" -n r --prefix text")...).Stdout, strings.Fields(flags)...).Want(t, 0, "1 key stored")
		}

		clitest.Intercept(f, func(*kvv1.RedisRequest) error { redisIn(t, f, "r", []string{"set", "hash", "later"}); return nil })
		f.Run("export", "-n", "r", "--format", "jsonl").Want(t, 0, `{"key":"hash","type":"hash","members":[["a","1"],["b","2"]]}`)
		redisIn(t, f, "r", []string{"del", "hash"}, []string{"hset", "hash", "a", "1"})
		f.Run("export", "-n", "r", "--format", "jsonl", "--no-snapshot").Want(t, 0, `{"key":"hash","value":"later"}`)
	})
}

func TestAScanIsImportedExactlyOrRefused(t *testing.T) {
	clitest.Simulate(t, sim.Config{Nodes: 1}, func(t *testing.T, f *clitest.Cluster) {
		f.Run("namespace", "create", "brief", "--ttl", "1h").Want(t, 0)
		f.PutAll("a", "b", "c")
		for _, value := range []string{"\xff", "two\nlines", `"quoted"`} {
			f.Run("put", "z", value, "--ttl", "1d").Want(t, 0)
			lines := f.Run("scan").Want(t, 0, "do not say when records expire").Stdout
			imported(f, lines, "-n", "brief").Want(t, 1, "line 4: a cell has quotes and backslashes")
			f.Run("import", clitest.File(t, lines), "-n", "brief").Want(t, 2, "--quotes off")
			imported(f, f.Run("scan", "-o", "json").Stdout, "-n", "brief").Want(t, 0)
			if got := f.Records("brief"); string(got["z"].Value) != value || time.Until(got["z"].ExpiresAt) < 23*time.Hour || !got["a"].ExpiresAt.IsZero() {
				t.Errorf("%q: %v", value, got)
			}
		}
		f.Run("export", "-n", "brief", "--prefix", "a").Want(t, 1, "will never expire")
	})
}

func TestAnExportedTableIsNotMisread(t *testing.T) {
	clitest.Simulate(t, sim.Config{Nodes: 1}, func(t *testing.T, f *clitest.Cluster) {
		for key, value := range map[string]string{"k": "a\tb", "k\tl": "v", "k,l": "\"a\"\tb", "lines": "a\r\nb"} {
			f.Run("put", key, value).Want(t, 0)
			table := f.Run("export", "--format", "csv").Stdout
			f.Clear()
			f.Run("import", clitest.File(t, table)).Want(t, 0)
			if got := f.Values("default"); got[key] != value {
				t.Errorf("%q is read as %q", table, got)
			}
			f.Clear()
		}
		f.Run("put", "k", `{"a":1}`).Want(t, 0)
		imported(f, f.Run("export").Stdout).Want(t, 2, "use --header")
	})
}
