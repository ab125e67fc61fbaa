package redis_test

import (
	"fmt"
	"math/rand/v2"
	"strings"
	"testing"
	"time"

	"github.com/kvasirdb/kvasir/internal/test/harness/resp"
)

// The rounds of a pipeline have about as many writes as 50 clients put into one. Equal values, as those of redis-benchmark, are
// compressed in the log. Random values are not, so they show that each is written only twice: in the log, and as a row.
func TestBytesOfAWrite(t *testing.T) {
	t.Parallel()
	const perRound, rounds = 25, 200
	c := startCluster(t, 1)
	r, random := c.partitioned(t, "none")[0], rand.New(rand.NewPCG(1, 2))
	c.setFeed(t, "none", time.Hour)
	value := func() string {
		b := make([]byte, 500)
		for i := range b {
			b[i] = byte(random.Uint32())
		}
		return string(b)
	}
	number := func() string { return fmt.Sprintf("%012d", random.IntN(100_000)) }
	bytesOf := func(command func() []string, rounds int) float64 {
		before := c.sumOf(t, "kvasir_storage_logged_bytes_total")
		for range rounds {
			var pipeline []byte
			for range perRound {
				pipeline = append(pipeline, resp.Encode(command()...)...)
			}
			r.send(pipeline)
			for range perRound {
				if reply := r.read(); strings.HasPrefix(reply, "-") {
					t.Fatal(reply)
				}
			}
		}
		return (c.sumOf(t, "kvasir_storage_logged_bytes_total") - before) / float64(perRound*rounds)
	}
	same := value()
	setSame := func() []string { return []string{"set", "key:" + number(), same} }
	until(t, "the node keeps rounds in its log", func() bool { return bytesOf(setSame, 1) <= 1100 })
	for _, load := range []struct {
		name      string
		mostBytes float64
		command   func() []string
	}{
		{"SET", 1100, setSame},
		{"SET of random values", 1600, func() []string { return []string{"set", "key:" + number(), value()} }},
		{"LPUSH", 1100, func() []string { return []string{"lpush", "list", same} }},
		{"LPUSH of random values", 1600, func() []string { return []string{"lpush", "list", value()} }},
		{"ZADD", 1700, func() []string { return []string{"zadd", "zset", number(), "member:" + number()} }},
	} {
		each := bytesOf(load.command, rounds)
		t.Logf("%s: %.0f bytes", load.name, each)
		if each == 0 || each > load.mostBytes {
			t.Errorf("%s writes %.0f bytes to the write-ahead log, want at most %.0f", load.name, each, load.mostBytes)
		}
	}
}
