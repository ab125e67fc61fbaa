package redis_test

import (
	"fmt"
	"os"
	"strings"
	"testing"

	"github.com/kvasirdb/kvasir/client"
	"github.com/kvasirdb/kvasir/internal/redis/database"
	"github.com/kvasirdb/kvasir/internal/test/harness/resp"
	"github.com/kvasirdb/kvasir/internal/tools/dump"
	adminv1 "github.com/kvasirdb/kvasir/proto/kvasir/admin/v1"
)

// libraryReturning has the function name, which writes its key, and name_ro, which does not. Both return a number.
func libraryReturning(name string, n int) string {
	return fmt.Sprintf(`#!lua name=%[1]s
		redis.register_function('%[1]s', function(keys) redis.call('set', keys[1], %[2]d) return %[2]d end)
		redis.register_function{function_name = '%[1]s_ro', callback = function() return %[2]d end, flags = {'no-writes'}}`, name, n)
}

// functionsConversation has commands, whose words are separated by |, each followed by the reply of Redis 8 as dump.Parse has it.
var functionsConversation = []string{
	"function|flush", "OK",
	"fcall|f|0", "ERR Function not found",
	"function|load|return 1", "ERR Missing library metadata",
	"function|load|#!lua name=a", "ERR Invalid library metadata",
	"function|load|#!lua\n", "ERR Library name was not given",
	"function|load|#!lua name=a name=b\n", "ERR Invalid metadata value, name argument was given multiple times",
	"function|load|#!lua flags=x\n", "ERR Invalid metadata value given: flags=x",
	"function|load|#!js name=a\n", "ERR Engine 'js' not found",
	"function|load|#!lua name=a\\0\n", "ERR Library names can only contain letters, numbers, or underscores(_) and must be at least one character long",
	"function|load|#!lua name=a\n", "ERR No functions registered",
	"function|load|#!lua name=a\nx y", "ERR Error compiling function: user_function:2: '=' expected near 'y'",
	"function|load|#!lua name=a\nredis.call('ping')", "ERR Error registering functions: ERR user_function:2: Script attempted to access nonexistent global variable 'call'",
	"function|load|#!lua name=a\nx = 1", "ERR Error registering functions: ERR user_function:2: Attempt to modify a readonly table",
	"function|load|#!lua name=a\nredis.register_function{function_name = 'f', callback = function() end, flags = {'x'}}", "ERR Error registering functions: ERR unknown flag given",
	"function|load|now|#!lua name=a\n", "ERR Unknown option given: now",
	"function|load|#!LUA NAME=Lib\nredis.register_function{function_name = 'f', description = 'd', flags = {'allow-oom', 'NO-WRITES'}, callback = function(keys, args) return {keys, args, redis.pcall(unpack(args))} end}", "Lib",
	"function|list", "[[library_name Lib engine LUA functions [[name f description d flags [no-writes allow-oom]]]]]",
	"function|list|libraryname|x*", "[]",
	"function|list|libraryname", "ERR library name argument was not given",
	"fcall_ro|F|1|k|echo|x", "[[k] [echo x] x]",
	"fcall|f|1|k|del|k", "[[k] [del k] ERR Write commands are not allowed from read-only scripts.]",
	"fcall|f|0|fcall|f|0", "[[] [fcall f 0] ERR This Redis command is not allowed from script]",
	"fcall|f|x", "ERR Bad number of keys provided",
	"fcall|f|2|k", "ERR Number of keys can't be greater than number of args",
	"fcall|f|-1", "ERR Number of keys can't be negative",
	"function|load|#!lua name=Lib\n", "ERR Library 'Lib' already exists",
	"function|load|#!lua name=b\nredis.register_function('F', function() end)", "ERR Function F already exists",
	"function|load|#!lua name=b\nredis.register_function('g', function() return KEYS end)", "b",
	"fcall|g|0", "ERR user_function:2: Script attempted to access nonexistent global variable 'KEYS' script: g, on @user_function:2.",
	"fcall_ro|g|0", "ERR Can not execute a script with write flag using *_ro command.",
	"function|load|replace|#!lua name=b\nerror()", "ERR Error registering functions: ERR user_function:2: Script attempted to access nonexistent global variable 'error'",
	"function|stats", "[running_script <nil> engines [LUA [libraries_count 2 functions_count 2]]]",
	"function|kill", "NOTBUSY No scripts in execution right now.",
	"function|restore|nonsense", "ERR DUMP payload version or checksum are wrong",
	"function|restore|nonsense|merge", "ERR Wrong restore policy given, value should be either FLUSH, APPEND or REPLACE.",
	"function|delete|lib", "ERR Library not found",
	"function|delete|Lib", "OK",
	"function|list|withcode", "[[library_name b engine LUA functions [[name g description <nil> flags []]] library_code #!lua name=b\nredis.register_function('g', function() return KEYS end)]]",
	"function|flush|now", "ERR FUNCTION FLUSH only supports SYNC|ASYNC option",
	"function|flush|async", "OK",
	"fcall|g|0", "ERR Function not found",
}

func (c *talk) holdsFunctionsConversation() {
	c.t.Helper()
	for i := 0; i < len(functionsConversation); i += 2 {
		command, want := functionsConversation[i], functionsConversation[i+1]
		if got := fmt.Sprint(dump.Parse([]byte(c.do(strings.Split(command, "|")...)))); got != want {
			c.t.Errorf("%q is answered with %q, want %q", command, got, want)
		}
	}
}

func (c *talk) dumpFunctions() string {
	_, payload, _ := strings.Cut(c.do("function", "dump"), "\r\n")
	return strings.TrimSuffix(payload, "\r\n")
}

func TestFunctionsBesideRedis(t *testing.T) {
	t.Parallel()
	if os.Getenv("KVASIR_REDIS8") == "" {
		t.Skip("make test-redis runs it")
	}
	ours := dial(t, redisServer(t, 1).gateways[0])
	for i, server := range []string{"KVASIR_REDIS8", "KVASIR_VALKEY9"} {
		theirs := dial(t, resp.StartServer(t, os.Getenv(server)))
		if i == 0 {
			theirs.holdsFunctionsConversation()
		}
		for n, pair := range [][2]*talk{{ours, theirs}, {theirs, ours}} {
			from, to := pair[0], pair[1]
			from.want("+OK\r\n", "function", "flush")
			to.want("+OK\r\n", "function", "restore", from.dumpFunctions(), "flush")
			from.says("one", "function", "load", libraryReturning("one", n))
			from.says("two", "function", "load", libraryReturning("two", 2)+strings.Repeat("\n-- a long library", 2000))
			to.want("+OK\r\n", "function", "restore", from.dumpFunctions())
			to.plays(fmt.Sprint("fcall one 1 k = ", n), "fcall_ro two_ro 0 = 2")
		}
	}
}

// dumpOfRedis8 is the reply of Redis 8.6 to FUNCTION DUMP. Its function f returns 7.
const dumpOfRedis8 = "\xf5\xc3@Q@m\x1f#!lua name=recorded\nredis.regist\x10er_function('f', \xe0\x00\r\x13) return 7 end) -- 7\xe0\x14\x00\x0177\r\x00\xf5\xe6\xf3m`yw\xd9"

func TestFunctions(t *testing.T) {
	t.Parallel()
	c := startCluster(t, 1)
	r := c.limited(t, &adminv1.NamespaceSettings{TtlMs: new(uint64(3_600_000))})
	r.holdsFunctionsConversation()

	r.want("+OK\r\n", "function", "restore", dumpOfRedis8)
	r.says("lib", "function", "load", libraryReturning("lib", 1))
	both := r.dumpFunctions()
	r.says("already exists", "function", "restore", both)
	r.says("lib", "function", "load", "replace", libraryReturning("lib", 2))
	r.want("+OK\r\n", "function", "restore", both, "replace")
	r.plays("fcall f 0 = 7", "fcall lib 1 k = 1", "keys * = [k]", "dbsize = 1", "scan 0 = [0 [k]]", "flushdb = OK", "flushall = OK", "randomkey = <nil>", "fcall lib_ro 0 = 1")
	r.plays("set "+database.Functions+" mine = OK", "del "+database.FunctionsDigest+" = 0", "fcall f 0 = 7")
	for _, key := range []string{database.Functions, database.FunctionsDigest} {
		if v, err := c.Get(t.Context(), []byte(key), client.Namespace("app")); err != nil || !v.ExpiresAt.IsZero() {
			t.Errorf("%s expires at %v: %v", key, v.ExpiresAt, err)
		}
	}

	padding := strings.Repeat(" ", 400<<10)
	r.says("big1", "function", "load", libraryReturning("big1", 0)+padding)
	r.says("big2", "function", "load", libraryReturning("big2", 0)+padding)
	r.says("can have 1024 KiB together", "function", "load", libraryReturning("big3", 0)+padding)
	r.want("+OK\r\n", "function", "restore", both, "flush")
	r.plays("fcall big1_ro 0 = ERR Function not found")

	if _, err := c.Put(t.Context(), []byte(database.Functions), []byte("garbage"), client.Namespace("app")); err != nil {
		t.Fatal(err)
	}
	r.says("FUNCTION FLUSH", "function", "list")
	r.plays("function flush = OK", "function list = []", "select 0 = OK")
	r.says("has no transactions or scripts", "function", "load", libraryReturning("lib", 1))
}

// In every kind of namespace with scripts, each node runs the new code once a change is acknowledged.
func TestFunctionsAtAllNodes(t *testing.T) {
	t.Parallel()
	c := startCluster(t, 3)
	kinds := map[string][]*talk{"none": c.partitioned(t, "none"), "tag": c.partitioned(t, "tag")}
	for _, gateway := range c.gateways {
		kinds["conditional"] = append(kinds["conditional"], in(t, "1", gateway))
	}
	for kind, nodes := range kinds {
		t.Run(kind, func(t *testing.T) {
			t.Parallel()
			for _, r := range nodes {
				r.t = t
			}
			for n, loader := range nodes {
				loader.says("lib", "function", "load", "replace", libraryReturning("lib", n))
				want := fmt.Sprintf(":%d\r\n", n)
				for _, r := range nodes {
					r.want(want, "fcall_ro", "lib_ro", "0")
					r.want(want, "fcall", "lib", "2", "{a}", "{b}")
					r.want(want, "fcall", "lib", "1", "{kvasir-functions}")
					r.send([]byte(strings.Repeat(texts("fcall", "lib", "1", fmt.Sprint("k", n)), 3)))
					r.hears(want, want, want)
				}
			}
			// A transaction sees its own change, and other nodes see it after EXEC.
			got := nodes[0].exec([]string{"function", "load", "replace", libraryReturning("lib", 9)}, []string{"fcall", "lib", "1", "k"})
			if got != "*2\r\n$3\r\nlib\r\n:9\r\n" {
				t.Errorf("EXEC is answered with %q", got)
			}
			nodes[1].plays("fcall lib_ro 0 = 9", "function delete lib = OK")
			nodes[2].plays("fcall lib_ro 0 = ERR Function not found")
		})
	}
}

func TestFunctionsInAFullOrReadOnlyNamespace(t *testing.T) {
	t.Parallel()
	c := startCluster(t, 1)
	r := c.limited(t, &adminv1.NamespaceSettings{MaxBytes: new(uint64(200_000)), Evict: new(true)})
	r.says("lib", "function", "load", libraryReturning("lib", 1))
	r.want("+OK\r\n", "set", "oldest", "v")
	r.store(numbered("k%d", 250), strings.Repeat("v", 1000))
	r.until(":0", "exists", "oldest")
	r.plays("fcall lib_ro 0 = 1")

	if _, err := c.control.UpdateNamespace(t.Context(), &adminv1.UpdateNamespaceRequest{Name: "app", Settings: &adminv1.NamespaceSettings{ReadOnly: new(true)}}); err != nil {
		t.Fatal(err)
	}
	r.until("-READONLY", "fcall", "lib", "1", "k")
	r.says("READONLY", "function", "flush")
	r.plays("fcall lib_ro 0 = 1")
	r.says("lib_ro", "function", "list")
}
