package redis_test

import (
	"crypto/sha1"
	"fmt"
	"strings"
	"testing"
)

// What scripts compute is compared with Redis in package script.

func TestAScriptWithNoWritesDoesNotWrite(t *testing.T) {
	t.Parallel()
	r := dial(t, startCluster(t, 1).gateways[0])
	r.want("+OK\r\n", "select", "1")
	r.want("+OK\r\n", "set", "k", "old")
	const noWrites, refused = "#!lua flags=no-writes\n", "-ERR Write commands are not allowed from read-only scripts."
	for _, command := range []string{"'set', 'k', 'new'", "'del', 'k'", "'publish', 'news', 'x'"} {
		text := noWrites + "return redis.pcall(" + command + ")"
		r.want(refused+"\r\n", "eval", text, "1", "k")
		r.want("+OK\r\n", "multi")
		r.want("+QUEUED\r\n", "eval", text, "1", "k")
		r.want("*1\r\n"+refused+"\r\n", "exec")
	}
	r.want("-ERR Can not execute a script with write flag using *_ro command.\r\n", "eval_ro", "#!lua\nreturn 1", "0")
	if reply := r.do("eval", "redis.call('set', 'k', 'new') pcall(coroutine.wrap, 1)", "1", "k"); !strings.Contains(reply, "coroutine.wrap") {
		t.Errorf("a missing function: %q", reply)
	}
	r.want("$3\r\nold\r\n", "eval_ro", noWrites+"return redis.call('get', 'k')", "1", "k")
}

func TestScriptsAreKnownAtAllNodes(t *testing.T) {
	t.Parallel()
	c := startCluster(t, 3)
	first, second, third := dial(t, c.gateways[0]), dial(t, c.gateways[1]), dial(t, c.gateways[2])
	for _, r := range []*talk{second, third} { // until the links are up
		r.want("*3\r\n$9\r\nsubscribe\r\n$1\r\nc\r\n:1\r\n", "subscribe", "c")
	}
	first.becomes("*2\r\n$1\r\nc\r\n:2\r\n", "pubsub", "numsub", "c")
	second, third = dial(t, c.gateways[1]), dial(t, c.gateways[2])
	hash := func(text string) string { return fmt.Sprintf("%x", sha1.Sum([]byte(text))) }

	first.want(":1\r\n", "eval", "return 1", "0")
	second.becomes("*2\r\n:1\r\n:0\r\n", "script", "exists", hash("return 1"), hash("return 2"))
	second.want(":1\r\n", "evalsha", hash("return 1"), "0")
	first.want("+OK\r\n", "script", "flush")
	second.want("-NOSCRIPT No matching script. Please use EVAL.\r\n", "evalsha", hash("return 1"), "0")

	first.want("$40\r\n"+hash("return 2")+"\r\n", "script", "load", "return 2")
	c.nodes[0].Stop()
	second.want(":2\r\n", "evalsha", hash("return 2"), "0")
	third.want(":2\r\n", "evalsha", hash("return 2"), "0")
}
