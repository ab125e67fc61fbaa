package redis_test

import (
	"bytes"
	"fmt"
	"io"
	"net/http"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/kvasirdb/kvasir/client"
	"github.com/kvasirdb/kvasir/internal/client/clientopt"
	"github.com/kvasirdb/kvasir/internal/redis/engine"
	"github.com/kvasirdb/kvasir/internal/redis/waiting"
	"github.com/kvasirdb/kvasir/internal/test/harness/resp"
	"github.com/kvasirdb/kvasir/internal/test/harness/slow"
	"github.com/kvasirdb/kvasir/internal/tools/dump"
)

// rounds returns how many requests for rounds the nodes have had.
func (c *cluster) rounds(t *testing.T) float64 {
	t.Helper()
	return c.sumOf(t, "kvasir_conditional_requests_total")
}

// sumOf adds up a metric over all nodes and labels.
func (c *cluster) sumOf(t *testing.T, metric string) (sum float64) {
	t.Helper()
	for _, address := range c.admins {
		page, err := http.Get("http://" + address + "/metrics")
		if err != nil {
			t.Fatal(err)
		}
		text, _ := io.ReadAll(page.Body)
		page.Body.Close()
		for _, found := range regexp.MustCompile(`(?m)^`+metric+`\S* (\S+)`).FindAllSubmatch(text, -1) {
			n, _ := strconv.ParseFloat(string(found[1]), 64)
			sum += n
		}
	}
	return sum
}

func TestPipelinesShareRounds(t *testing.T) {
	t.Parallel()
	c := startCluster(t, 1)
	const repeats = 500
	for rule, commands := range map[string][][2]string{
		"none": {
			{"set k# 1", "OK"}, {"expire k# 100", "1"}, {"eval return(redis.call('incr',KEYS[1])) 1 k#", "2"}, {"ping", "PONG"}, {"lpush k# x", engine.ErrWrongType},
			{"multi", "OK"}, {"rpush q #", "QUEUED"}, {"publish c #", "QUEUED"}, {"exec", "[1 0]"}, {"blpop q 1", "[q #]"},
		},
		"tag": {{"set {a}k #", "OK"}, {"hset {b}h f# #", "1"}, {"getdel {a}k", "#"}, {"hget {b}h f#", "#"}},
	} {
		r, before := c.partitioned(t, rule)[0], c.rounds(t)
		var pipeline []byte
		for i := range repeats * len(commands) {
			pipeline = append(pipeline, resp.Encode(strings.Fields(strings.ReplaceAll(commands[i%len(commands)][0], "#", fmt.Sprint(i/len(commands))))...)...)
		}
		r.send(pipeline)
		for i := range repeats * len(commands) {
			command := commands[i%len(commands)]
			if got := fmt.Sprint(dump.Parse([]byte(r.read()))); got != strings.ReplaceAll(command[1], "#", fmt.Sprint(i/len(commands))) {
				t.Fatalf("%s: command %d, %s, is answered with %q", rule, i, command[0], got)
			}
		}
		if n := c.rounds(t) - before; n == 0 || n > repeats/2 {
			t.Errorf("%s: %d commands have made %.0f requests", rule, repeats*len(commands), n)
		}
	}
}

// A pop that has to wait does so in its place, and a command that is refused takes no other with it.
func TestCommandsThatCannotBeJoined(t *testing.T) {
	t.Parallel()
	r := startCluster(t, 1).partitioned(t, "none")[0]
	r.send(slices.Concat(resp.Encode("incr", "n"), resp.Encode("blpop", "q", "0.05"), resp.Encode("incr", "n"), resp.Encode("setbit", "b", "100000000", "1"), resp.Encode("incr", "n")))
	if got := r.read() + r.read() + r.read() + r.read()[:4] + r.read(); got != ":1\r\n*-1\r\n:2\r\n-ERR:3\r\n" {
		t.Errorf("the replies are %q", got)
	}
}

func TestAClientThatSendsAllBeforeItReads(t *testing.T) {
	t.Parallel()
	r, text := dial(t, startCluster(t, 1).gateways[0]), strings.Repeat("x", 1000)
	const commands = 50_000 // more than the buffers of the kernel hold
	r.send(bytes.Repeat(resp.Encode("echo", text), commands))
	for i := range commands {
		if !strings.Contains(r.read(), text) {
			t.Fatalf("reply %d is wrong", i)
		}
	}
}

func TestIdleWorkersShareAProbe(t *testing.T) {
	slow.Test(t)
	t.Parallel()
	c := startCluster(t, 1)
	r := c.partitioned(t, "none")[0]
	const workers = 100
	var last *talk
	for i := range workers {
		last = c.dialTo(t, 0, "none")
		last.send(resp.Encode("blpop", fmt.Sprint("q", i), "0"))
	}
	r.awaitBlocked(t, workers)
	began, before := time.Now(), c.rounds(t)
	time.Sleep(3 * waiting.ProbeInterval)
	if n, probes := c.rounds(t)-before, time.Since(began)/waiting.ProbeInterval+2; n > float64(probes) {
		t.Errorf("%d idle workers have made %.0f requests in the time of %d probes", workers, n, probes)
	}
	// A raw put causes no hint, so only a probe finds it.
	r.do("rpush", "other", "job")
	if err := c.Transaction(t.Context(), func(tx *client.Transaction) error {
		v, err := tx.Get(t.Context(), []byte("other"))
		tx.Put(fmt.Append(nil, "q", workers-1), v.Value)
		return err
	}, client.Namespace("none"), clientopt.Raw()); err != nil {
		t.Fatal(err)
	}
	last.hears(texts(fmt.Sprint("q", workers-1), "job"))
}
