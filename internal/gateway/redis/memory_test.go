package redis_test

import (
	"bytes"
	"slices"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/kvasirdb/kvasir/internal/test/harness/await"
	"github.com/kvasirdb/kvasir/internal/test/harness/resp"
	"github.com/kvasirdb/kvasir/internal/test/harness/slow"
)

func numbers(command string, count int) []string {
	words := []string{command}
	for i := range count {
		words = append(words, strconv.Itoa(i))
	}
	return words
}

func TestAReadStopsWhenItsClientHasGone(t *testing.T) {
	slow.Test(t)
	const keys = 1_000_000
	c := startCluster(t, 1)
	gets := func() int {
		return c.metric(t, `kvasir_coordinator_request_duration_seconds_count{code="OK",operation="get"}`)
	}
	r := dial(t, c.gateways[0])
	r.send(resp.Encode(numbers("exists", keys)...))
	await.Until(t, "the command runs", func() bool { return gets() > 0 })
	r.Close()
	await.Until(t, "the memory of the command is free", func() bool { return c.metric(t, "kvasir_request_memory_bytes") == 0 })
	if read := gets(); read >= keys {
		t.Errorf("all %d keys were read", read)
	}
}

func TestTransactionsCountInTheBudgetUntilTheyEnd(t *testing.T) {
	c := startCluster(t, 1)
	held := func() int { return c.metric(t, "kvasir_request_memory_bytes") }
	value := strings.Repeat("v", 500_000)
	for _, end := range []string{"exec", "discard", "unknown-command", "quit"} {
		r := dial(t, c.gateways[0])
		r.want("+OK\r\n", "select", "1")
		r.queue(2, value)
		if bytes := held(); bytes < 2*len(value) {
			t.Errorf("%d bytes are counted for a transaction of %d", bytes, 2*len(value))
		}
		r.do(end)
		await.Until(t, "the memory is free after "+end, func() bool { return held() == 0 })
	}
}

// A command that is refused before it is read has to be skipped, also if its words are shorter than the buffer.
func TestACommandWithTooManyWordsIsSkipped(t *testing.T) {
	c := startCluster(t, 1)
	c.set(t, map[string]string{"redis.max_command_bytes": "4MiB"})
	r := dial(t, c.gateways[0])
	await.Until(t, "the command is refused", func() bool {
		return strings.HasPrefix(r.do(numbers("exists", 30_000)...), "-ERR the command has 30001 arguments")
	})
	r.want("+PONG\r\n", "ping")
	r.want("-ERR Client names can have at most 4096 bytes.\r\n", "client", "setname", strings.Repeat("n", 4097))
}

// queue begins a transaction with some values.
func (c *talk) queue(count int, value string) {
	c.t.Helper()
	c.want("+OK\r\n", "multi")
	for i := range count {
		c.want("+QUEUED\r\n", "set", strconv.Itoa(i), value)
	}
}

// One transaction has the lane, and another half of the pool. A third is refused as a whole, and small clients are served meanwhile.
func TestATransactionWithoutMemoryMayBeTriedAgain(t *testing.T) {
	slow.Test(t)
	t.Parallel()
	c := startClusterWith(t, 1, 512<<20)
	value := strings.Repeat("v", 1<<20)
	small := c.partitioned(t, "none")[0]
	inLane, inPool, refused := c.dialTo(t, 0, "none"), c.dialTo(t, 0, "none"), c.dialTo(t, 0, "none")
	inPool.queue(8, value)
	inLane.queue(12, value)
	refused.queue(4, value)
	refused.send(bytes.Repeat(resp.Encode("set", "k", value), 3))
	// The client in the lane must not pause, or it would be disconnected.
	await.Until(t, "a command has waited in vain", func() bool {
		small.want("+OK\r\n", "set", "small", "1")
		inLane.want("+QUEUED\r\n", "ping")
		time.Sleep(50 * time.Millisecond)
		return c.metric(t, "kvasir_request_memory_refused_total") > 0
	})
	replies := refused.read() + refused.read() + refused.read()
	if exec := refused.do("exec"); !strings.Contains(replies, "-TRYAGAIN the node has no memory") || !strings.HasPrefix(exec, "-TRYAGAIN the node has no memory") {
		t.Errorf("the commands get %q, and EXEC gets %q", replies, exec)
	}
	small.want(":0\r\n", "exists", "0", "k")
	inLane.want("+OK\r\n", "discard")
	refused.queue(7, value)
}

// A node of this size runs 1,024 commands at once. If blocked clients counted, the push that they wait for would never run.
func TestBlockedClientsHoldNoTurns(t *testing.T) {
	slow.Test(t)
	const workers = 1100
	c := startClusterWith(t, 1, 512<<20)
	producer := c.partitioned(t, "none")[0]
	var blocked []*talk
	for range workers {
		worker := c.dialTo(t, 0, "none")
		worker.send(resp.Encode("blpop", "jobs", "0"))
		blocked = append(blocked, worker)
	}
	await.Until(t, "all workers are blocked", func() bool { return producer.infoNumber("clients", "blocked_clients") == workers })
	producer.want(":"+strconv.Itoa(workers)+"\r\n", append([]string{"rpush", "jobs"}, slices.Repeat([]string{"job"}, workers)...)...)
	for _, worker := range blocked {
		if reply := worker.read(); !strings.HasSuffix(reply, "job\r\n") {
			t.Fatalf("a worker gets %q", reply)
		}
	}
}
