package redis_test

import (
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/kvasirdb/kvasir/internal/test/harness/slow"
)

func (c *talk) replies(steps ...[2]string) {
	c.t.Helper()
	for _, step := range steps {
		c.want(strings.ReplaceAll(step[1], "|", "\r\n")+"\r\n", strings.Fields(step[0])...)
	}
}

func TestHashesWithFieldsThatExpire(t *testing.T) {
	slow.Test(t)
	t.Parallel()
	c := startCluster(t, 1)
	c.partitioned(t, "tag")
	c.setFeed(t, "tag", time.Minute)
	writer := in(t, "tag", c.gateways[0])

	// The record expires with the last field, and the key keeps its own expiry on each path.
	writer.replies(
		[2]string{"hsetex k pxat 4102444800000 fields 1 a 1", ":1"},
		[2]string{"ttl k", ":-1"},
		[2]string{"persist k", ":0"},
		[2]string{"pexpireat k 4102444800000", ":1"},
		[2]string{"pexpiretime k", ":4102444800000"},
		[2]string{"pexpireat k 4102444809000", ":1"},
		[2]string{"rename k other", "+OK"},
		[2]string{"rename other k", "+OK"},
		[2]string{"hset k b 2", ":1"},
		[2]string{"pexpiretime k", ":4102444809000"},
		[2]string{"hdel k b", ":1"},
		[2]string{"eval return(redis.call('persist',KEYS[1])) 1 k", ":1"},
		[2]string{"set k v keepttl", "+OK"},
		[2]string{"ttl k", ":-1"},
		[2]string{"hsetex h px 200 fields 1 a 1", ":1"},
	)
	writer.do("expire", "h", "1000")
	writer.becomes(":0\r\n", "exists", "h")

	const events = "__keyspace@tag__:e"
	listener := in(t, "tag", c.gateways[0])
	listener.want(confirmation("subscribe", events, 1), "subscribe", events)
	for _, step := range [][2]string{
		{"hsetex e ex 1000 fields 2 a 1 b 2", "hset hexpire"},
		{"expire e 2000", "expire"},
		{"persist e", "persist"},
		{"hpersist e fields 1 b", "hpersist"},
		{"hpexpire e 500 fields 1 a", "hexpire hexpired"},
		{"hpexpire e 500 fields 1 b", "hexpire hexpired del"},
	} {
		writer.do(strings.Fields(step[0])...)
		for event := range strings.FieldsSeq(step[1]) {
			listener.hears(texts("message", events, event))
		}
	}
	listener.hearsNothing()
}

func TestHIMPORT(t *testing.T) {
	slow.Test(t)
	t.Parallel()
	c := startCluster(t, 1)
	c.partitioned(t, "none")
	client := in(t, "none", c.gateways[0])
	var commands [][]string
	var want []string
	for _, step := range [][2]string{
		{"himport set k u 1 2", "-ERR no such fieldset"},
		{"himport prepare u a a", "-ERR duplicate field name in fieldset"},
		{"himport prepare u a b", "+OK"},
		{"hset k old 1", ":1"},
		{"himport set k u 1 2", "+OK"},
		{"himport set k u 1", "-ERR value count does not match fieldset field count"},
		{"hkeys k", "*2|$1|a|$1|b"},
		{"himport prepare u c", "+OK"},
		{"himport set k u 1", "+OK"},
		{"multi", "+OK"},
		{"himport prepare v d", "+QUEUED"},
		{"himport set other v 1", "+QUEUED"},
		{"exec", "*2|+OK|+OK"},
		{"hkeys other", "*1|$1|d"},
		{"himport discard u", ":1"},
		{"himport set k u 1", "-ERR no such fieldset"},
		{"himport prepare long " + strings.Repeat("f", 1<<20), "-ERR the fieldsets of a connection can have at most 1 MiB: remove some with HIMPORT DISCARD"},
		{"himport discardall", ":1"},
		{"himport prepare u a", "+OK"},
		{"reset", "+RESET"},
		{"himport discardall", ":0"},
	} {
		commands, want = append(commands, strings.Fields(step[0])), append(want, strings.ReplaceAll(step[1], "|", "\r\n")+"\r\n")
	}
	if got := client.exchange(commands...); !slices.Equal(got[:len(got)-1], want) {
		t.Errorf("got %q, want %q", got, want)
	}
}
