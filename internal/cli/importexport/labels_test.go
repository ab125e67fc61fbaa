package importexport_test

import (
	"context"
	"errors"
	"testing"
	"time"

	"github.com/kvasirdb/kvasir/client"
	"github.com/kvasirdb/kvasir/internal/node"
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
	for setting, code := range map[string]int{"off": 2, "on": 0} {
		t.Run(setting, func(t *testing.T) {
			cfg := sim.Config{Nodes: 1, Reporting: 1, Node: func(c *node.Config) { c.UnaskedLabels = setting }}
			clitest.Simulate(t, cfg, func(t *testing.T, f *clitest.Cluster) {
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
					f.Run(append(args, "-n", "r")...).Want(t, code, map[int]string{0: "(hash of 2)", 2: `key "hash" has a collection`}[code])
					f.Run(append(args, "-n", "r", "--keys-only")...).Want(t, 0)
					f.Run(append(args, "-n", "r", "--prefix", "text")...).Want(t, 0)
				}
			})
		})
	}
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
		clitest.Alter(f, func(r *kvv1.ScanResponse) error { // as an older node answers
			for _, rec := range r.Records {
				rec.Type = ""
			}
			return nil
		})
		f.Run("scan", "-n", "r", "-o", "json").Want(t, 0, `"type":"hash"`)
		f.Run("export", "-n", "r", "--format", "jsonl").Want(t, 0, `"members":[`, `"value":"(list of 3)"`)
	})
}
