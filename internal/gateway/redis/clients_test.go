package redis_test

import (
	"bytes"
	"io"
	"net"
	"net/http"
	"os"
	"os/exec"
	"regexp"
	"sync/atomic"
	"testing"
	"time"

	"github.com/kvasirdb/kvasir/internal/test/harness/loopback"
	"github.com/kvasirdb/kvasir/internal/test/harness/slow"
)

// sessions do the same with the client libraries that Debian has packages of. Each prints ok at the end.
var sessions = map[string][]string{
	"/usr/bin/python3": {"-c", "import redis", "-c", `
import redis, sys
r = redis.Redis(port=int(sys.argv[1]), db=1)
assert r.ping() and r.set("py:bytes", b"\x00\r\n\xff") and r.get("py:bytes") == b"\x00\r\n\xff"
assert r.incr("py:visits") == 1 and r.incrby("py:visits", 4) == 5
assert r.set("py:lock", "me", nx=True, px=60000) and not r.set("py:lock", "you", nx=True, px=60000)
assert 0 < r.pttl("py:lock") <= 60000
assert r.execute_command("DELIFEQ", "py:lock", "you") == 0 and r.execute_command("DELIFEQ", "py:lock", "me") == 1
p = r.pipeline(transaction=False)
p.set("py:a", 1).incr("py:a").get("py:a").mget("py:a", "py:none")
assert p.execute() == [True, 2, b"2", [b"2", None]]
assert r.pipeline().incr("py:a").set("other", 1).execute() == [3, True]
def double(p):
    n = int(p.get("py:a")); p.multi(); p.set("py:a", 2 * n)
assert r.transaction(double, "py:a") == [True] and r.get("py:a") == b"6"
with r.lock("py:lock", timeout=60) as held:
    assert not r.lock("py:lock").acquire(blocking=False) and held.extend(60) and r.pttl("py:lock") > 60000
assert r.client_info()["db"] == 1 and r.info("stats")["total_commands_processed"] > 0
assert sorted(r.scan_iter("py:*", count=2)) == [b"py:a", b"py:bytes", b"py:visits"]
listener = r.pubsub()
listener.subscribe("py:news"); listener.psubscribe("py:n*")
def heard(): m = listener.get_message(timeout=20); return m["type"], m["data"]
assert [heard(), heard()] == [("subscribe", 1), ("psubscribe", 2)]
assert r.publish("py:news", b"\x00\xff") == 2 and [heard(), heard()] == [("message", b"\x00\xff"), ("pmessage", b"\x00\xff")]
assert r.pubsub_numsub("py:news") == [(b"py:news", 1)] and r.pubsub_channels("py:*") == [b"py:news"]
assert r.pipeline().incr("py:a").publish("py:new", "7").execute() == [7, 1] and heard() == ("pmessage", b"7")
listener.ping("there"); assert heard() == ("pong", b"there")
listener.close()
try:
    r.lpush("py:list", "x")
    raise SystemExit("a list was made")
except redis.ResponseError as e:
    assert "no lists" in str(e)
print("ok")`},
	"perl": {"-e", "use Redis", "-e", `
use strict; use Redis;
my $r = Redis->new(server => "127.0.0.1:$ARGV[0]"); $r->select(1);
$r->set("perl:a", "x y") eq "OK" && $r->get("perl:a") eq "x y" or die "get";
$r->incr("perl:n") == 1 && $r->incrby("perl:n", 2) == 3 or die "incr";
$r->set("perl:lock", "me", "NX", "PX", 60000) eq "OK" or die "lock";
defined $r->set("perl:lock", "you", "NX", "PX", 60000) and die "two holders";
my @got; $r->get("perl:a", sub { push @got, $_[0] }); $r->get("perl:n", sub { push @got, $_[0] }); $r->wait_all_responses;
"@got" eq "x y 3" or die "pipeline: @got";
$r->multi; $r->incr("perl:n"); $r->get("perl:a"); "@{[$r->exec]}" eq "4 x y" or die "transaction";
$r->eval("return redis.call('incr', KEYS[1])", 1, "perl:n") == 5 or die "script";
eval { $r->rpush("perl:list", 1) }; $@ =~ /no lists/ or die "list: $@";
print "ok\n";`},
	"ruby": {"-e", `require "redis"`, "-e", `
require "redis"
r = Redis.new(port: ARGV[0].to_i, db: 1)
def check(ok) = ok || raise("failed: line #{caller_locations(1, 1)[0].lineno}")
check r.set("ruby:a", "x") == "OK" && r.get("ruby:a") == "x"
check r.incr("ruby:n") == 1
check r.set("ruby:lock", "me", nx: true, px: 60000) && !r.set("ruby:lock", "you", nx: true, px: 60000)
check r.pipelined { |p| p.set("ruby:b", "1"); p.incr("ruby:b"); p.get("ruby:b") } == ["OK", 2, "2"]
check r.scan_each(match: "ruby:*", count: 2).to_a.sort == %w[ruby:a ruby:b ruby:lock ruby:n]
check r.watch("ruby:b") { r.multi { |m| m.incr("ruby:b"); m.incr("ruby:n") } } == [3, 2]
check r.eval("return redis.call('get', KEYS[1])", keys: ["ruby:b"]) == "3"
Redis.new(port: ARGV[0].to_i, db: 1).then { |s| s.subscribe("ruby:news") { |on| on.subscribe { check r.publish("ruby:news", "x") == 1 }; on.message { |_, m| check m == "x"; s.unsubscribe } } }
begin; r.lpush("ruby:list", 1); check false; rescue Redis::CommandError => e; check e.message.include?("no lists"); end
puts "ok"`},
	"php": {"-r", `exit(class_exists("Redis") && stream_resolve_include_path("Predis/autoload.php") ? 0 : 1);`, "-r", `
$r = new Redis(); $r->connect("127.0.0.1", (int)$argv[1]); $r->select(1);
function check($ok) { if (!$ok) { debug_print_backtrace(); exit(1); } }
check($r->set("php:a", "x") && $r->get("php:a") === "x" && $r->get("php:none") === false);
check($r->incr("php:n") === 1 && $r->incrBy("php:n", 2) === 3);
check($r->set("php:lock", "me", ["nx", "px" => 60000]) && !$r->set("php:lock", "you", ["nx", "px" => 60000]));
check($r->multi(Redis::PIPELINE)->set("php:b", "1")->incr("php:b")->get("php:b")->exec() === [true, 2, "2"]);
$it = null; $found = []; while (($keys = $r->scan($it, "php:*", 2)) !== false) { $found = array_merge($found, $keys); }
sort($found); check($found === ["php:a", "php:b", "php:lock", "php:n"]);
check($r->watch("php:b") && $r->multi()->incr("php:b")->incr("php:n")->exec() === [3, 4]);
ini_set("session.save_handler", "redis"); ini_set("session.save_path", "tcp://127.0.0.1:$argv[1]?database=1"); ini_set("redis.session.locking_enabled", "1");
session_id("s1"); session_start(); $_SESSION["n"] = 1; check($r->exists("PHPREDIS_SESSION:s1_LOCK") === 1);
session_write_close(); check($r->exists("PHPREDIS_SESSION:s1_LOCK") === 0 && $r->get("PHPREDIS_SESSION:s1") === "n|i:1;");
require "Predis/autoload.php"; $p = new Predis\Client(["port" => (int)$argv[1], "database" => 1]);
check($p->transaction(["cas" => true, "watch" => "php:n"], function ($tx) { $n = $tx->get("php:n"); $tx->multi(); $tx->incrby("php:b", $n); }) === [7]);
check($r->lPush("php:list", "x") === false && strpos($r->getLastError(), "no lists") !== false);
echo "ok\n";`},
	"/bin/python3": { // frameworks
		"-c", "import django_redis, dogpile.cache, limits, flask_limiter", "-c", `
import sys
from django.conf import settings
url = "redis://127.0.0.1:%s/1" % sys.argv[1]
settings.configure(CACHES={"default": {"BACKEND": "django_redis.cache.RedisCache", "LOCATION": url}})
from django.core.cache import cache
cache.set_many({"a": 1, "b": 2})
assert cache.incr("a", 4) == 5 and cache.get_many(["a", "b"]) == {"a": 5, "b": 2}
with cache.lock("lock", timeout=60): assert cache.has_key("lock")
assert not cache.has_key("lock")
import dogpile.cache
region = dogpile.cache.make_region().configure("dogpile.cache.redis", arguments={"url": url, "distributed_lock": True, "thread_local_lock": False, "redis_expiration_time": 60})
region.set_multi({"dog:a": 1, "dog:b": 2})
assert region.get_or_create("dog:c", lambda: 3) == 3 and region.get_multi(["dog:a", "dog:b", "dog:c"]) == [1, 2, 3]
import limits
storage = limits.storage.storage_from_string(url)
window = limits.strategies.FixedWindowRateLimiter(storage)
assert [window.hit(limits.parse("2/hour"), "ann") for _ in range(3)] == [True, True, False]
import flask, flask_limiter
app = flask.Flask("app")
app.route("/")(lambda: "hello")
limiter = flask_limiter.Limiter(key_func=lambda: "bob", app=app, default_limits=["2/hour"], storage_uri=url)
assert [app.test_client().get("/").status_code for _ in range(3)] == [200, 200, 429]
print("ok")`,
	},
	"node": {"-e", `require("redis")`, "-e", `
const assert = require("assert"), r = require("redis").createClient({url: "redis://127.0.0.1:" + process.argv[1] + "/1"});
(async () => {
  await r.connect(); await r.watch("node:a");
  assert.deepEqual(await r.multi().set("node:a", "1").incr("node:n").get("node:a").exec(), ["OK", 1, "1"]);
  assert.equal(await r.eval("return redis.call('incr', KEYS[1])", {keys: ["node:n"]}), 2);
  const s = r.duplicate(); await s.connect();
  let heard; const message = new Promise(resolve => heard = resolve); await s.pSubscribe("node:*", (...got) => heard(got));
  assert.equal(await r.publish("node:news", "x"), 1); assert.deepEqual(await message, ["x", "node:news"]);
  await s.pUnsubscribe(); await s.quit();
  await r.quit(); console.log("ok");
})();`},
	"redis-cli": {"--version", "", "", ""},
}

// The libraries that programs use today work as with Redis. Where a language or its library is missing, make test-redis
// fetches it.
func TestClients(t *testing.T) {
	slow.Test(t)
	t.Parallel()
	c := startCluster(t, 1)
	_, port, _ := net.SplitHostPort(c.gateways[0])
	for program, args := range sessions {
		t.Run(program, func(t *testing.T) {
			env := append(os.Environ(), "NODE_PATH=/usr/share/nodejs") // for a node that is not Debian's
			probe := exec.Command(program, args[0], args[1])
			if probe.Env = env; probe.Run() != nil && program != "redis-cli" {
				t.Skipf("%s or its library for Redis is missing", program)
			}
			run := exec.Command(program, args[2], args[3], port)
			if run.Env = env; program == "redis-cli" {
				if _, err := exec.LookPath(program); err != nil {
					t.Skip("redis-cli is missing")
				}
				run = exec.Command("sh", "-c", `set -e; r() { redis-cli -p "$0" -n 1 "$@"; }
					[ "$(r set greeting hello)" = OK ]; [ "$(r get greeting)" = hello ]; [ "$(r incr n)" = 1 ]
					[ "$(r --scan --pattern 'gree*')" = greeting ]; [ "$(printf 'echo a\necho b\n' | r | tr -d '\n')" = ab ]
					r lpush list x | grep -q "no lists"; r -3 hello | grep -q kvasir || true; echo ok`, port)
			}
			if out, err := run.CombinedOutput(); err != nil || string(out) != "ok\n" {
				t.Errorf("%v: %s", err, out)
			}
		})
	}
	t.Run("go", func(t *testing.T) { // go-redis belongs to a module of its own, which takes long to build
		if os.Getenv("KVASIR_REDIS") == "" {
			t.Skip("make test-redis runs it")
		}
		run := exec.Command("go", "test", "-count=1", "-run", "^TestGoRedis", ".")
		run.Dir, run.Env = "../../test/bench/peers", append(os.Environ(), "KVASIR_REDIS_ADDRESS="+c.gateways[0], "KVASIR_REDIS_DATABASE_0="+redisServer(t, 1).gateways[0])
		if out, err := run.CombinedOutput(); err != nil {
			t.Errorf("%v: %s", err, out)
		}
	})
}

// These need what kvctl namespace create --redis --database-0 gives.
const frameworks = `
import sys, django, limits, redis.sentinel
from django.conf import settings
url = "redis://127.0.0.1:%s/" % sys.argv[1]
settings.configure(CACHEOPS_REDIS=url + "2", CACHEOPS={"auth.*": {"ops": "all", "timeout": 60}}, DATABASES={"default": {"ENGINE": "django.db.backends.sqlite3", "NAME": ":memory:"}},
    INSTALLED_APPS=["django.contrib.contenttypes", "django.contrib.auth", "cacheops"], DEBUG=True)
django.setup()
from django.core.management import call_command
from django.contrib.auth.models import Group
from django.db import connection
call_command("migrate", verbosity=0)
def queries(want):
    before = len(connection.queries)
    assert Group.objects.filter(name="staff").count() == want
    return len(connection.queries) - before
assert [queries(0), queries(0)] == [1, 0]
Group.objects.create(name="staff")
assert [queries(1), queries(1)] == [1, 0]

storage = limits.storage.storage_from_string(url + "3")
window, limit = limits.strategies.MovingWindowRateLimiter(storage), limits.parse("2/hour")
assert [window.hit(limit, "ann") for _ in range(3)] == [True, True, False]
assert storage.reset() == 1 and window.hit(limit, "ann")

master = redis.sentinel.Sentinel([("127.0.0.1", int(sys.argv[1]))]).master_for("mymaster")
assert master.set("k", 1, ex=1000) and master.get("k") and not master.get("absent")
print("ok")`

func TestClientsOfDatabases(t *testing.T) {
	slow.Test(t)
	t.Parallel()
	if _, err := exec.LookPath("prometheus-redis-exporter"); err != nil || exec.Command("/usr/bin/python3", "-c", "import limits, funcy").Run() != nil {
		t.Skip("make test-redis fetches the programs")
	}
	address := redisServer(t, 1).gateways[0]
	_, port, _ := net.SplitHostPort(address)
	if out, err := exec.Command("/usr/bin/python3", "-c", frameworks, port).CombinedOutput(); err != nil || string(out) != "ok\n" {
		t.Fatalf("%v: %s", err, out)
	}
	listen := loopback.Addresses(t, 1)[0]
	exporter := exec.CommandContext(t.Context(), "prometheus-redis-exporter", "-redis.addr", address, "-web.listen-address", listen)
	if err := exporter.Start(); err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = exporter.Wait() }) // the context has killed it
	page := []byte{}
	for end := time.Now().Add(20 * time.Second); !bytes.Contains(page, []byte("redis_db_keys")) && time.Now().Before(end); time.Sleep(100 * time.Millisecond) {
		if reply, err := http.Get("http://" + listen + "/metrics"); err == nil {
			page, _ = io.ReadAll(reply.Body)
			reply.Body.Close()
		}
	}
	for _, line := range []string{`redis_up 1`, `redis_db_keys{db="db0"} 1`, `redis_db_keys_expiring{db="db0"} 1`, `redis_db_keys{db="db3"} 1`, `redis_commands_total{cmd="sentinel"} 1`} {
		if !bytes.Contains(page, []byte("\n"+line+"\n")) {
			t.Errorf("the exporter lacks %s", line)
		}
	}
	if !regexp.MustCompile(`(?s)\nredis_keyspace_hits_total [1-9].*\nredis_keyspace_misses_total [1-9]`).Match(page) {
		t.Errorf("the exporter has no hits or no misses:\n%s", page)
	}
}

// With the options that docs/use/redis.md names, libraries do not send a command again when its connection breaks.
func TestRepetitionTurnedOff(t *testing.T) {
	slow.Test(t)
	t.Parallel()
	for program, args := range map[string][]string{
		"/usr/bin/python3": {"-c", `
import redis, sys
from redis.backoff import NoBackoff
from redis.retry import Retry
try: redis.Redis(port=int(sys.argv[1]), retry=Retry(NoBackoff(), 0)).incr("n")
except redis.ConnectionError: print("ok")`},
		"ruby": {"-e", `
require "redis"
begin; Redis.new(port: ARGV[0].to_i, reconnect_attempts: 0).incr("n"); rescue Redis::BaseConnectionError; puts "ok"; end`},
	} {
		t.Run(program, func(t *testing.T) {
			if probe := sessions[program]; exec.Command(program, probe[0], probe[1]).Run() != nil {
				t.Skipf("%s or its library for Redis is missing", program)
			}
			l, err := net.Listen("tcp", "127.0.0.1:0")
			if err != nil {
				t.Fatal(err)
			}
			defer l.Close()
			var sent atomic.Int64
			go func() {
				for conn, err := l.Accept(); err == nil; conn, err = l.Accept() {
					for b := make([]byte, 4096); ; {
						n, err := conn.Read(b)
						if counts := bytes.Contains(bytes.ToLower(b[:n]), []byte("incr")); err != nil || counts {
							if counts {
								sent.Add(1)
							}
							conn.Close()
							break
						}
						_, _ = conn.Write([]byte("+OK\r\n")) // to what a library sends first
					}
				}
			}()
			_, port, _ := net.SplitHostPort(l.Addr().String())
			if out, err := exec.Command(program, args[0], args[1], port).CombinedOutput(); err != nil || string(out) != "ok\n" || sent.Load() != 1 {
				t.Errorf("INCR was sent %d times, want 1: %v, %s", sent.Load(), err, out)
			}
		})
	}
}
