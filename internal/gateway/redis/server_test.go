package redis_test

import (
	"crypto/sha1"
	"fmt"
	"regexp"
	"strings"
	"testing"

	"github.com/kvasirdb/kvasir/internal/core/topology"
	"github.com/kvasirdb/kvasir/internal/redis/engine"
)

// These tests are about the commands for operators and tools.

func (c *talk) clientID() string { return strings.Trim(c.do("client", "id"), ":\r\n") }

// monitors fails unless the next lines of a monitor show some commands.
func (c *talk) monitors(commands ...string) {
	c.t.Helper()
	for _, want := range commands {
		if got := c.read(); !regexp.MustCompile(`^\+\d+\.\d{6} \[\d+ [\d.]+:\d+\] ` + regexp.QuoteMeta(want) + "\r\n$").MatchString(got) {
			c.t.Errorf("the monitor shows %q, want %s", got, want)
		}
	}
}

func TestCommandsThatReachOtherNodes(t *testing.T) {
	t.Parallel()
	c := startCluster(t, 3)
	c.awaitHubs(t)
	nodes := c.partitioned(t, "none")
	r, worker := nodes[0], nodes[1]

	t.Run("MONITOR", func(t *testing.T) {
		monitor, stranger := in(t, "none", c.gateways[2]), in(t, "1", c.gateways[1])
		monitor.want("+OK\r\n", "monitor")
		stranger.plays("set other namespace = OK")
		worker.plays("set k v = OK", "config get save = [save ]", "multi = OK", "del k = QUEUED", "discard = OK", "multi = OK", "incr n = QUEUED", "exec = [1]")
		worker.says("WRONGPASS", "auth", "secret")
		worker.send([]byte(texts("incr", "n") + texts("hset", "n", "f", "v") + texts("get", "n")))
		worker.hears(":2\r\n", "-"+engine.ErrWrongType+"\r\n", "$1\r\n2\r\n")
		monitor.monitors(`"set" "k" "v"`, `"multi"`, `"discard"`, `"multi"`, `"incr" "n"`, `"exec"`, `"auth" "(redacted)"`, `"incr" "n"`, `"hset" "n" "f" "v"`, `"get" "n"`)
		r.says(" flags=O ", "client", "list", "flags", "O")
		monitor.monitors(`"client" "list" "flags" "O"`)
		monitor.want("+RESET\r\n", "reset")
		worker.plays("get k = v")
		monitor.want("+PONG\r\n", "ping")
	})

	t.Run("CLIENT UNBLOCK", func(*testing.T) {
		id := worker.clientID()
		r.plays("client unblock "+id+" = 0", "client unblock 1 = 0")
		for how, want := range map[string]string{"timeout": "*-1\r\n", "error": "-UNBLOCKED client unblocked via CLIENT UNBLOCK\r\n"} {
			worker.send([]byte(texts("blpop", "jobs", "0")))
			r.becomes(":1\r\n", "client", "unblock", id, how)
			worker.hears(want)
		}
		worker.plays("rpush jobs a = 1", "blpop jobs 0 = [jobs a]")
	})

	t.Run("SCRIPT KILL", func(*testing.T) {
		c.set(t, map[string]string{topology.KeyMaxScriptTime: "1m", "slow_request": "5ms"})
		for _, node := range nodes {
			node.becomes("\r\n5000\r", "config", "get", "slowlog-log-slower-than")
		}
		r.says("NOTBUSY", "script", "kill")
		worker.send([]byte(texts("eval", "redis.call('set', 'killed', 1) while true do end", "0") + texts("set", "behind", "1")))
		r.becomes("+OK\r\n", "script", "kill")
		if got := worker.read(); !strings.Contains(got, "Script killed by user") {
			t.Errorf("the script is answered with %q", got)
		}
		worker.read()
		worker.plays("exists killed = 0")
	})

	t.Run("SCRIPT SHOW", func(*testing.T) {
		worker.want(":5\r\n", "eval", "return 5", "0")
		r.plays(fmt.Sprintf("script show %x = return 5", sha1.Sum([]byte("return 5"))), "script show none = NOSCRIPT No matching script.")
	})

	t.Run("filters", func(*testing.T) {
		id := worker.clientID()
		worker.plays("client setname w = OK", "client setinfo lib-name go = OK", "client setinfo lib-ver 1.2 = OK", "client capa redirect later = OK")
		for filter, listed := range map[string]bool{
			"name w": true, "lib-name go lib-ver 1.2": true, "capa r": true, "id 1 " + id + " type normal": true, "name w ip 127.0.0.1 flags N db -1": true, "name w not-id 1 not-user x": true,
			"name w not-lib-ver 1.2": false, "name w maxage 1000": false, "name w idle 1000": false, "name w db 0": false, "name w flags b": false, "name w not-capa r": false,
		} {
			list := r.do(append([]string{"client", "list"}, strings.Fields(filter)...)...)
			if strings.Contains(list, "id="+id+" ") != listed || strings.Count(list, "addr=") > 2 || list[0] == '-' {
				t.Errorf("CLIENT LIST %s: %q", filter, list)
			}
		}
		r.plays("client list not-maxage 1 = ERR syntax error", "client kill maxage 0 = ERR maxage should be greater than 0", "client kill name w maxage 1000 = 0")
		r.becomes(":1\r\n", "client", "kill", "name", "w", "maxage", "1")
	})
}

func TestCommandsAboutTheServer(t *testing.T) {
	t.Parallel()
	c := startCluster(t, 1)
	r := c.partitioned(t, "none")[0]

	t.Run("CLIENT REPLY", func(*testing.T) {
		send := func(commands string) {
			var all []byte
			for command := range strings.SplitSeq(commands, ",") {
				all = append(all, texts(strings.Fields(command)...)...)
			}
			r.send(all)
		}
		send("client reply off,incr n,incr n,nonsense,client reply skip,multi,incr n,exec,incr n,client reply on,client reply skip,incr n,incr n,incr n")
		r.hears("+OK\r\n", ":6\r\n", ":7\r\n")
		send("client reply off,reset,select none,multi")
		r.hears("+RESET\r\n", "+OK\r\n", "+OK\r\n")
		r.says("cannot be part of a transaction", "client", "reply", "off")
		r.plays("discard = OK")
	})

	t.Run("HELP", func(*testing.T) {
		for name := range strings.FieldsSeq("ACL CLIENT COMMAND COMMANDLOG CONFIG DEBUG FUNCTION LATENCY MEMORY MODULE OBJECT PUBSUB SCRIPT SLOWLOG XGROUP XINFO") {
			help := r.do(name, "help")
			if !strings.Contains(help, "+"+name+" <subcommand>") {
				t.Errorf("%s HELP: %.100q", name, help)
			}
			for _, line := range regexp.MustCompile(`\n\+([A-Z-]+)`).FindAllStringSubmatch(help, -1)[1:] {
				if args := [][]byte{[]byte(name), []byte(line[1])}; engine.Find(args).LacksSubcommand(args) {
					t.Errorf("the help of %s has %s", name, line[1])
				}
			}
		}
		r.says("+XINFO <subcommand>", "eval", "return redis.call('xinfo', 'help')", "0")
	})

	t.Run("what is missing says why", func(*testing.T) {
		for command, why := range map[string]string{
			"ARSET k 0 v": "no arrays", "vadd k": "no vector sets", "JSON.GET k": "no modules", "hotkeys start": "kvctl top", "bgrewriteaof": "compacts",
			"module load x": "no modules", "client pause 1": "--read-only", "acl setuser x": "kvctl user", "commandlog len large-reply": "kvctl slow",
			"eval return(redis.call('vsim','k')) 0": "no vector sets", "config set appendonly no": "kvctl config set",
		} {
			if got := r.do(strings.Fields(command)...); !strings.HasPrefix(got, "-ERR ") || !strings.Contains(got, why) {
				t.Errorf("%s: %q, want an error with %q", command, got, why)
			}
		}
	})

	t.Run("true answers", func(*testing.T) {
		r.plays("save = OK", "bgsave schedule = Background saving started", "module list = []", "acl whoami = default", "client unpause = OK", "config rewrite = OK",
			"config set appendonly yes timeout 0 = OK", "memory purge = OK", "command list filterby pattern FCALL* = [fcall fcall_ro]", "command list filterby module x = []",
			"command getkeysandflags get k = [[k [RO access]]]", "command getkeysandflags fcall f 1 k = [[k [RW access update]]]",
			"acl cat scripting = [eval eval_ro evalsha evalsha_ro fcall fcall_ro function script]",
			"eval return(redis.call('lastsave')-redis.call('time')[1]<=0) 0 = 1", "eval return(redis.call('lastsave')>1e9) 0 = 1")
		r.says("total.allocated", "memory", "stats")
		if a, b := r.do("acl", "genpass"), r.do("acl", "genpass"); a == b || !strings.HasPrefix(a, "$64\r\n") || !strings.HasPrefix(r.do("acl", "genpass", "5"), "$2\r\n") {
			t.Errorf("the passwords are %q and %q", a, b)
		}
	})

	t.Run("version", func(*testing.T) {
		for _, version := range []string{"7.4.0", "8.4.1"} {
			r.becomes("version\r\n$5\r\n"+version, "hello")
			r.says("redis_version:"+version, "info", "server")
			r.plays("eval return(redis.REDIS_VERSION) 0 = " + version)
			c.set(t, map[string]string{topology.KeyRedisVersion: "8.4.1"})
		}
	})

	t.Run("latency", func(*testing.T) {
		r.plays("config resetstat = OK", "latency histogram echo = []", "echo a = a", "echo b = b")
		r.says("$5\r\ncalls\r\n:2\r\n", "latency", "histogram", "echo")
		c.set(t, map[string]string{"slow_request": "1ms"})
		r.becomes("\r\n1\r", "config", "get", "latency-monitor-threshold")
		r.want("$-1\r\n", "eval", "while os.clock() < 0.005 do end", "0")
		r.says("EVAL", "commandlog", "get", "1", "slow")
		r.says("*1\r\n*4\r\n$7\r\ncommand\r\n", "latency", "latest")
		r.says("\r\n*2\r\n:", "latency", "history", "command")
		r.plays("latency history fork = []", "latency reset fork = 0", "latency reset = 1", "latency latest = []", "commandlog len slow = 0")
	})
}
