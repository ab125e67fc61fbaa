package importexport_test

import (
	"fmt"
	"net"
	"strings"
	"sync/atomic"
	"testing"
)

func bulkString(text string) string { return fmt.Sprintf("$%d\r\n%s\r\n", len(text), text) }

// changeInfo replaces a text in a reply to INFO.
func changeInfo(reply, old, with string) string {
	_, text, _ := strings.Cut(strings.TrimSuffix(reply, "\r\n"), "\r\n")
	return bulkString(strings.ReplaceAll(text, old, with))
}

// asValkeyCluster is disguise for a Cluster of one node that has several databases.
func asValkeyCluster(t *testing.T, r realRedis, answer answerer) string {
	var address atomic.Value
	url := disguise(t, r, func(words []string, server func(...string) string) string {
		switch strings.Join(words, " ") {
		case "info server":
			return changeInfo(server(words...), "redis_mode:standalone", "server_mode:cluster")
		case "cluster nodes":
			return bulkString("")
		case "cluster slots":
			host, port, _ := net.SplitHostPort(address.Load().(string))
			return "*1\r\n*3\r\n:0\r\n:16383\r\n*2\r\n" + bulkString(host) + ":" + port + "\r\n"
		}
		return answer(words, server)
	})
	address.Store(strings.TrimPrefix(url, "redis://"))
	return url
}

// withFieldExpiries returns the URL of a server without replication, at which the field brief of each hash expires.
func withFieldExpiries(t *testing.T, r realRedis) string {
	return disguise(t, r, func(words []string, server func(...string) string) string {
		switch words[0] {
		case "replconf":
			return "-ERR unknown command\r\n"
		case "info":
			return changeInfo(server(words...), ",avg_ttl=", ",subexpiry=1,avg_ttl=")
		case "hpexpiretime":
			reply := fmt.Sprintf("*%d\r\n", len(words)-4)
			for _, field := range words[4:] {
				reply += map[bool]string{true: ":4102444800000\r\n", false: ":-1\r\n"}[field == "brief"]
			}
			return reply
		}
		return server(words...)
	})
}

func TestAClusterWithSeveralDatabases(t *testing.T) {
	r := startRedis(t)
	f, run := redisTarget(t)
	r.do("set a 1")
	r.do("select 3")
	r.do("set hidden 2")
	url := asValkeyCluster(t, r, func(words []string, server func(...string) string) string { return server(words...) })
	run(url, "--dry-run").Want(t, 0, "cluster", `"hidden"`)
	run(url).Want(t, 1, "1 in database 3")
	f.Run("compare", url, "-n", "r").Want(t, 1, `3  "hidden"  only in Redis`)
}

func TestCompareOfFaithfulCopies(t *testing.T) {
	r := startSource(t)
	f, run := redisTarget(t)
	r.do("mset far 1 farthest 1", "", "empty key")
	r.do("expireat far 1767225600000")
	r.do("pexpireat farthest 9223372036854775807")
	r.do("zadd near 190.44242984775784 a 0 b")
	r.do("zadd times 1767225600.123456 a")
	run(r.url()).Want(t, 0, "5 keys stored")
	compare := []string{"compare", r.url(), "-n", "r"}
	r.do("zadd near 190.44242984775787 a")
	f.Run(compare...).Want(t, 0, "equal: 5 keys")

	r.do("zadd near 190.442429848 a")
	r.do("zadd times 1767225600.123457 a")
	r.do("set __db@3__:k v")
	f.Run(compare...).Want(t, 1, "3 different", `0  "__db@3__:k"  only in Redis`)
	run(r.url()).Want(t, 0, "6 keys stored")
	f.Run(compare...).Want(t, 0, "equal: 6 keys")
}

func TestCompareOfFieldsThatExpire(t *testing.T) {
	r := startSource(t)
	f, run := redisTarget(t)
	r.do("eval", "for i = 1, 600 do redis.call('hset', 'large', i, i) end redis.call('hset', 'large', 'brief', 1)", 0)
	r.do("hset small brief 1")
	r.do("hset lasting f 1")
	run(r.url()).Want(t, 0)
	url := withFieldExpiries(t, r)
	f.Run("compare", url, "-n", "r").Want(t, 1, `"large"  the fields of the hash differ, or their expiries`, `"small"  the fields`, "2 different")
	run(url, "--dry-run").Want(t, 0)
	run(url).Want(t, 0, "3 keys stored")
	f.Run("compare", url, "-n", "r").Want(t, 0, "equal: 3 keys")
	f.Run("export", r.url(), "-n", "r", "--replace").Want(t, 1, "needs Redis 7.4 or Valkey 9")
}

func libraryOf(name, result string) string {
	return fmt.Sprintf("#!lua name=%s\nredis.register_function('%[1]s', function() return '%s' end)", name, result)
}

func TestFunctionsAreCopiedInBothDirections(t *testing.T) {
	r := startSource(t)
	f, run := redisTarget(t)
	compare := []string{"compare", r.url(), "-n", "r"}
	r.do("function load", libraryOf("first", "1"))
	r.do("function load", libraryOf("deleted", "1"))
	f.Run(compare...).Want(t, 1, `"first"`, "a library of functions only in Redis")
	run(r.url()).Want(t, 0, `loaded the functions of "#!lua name=first"`)
	f.Run(compare...).Want(t, 0)

	run(r.url(), "--follow").Want(t, 1, "or such functions")
	r.do("function delete first")
	follower := inStep(t, f, "import", r.url(), "--replace")
	r.do("function load", libraryOf("second", "2"))
	r.do("function delete deleted")
	r.do("debug replicate FUNCTION DELETE deleted") // as another primary of a Cluster would
	follower.stop().Want(t, 0, "safe to switch")
	f.Run(compare...).Want(t, 0)

	r.do("function load replace", libraryOf("second", "changed"))
	r.do("function load", libraryOf("extra", "3"))
	f.Run(compare...).Want(t, 1, "the code of the library of functions differs", "2 different")
	f.Run("export", r.url(), "-n", "r", "--replace").Want(t, 0)
	f.Run(compare...).Want(t, 0)
}

func TestAReplicaWithoutItsPrimaryIsNoSource(t *testing.T) {
	primary := startSource(t)
	primary.do("set a 1")
	replica := startReplica(t, primary)
	f, run := redisTarget(t)
	run(replica.url()).Want(t, 0)
	run(replica.url(), "--dry-run").Want(t, 0, "is a replica of")
	primary.do("config set requirepass secret")
	primary.do("client kill type replica")
	replica.await("info replication", "master_link_status:down")
	run(replica.url()).Want(t, 1, "has lost its primary")
	run(replica.url(), "--dry-run").Want(t, 1, "has lost its primary")
	if said := f.Run("compare", replica.url(), "-n", "r").Want(t, 1, "has lost its primary").Stdout; said != "" {
		t.Errorf("compare says %s", said)
	}
}

func TestLongKeysAreCutInTables(t *testing.T) {
	r := startRedis(t)
	f, run := redisTarget(t)
	long := "\x1b[2J" + strings.Repeat("k", 40_000)
	r.do("mset short 1", long, 1)
	for _, out := range []string{run(r.url(), "--dry-run").Want(t, 1).Stdout, f.Run("compare", r.url(), "-n", "r").Want(t, 1, "2 different").Stdout} {
		if len(out) > 2000 || strings.Contains(out, "\x1b") || !strings.Contains(out, `"\x1b[2Jkkk`) {
			t.Errorf("%d bytes: %.2000q", len(out), out)
		}
	}
	f.Run("compare", r.url(), "-n", "r", "-o", "json").Want(t, 1, long[1:])
}
