package released

import (
	"fmt"
	"strconv"
	"strings"
	"sync"
)

// useShards has the client library of a release, which takes a sharded namespace for one partition, use such a namespace. Each new
// epoch fails the library's checksum, because that lacks the fields for shards, so the library has to fetch the whole topology.
func (c *cluster) useShards(released string, port int) {
	c.kvctl("namespace", "create", "sharded", "--redis")
	stop := make(chan struct{})
	var load sync.WaitGroup
	defer load.Wait()
	defer close(stop)
	load.Go(func() { c.bench(released, "sharded", stop) })
	for _, shards := range []string{"8", "5"} {
		c.kvctl("namespace", "set", "sharded", "--shards", shards)
		c.kvctl("namespace", "drop", "sharded-before", "--yes")
	}

	// The keys a, b and c are in three shards.
	for node, key := range []string{"a", "b", "c"} {
		old := func(want string, args ...string) {
			args = append(args, "-n", "sharded", "--endpoints", fmt.Sprintf("127.0.0.1:%d", port+10*node))
			if out, err := c.run(released, "", args...); err != nil || !strings.Contains(out, want) {
				c.t.Errorf("the release's kvctl %s: got %q and %v, want %q", strings.Join(args, " "), out, err, want)
			}
		}
		old("", "put", key, strconv.Itoa(10*node), "--if-absent")
		old(strconv.Itoa(10*node+7), "incr", key, "7")
		old(strconv.Itoa(10*node+7), "get", key)
		old(strings.Join([]string{"a", "b", "c"}[:node+1], "\n"), "scan", "--end", "d", "--keys-only")
	}
}
