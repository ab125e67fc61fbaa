package importexport_test

import (
	"slices"
	"strings"
	"testing"

	"github.com/kvasirdb/kvasir/internal/test/clitest"
)

// streamRows has a stream whose pending entries are all there, and one that has lost two of them.
const streamRows = `{"key":"jobs","type":"stream","members":[["1-1","a","1"],["history","7-0","3","0-0"],["group","g","1-1","1"],["consumer","g","c"],["pending","g","c","1-1","5","2"]]}
{"key":"trimmed","expires_at":"2100-01-01T00:00:00Z","type":"stream","members":[["3-1","a","1"],["history","3-1","3","0-0"],["group","g","3-1","3"],` +
	`["consumer","g","c"],["consumer","g","d"],["pending","g","d","1-1","5","1"],["pending","g","c","2-1","5","1"],["pending","g","d","3-1","5","1"]]}
`

// asRedis6 returns the URL of a server that lacks the options and the format of streams of Redis 7.
func asRedis6(t *testing.T, r realRedis) string {
	return disguise(t, r, func(words []string, server func(...string) string) string {
		switch {
		case words[0] == "hello":
			return "*2\r\n" + bulkString("version") + bulkString("6.2.16")
		case slices.Contains(words, "entriesadded"), slices.Contains(words, "entriesread"):
			return "-ERR wrong number of arguments\r\n"
		case words[0] == "restore" && words[3][len(words[3])-10] > 9:
			return "-ERR DUMP payload version or checksum are wrong\r\n"
		}
		return server(words...)
	})
}

func TestExportOfStreams(t *testing.T) {
	r := startRedis(t)
	f, run := redisTarget(t)
	run(clitest.File(t, streamRows), "--format", "jsonl").Want(t, 0)
	for _, url := range []string{r.url(), asRedis6(t, r)} {
		r.do("flushall")
		f.Run("export", url, "-n", "r").Want(t, 0, "the 2 keys")
		f.Run("compare", url, "-n", "r").Want(t, 0, "equal: 2 keys")
		if pending := r.do("xpending trimmed g"); !strings.HasSuffix(pending, "1-1 3-1 [[c 1] [d 2]]]") {
			t.Errorf("the pending entries are %s", pending)
		}
	}
	r.do("flushall")
	r.do("acl setuser default -restore")
	f.Run("export", r.url(), "-n", "r").Want(t, 1, "permit RESTORE", "lacks 1 key")
}

func TestExportToARedisThatEvicts(t *testing.T) {
	r := startRedis(t, "--maxmemory-policy", "allkeys-random")
	f, _ := redisTarget(t)
	follower := inStep(t, f, "export", r.url())
	f.Run("put", "k", "v", "-n", "r").Want(t, 0)
	r.await("keys *", "k")
	r.do("config set maxmemory 1")
	r.await("info stats", "evicted_keys:1")
	r.do("config set maxmemory 0")
	follower.stop().Want(t, 0, "compared again", "safe to switch")
	if got := r.do("get k"); got != "v" {
		t.Errorf("the evicted key is %s", got)
	}

	r.do("config set maxmemory 3mb")
	for _, key := range strings.Fields("a b c d e f g h") {
		f.Run("put", key, strings.Repeat("v", 500_000), "-n", "r").Want(t, 0)
	}
	f.Run("export", r.url(), "-n", "r").Want(t, 1, "may have lost keys")
}
