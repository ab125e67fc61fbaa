package redis_test

import (
	"fmt"
	"io"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/kvasirdb/kvasir/internal/core/topology"
	"github.com/kvasirdb/kvasir/internal/test/harness/await"
	"github.com/kvasirdb/kvasir/internal/test/harness/resp"
	"github.com/kvasirdb/kvasir/internal/test/harness/slow"
	"github.com/kvasirdb/kvasir/internal/tools/dump"
)

// numbered returns n words, from a format with one number.
func numbered(format string, n int) []string {
	words := make([]string, n)
	for i := range words {
		words[i] = fmt.Sprintf(format, i)
	}
	return words
}

// command returns the words of a command with many arguments.
func command(name string, args []string) []string { return append([]string{name}, args...) }

// store gives keys the same value, with commands that are small enough for any namespace.
func (c *talk) store(keys []string, value string) {
	c.t.Helper()
	for chunk := range slices.Chunk(keys, min(100, 1+500_000/(len(keys[0])+len(value)))) {
		args := []string{"mset"}
		for _, key := range chunk {
			args = append(args, key, value)
		}
		c.want("+OK\r\n", args...)
	}
}

// everyKind returns a connection to a namespace of each kind.
func (c *cluster) everyKind(t *testing.T) map[string]*talk {
	return map[string]*talk{"plain": dial(t, c.gateways[0]), "conditional": c.dialTo(t, 0, "1"), "none": c.partitioned(t, "none")[0], "tag": c.partitioned(t, "tag")[0]}
}

// Reading all keys takes several times as long as a script may take here.
func TestScansHaveNoTimeLimit(t *testing.T) {
	slow.Long(t)
	t.Parallel()
	c := startCluster(t, 1)
	kinds := c.everyKind(t)
	c.set(t, map[string]string{topology.KeyMaxScriptTime: "10ms"})
	kinds["none"].becomes("10ms", "eval", "while true do end", "0")
	for kind, r := range kinds {
		t.Run(kind, func(t *testing.T) {
			r.t = t
			r.store(numbered("{t}%05d", 40_000), "v")
			r.want(":40000\r\n", "dbsize")
			r.want("*1\r\n$8\r\n{t}39999\r\n", "keys", "*39999")
			r.says("{t}00000", "scan", "12345") // no key has this cursor, so the scan begins again
			r.says("{t}09999", "scan", "0", "count", "10000", "match", "*9999")
			r.says("{t}00", "randomkey")
			if kind == "none" {
				r.want(":40000\r\n", "eval", "return redis.call('dbsize')", "0")
			}
			await.Until(t, "INFO has counted the keys", func() bool { return strings.Contains(r.do("info", "keyspace"), "keys=40000,") })
			r.send(resp.Encode("flushdb"))
			r.wantLong("+OK\r\n")
			r.want(":0\r\n", "dbsize")
		})
	}
}

// wantLong reads a reply that is too long or too slow for read.
func (c *talk) wantLong(reply string) {
	c.t.Helper()
	if err := c.SetDeadline(time.Now().Add(5 * time.Minute)); err != nil {
		c.t.Fatal(err)
	}
	got := make([]byte, len(reply))
	n, err := io.ReadAtLeast(c.Conn, got, 1)
	if err == nil && got[0] == reply[0] {
		_, err = io.ReadFull(c.Conn, got[n:])
	}
	if err != nil || string(got) != reply {
		c.t.Fatalf("the reply is %.200q, %v; want %.200q", got, err, reply)
	}
}

func TestScansOfLongKeys(t *testing.T) {
	slow.Long(t)
	t.Parallel()
	c := startCluster(t, 1)
	keys := numbered("%04000d", 9000) // 34 MiB
	kinds := []*talk{dial(t, c.gateways[0]), c.partitioned(t, "none")[0]}
	c.set(t, map[string]string{topology.KeyMaxCommandBytes: "40MiB"})
	for _, r := range kinds {
		r.store(keys, "v")
		for range 2 { // the first reply must give its memory back
			r.send(resp.Encode("keys", "*"))
			r.wantLong(string(resp.Encode(keys...)))
		}
		var scanned []string
		for cursor := "00"; cursor != "0"; {
			page, ok := dump.Parse([]byte(r.do("scan", cursor, "count", "10000"))).([]any)
			if !ok {
				t.Fatalf("SCAN fails after %d keys", len(scanned))
			}
			cursor = page[0].(string)
			for _, key := range page[1].([]any) {
				scanned = append(scanned, key.(string))
			}
		}
		if !slices.Equal(scanned, keys) {
			t.Errorf("SCAN finds %d keys, want %d", len(scanned), len(keys))
		}
	}
	c.set(t, map[string]string{topology.KeyMaxCommandBytes: "33MiB", "slow_request": "1h"})
	for _, r := range kinds {
		r.becomes("3600000000", "config", "get", "slowlog-log-slower-than")
		r.says("use SCAN, or raise the limit with kvctl config set "+topology.KeyMaxCommandBytes, "keys", "*")
	}
}
