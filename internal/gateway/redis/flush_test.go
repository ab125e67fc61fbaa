package redis_test

import (
	"slices"
	"strings"
	"testing"

	"github.com/kvasirdb/kvasir/internal/test/harness/slow"
	"github.com/kvasirdb/kvasir/internal/tools/dump"
)

// rowsRead returns how many stored records the first node reads for a command.
func (c *cluster) rowsRead(t *testing.T, r *talk, command string) int {
	t.Helper()
	count := func() int {
		return c.metric(t, "kvasir_storage_scanned_records_total") +
			c.metric(t, `kvasir_storage_reads_total{source="cache"}`) + c.metric(t, `kvasir_storage_reads_total{source="store"}`)
	}
	before := count()
	if reply := r.do(strings.Fields(command)...); reply[0] == '-' {
		t.Fatalf("%s: %s", command, reply)
	}
	return count() - before
}

// inChunks sends a command for each thousand of some arguments.
func (c *talk) inChunks(name string, args []string) {
	c.t.Helper()
	for chunk := range slices.Chunk(args, 1000) {
		if reply := c.do(command(name, chunk)...); reply[0] == '-' {
			c.t.Fatalf("%s: %s", name, reply)
		}
	}
}

// The bounds are the same for both sizes, and below the smaller one.
func TestCommandsOnAllKeysReadFewRows(t *testing.T) {
	slow.Test(t)
	t.Parallel()
	const few, block, page = 500, 2500, 4500
	c := redisServer(t, 1)
	r := dial(t, c.gateways[0])
	for _, size := range []int{6000, 24_000} {
		keys := numbered("key%06d", size)
		fill := func() {
			var pairs []string
			for _, key := range keys {
				pairs = append(pairs, key, "v")
			}
			r.inChunks("mset", pairs)
		}
		check := func(state string, limits map[string]int) {
			for command, limit := range limits {
				rows := c.rowsRead(t, r, command)
				if t.Logf("%s of %d %s: %d rows", command, size, state, rows); rows > limit {
					t.Errorf("%s of %d %s reads %d rows, want at most %d", command, size, state, rows, limit)
				}
			}
		}
		fill()
		check("keys", map[string]int{"dbsize": few, "info keyspace": few, "randomkey": block, "scan 0": few, "scan 12345": few})
		check("keys", map[string]int{"flushdb": few})
		// The rows that the head has carried, such as those of the last MSET, have become tombstones.
		check("flushed keys", map[string]int{"dbsize": few, "randomkey": few, "scan 0": block, "keys *": block})
		r.plays("dbsize = 0", "randomkey = <nil>", "scan 0 = [0 []]")

		fill()
		r.inChunks("del", keys[:size-1])
		for range 20 { // before, while and after the last deletions are stored
			check("keys that were just deleted", map[string]int{"randomkey": block})
		}
		check("deleted keys", map[string]int{"dbsize": few, "info keyspace": few, "randomkey": block, "scan 0": page})
		r.plays("dbsize = 1", "randomkey = "+keys[size-1])
		if found := r.scanAll(); !slices.Equal(found, keys[size-1:]) {
			t.Errorf("SCAN finds %q", found)
		}
		check("deleted keys", map[string]int{"flushall": page})
	}
}

func (c *talk) scanAll() (keys []string) {
	for cursor := "00"; cursor != "0"; {
		page := dump.Parse([]byte(c.do("scan", cursor))).([]any)
		cursor = page[0].(string)
		for _, key := range page[1].([]any) {
			keys = append(keys, key.(string))
		}
	}
	return keys
}

func TestCommandsOfTwoDatabases(t *testing.T) {
	t.Parallel()
	c := redisServer(t, 1)
	r := dial(t, c.gateways[0])
	r.fill("rpush", "long", 500)
	r.plays("set k zero ex 100 = OK", "copy k k db 2 = 1", "copy k k db 2 = 0", "move k 2 = 0", "move long 2 = 1", "exists long = 0", "move absent 2 = 0",
		"set only 0 = OK", "select 2 = OK", "ttl k = 100", "set k two = OK", "llen long = 500",
		"swapdb 0 2 = OK", "keys * = [k only]", "get k = zero", "select 0 = OK", "keys * = [k long]", "get k = two", "lrem long 0 absent = 0",
		"multi = OK", "flushdb = QUEUED", "set after 1 = QUEUED", "dbsize = QUEUED", "exec = [OK OK 1]",
		"eval redis.call('flushall');return(redis.call('dbsize')) 0 = 0", "select 2 = OK", "dbsize = 0", "set k 1 = OK")
	r.says("source and destination objects are the same", "move", "k", "2")
	r.says("DB index is out of range", "move", "k", "16")
	r.says("invalid second DB index", "swapdb", "0", "x")
	r.says("database 1 is not in namespace none", "move", "k", "1") // SELECT 1 gives the namespace 1
	r.plays("select 1 = OK", "set k 1 = OK")
	r.says("database 0 is not in namespace 1", "move", "k", "0")
}
