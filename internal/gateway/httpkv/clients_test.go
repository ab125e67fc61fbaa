package httpkv_test

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"maps"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/kvasirdb/kvasir/client"
	"github.com/kvasirdb/kvasir/internal/test/harness/loopback"
	"github.com/kvasirdb/kvasir/internal/test/harness/slow"
)

// releasesOfClients are the commits whose clients have to work with today's nodes.
var releasesOfClients = []string{"38ca4c4f"}

// noLongerRefused corrects the table of a release where today's nodes serve a call that the release refused.
var noLongerRefused = strings.NewReplacer(
	`"prefix":"many/","reverse":true,"want":"error NOT_ONE_PARTITION"`, `"prefix":"many/","reverse":true,"want":"200 <many/199> <many/000> 200"`,
)

// TestClients makes the calls of client/cases.jsonl with the client of each language, while a proxy misbehaves, a node is paused and one is
// killed. Then the released clients make the calls of their own table.
func TestClients(t *testing.T) {
	slow.Test(t)
	t.Parallel()
	b := newBench(t)
	secured := start(t, 1, true)
	b.secret, b.authority = secured.addClerk(t), secured.admin.CA
	password := exec.Command(filepath.Join(b.bin, "kvctl"), "user", "password", "clerk")
	password.Env, password.Stdin = secured.environment(t), strings.NewReader("correct horse battery\n")
	if out, err := password.CombinedOutput(); err != nil {
		t.Fatalf("%v: %s", err, out)
	}
	closed := loopback.Addresses(t, 1)[0]
	overGRPC := map[string]string{
		"node1": b.nodes[0].ClientAddr, "node2": b.nodes[1].ClientAddr, "node3": b.nodes[2].ClientAddr, "proxy": b.nodes[0].ClientAddr,
		"secure": secured.nodes[0].ClientAddr, "closed": closed,
	}
	overHTTP := map[string]string{
		"node1": b.nodes[0].HTTPAddr, "node2": b.nodes[1].HTTPAddr, "node3": b.url(2), "secure": secured.url(0), "closed": closed,
		"with a slash": b.url(0) + "/", "gRPC": b.nodes[0].ClientAddr, "with a password": "http://ann:secret@" + b.nodes[0].HTTPAddr,
	}
	run := func(t *testing.T, source, suffix string, languages []language) {
		var drivers []*driver
		for _, l := range languages {
			if d := b.startDriver(t, l, source, l.name+suffix, overGRPC); d != nil {
				if drivers = append(drivers, d); l.name != "go" {
					d.proxy, d.endpoints = startFaultyProxy(t, b.url(0)), maps.Clone(overHTTP)
					d.endpoints["proxy"] = d.proxy.URL
				}
			}
		}
		cases, err := os.ReadFile(filepath.Join(source, "cases.jsonl"))
		must(t, err)
		b.run(t, drivers, []byte(noLongerRefused.Replace(string(cases))))
	}
	t.Run("today", func(t *testing.T) { run(t, "../../../client", "", languages) })
	for _, release := range releasesOfClients {
		t.Run(release, func(t *testing.T) {
			dir := t.TempDir()
			extract := exec.Command("sh", "-c", `git -C ../../.. archive "$0" client | tar -x -C "$1"`, release, dir)
			if out, err := extract.CombinedOutput(); err != nil {
				t.Fatalf("the history of the clone has to be complete (git fetch --unshallow): %v: %s", err, out)
			}
			run(t, filepath.Join(dir, "client"), "-"+release, languages[:3])
		})
	}
	// What only one language has is tested in that language.
	for _, l := range languages[:2] {
		t.Run("only "+l.name, func(t *testing.T) {
			needs(t, l.program)
			b.up(t)
			ctx, cancel := context.WithTimeout(t.Context(), 5*time.Minute)
			defer cancel()
			cmd := exec.CommandContext(ctx, "sh", "-c", l.ownTests)
			cmd.Dir, cmd.Env = filepath.Join("../../../client", l.dir), append(os.Environ(), "ENDPOINT="+b.nodes[0].HTTPAddr)
			if out, err := cmd.CombinedOutput(); err != nil {
				t.Errorf("%v: %s", err, out)
			}
		})
	}
}

// bench is a cluster of three nodes that cases run against.
type bench struct {
	*cluster
	db *client.Client
	// secret is the token of a user of another, secure cluster, and authority the file with which clients trust that.
	secret, authority string
}

func newBench(t *testing.T) *bench {
	b := &bench{cluster: start(t, 3, false)}
	var err error
	b.db, err = client.New(t.Context(), []string{b.nodes[2].ClientAddr}, client.WithPatience(time.Minute), client.WithTimeout(time.Minute))
	must(t, err)
	t.Cleanup(func() { b.db.Close() })
	return b
}

// prepare creates the namespaces of a driver.
func (b *bench) prepare(t *testing.T, d *driver) {
	b.kvctl(t, "namespace", "create", "shop-"+d.name, "--conditional", "--feed", "1h")
	b.kvctl(t, "namespace", "create", "lean-"+d.name, "--feed", "1h", "--feed-values=false")
	b.kvctl(t, "namespace", "create", "redis-"+d.name, "--redis")
	b.kvctl(t, "namespace", "create", "plain-"+d.name)
	b.kvctl(t, "namespace", "create", "parted-"+d.name, "--conditional", "--partition", "prefix:/:1")
	var all []client.Operation
	for i := range 200 {
		all = append(all, client.Operation{Key: fmt.Appendf(nil, "many/%03d", i), Value: []byte("v")})
	}
	for i := range 5 { // more than a page
		all = append(all, client.Operation{Key: fmt.Appendf(nil, "large/%d", i), Value: bytes.Repeat([]byte{0xff}, 600_000)})
	}
	for _, command := range [][]string{{"sadd", "k/set", "m"}, {"set", "k/text", "(set of 1)"}} {
		_, err := b.db.Redis(t.Context(), client.RedisCall{Key: []byte("k/"), Commands: [][]string{command}, Writes: true}, client.Namespace("redis-"+d.name))
		must(t, err)
	}
	for _, name := range []string{"plain-", "parted-"} {
		_, err := b.db.Batch(t.Context(), all, client.Namespace(name+d.name))
		must(t, err)
	}
}

// run makes each call with all drivers at once, so that nodes have to fail only once.
func (b *bench) run(t *testing.T, drivers []*driver, cases []byte) {
	b.up(t)
	for _, d := range drivers {
		b.prepare(t, d)
	}
	for line := range bytes.Lines(cases) {
		if bytes.Contains(line, []byte("older")) { // the release's table has cases with nodes from before the release
			continue
		}
		c := parseCase(t, line)
		b.disturb(t, drivers, c.Before)
		for _, d := range drivers {
			d.send(t, c, b.secret)
		}
		b.disturb(t, drivers, c.Meanwhile)
		for _, d := range drivers {
			if err := d.check(t, c); err != nil {
				t.Errorf("%s%s: %v", line, d.name, err)
			}
		}
		if t.Failed() {
			t.FailNow()
		}
	}
}

func (b *bench) disturb(t *testing.T, drivers []*driver, how string) {
	switch verb, node, _ := strings.Cut(how, " "); verb {
	case "":
	case "pause":
		must(t, b.Pause(t.Context(), node))
		t.Cleanup(func() { _ = b.Resume(context.Background(), node) }) // unless a case has
	case "resume":
		must(t, b.Resume(t.Context(), node))
		for _, d := range drivers {
			b.eventually(t, 200, "GET /v1/kv/plain-"+d.name+"/late?r=all")
		}
	case "kill": // once the first client has counted a little further
		visits := func() (n int) {
			v, err := b.db.Get(t.Context(), []byte("visits"), client.Namespace("shop-"+drivers[0].name))
			if !errors.Is(err, client.ErrNotFound) {
				must(t, err)
				fmt.Sscan(string(v.Value), &n)
			}
			return n
		}
		for i, before := 0, visits(); i < 1000 && visits() < before+5; i++ {
		}
		must(t, b.Kill(t.Context(), node))
	case "restart":
		b.up(t)
	default:
		for _, d := range drivers {
			if d.proxy != nil {
				d.proxy.begin(t, how)
			}
		}
	}
}
