package redis_test

import (
	"crypto/sha1"
	"fmt"
	"math/rand/v2"
	"slices"
	"strconv"
	"strings"
	"testing"

	"github.com/kvasirdb/kvasir/internal/test/harness/slow"
)

// grammar makes commands as people and programs send them, right and wrong ones, for few keys, so that they meet.
type grammar struct{ *rand.Rand }

func (g grammar) one(of string) string {
	words := strings.Fields(of)
	return words[g.IntN(len(words))]
}

func (g grammar) key() string { return "k" + strconv.Itoa(g.IntN(6)) }

func (g grammar) number() string {
	return g.one("0 1 -1 2 7 10 -3 42 100 9223372036854775807 -9223372036854775808 9223372036854775808 +5 007 1.5 x -0 12a")
}

func (g grammar) value() string {
	switch g.IntN(8) {
	case 0:
		return ""
	case 1:
		return "two words"
	case 2:
		return "\x00\r\n\xff"
	case 3, 4:
		return g.number()
	case 5:
		return g.one("3.14 1e3 -0.5 5.0e-3 inf nan 0x10 .5 1_0 1e400 010 -Infinity 5. 0b1 1e5000 1e-5000 0x1p3")
	}
	return g.one("a hello abcdefghijklmnop")
}

// seconds returns times to live that do not end while the test runs.
func (g grammar) seconds() string { return g.one("1000 5000 100000 1000 0 -1 abc 9223372036854775807") }

// moment returns times of which no two are equal, since a command may be served a millisecond later here than there.
func (g grammar) moment() string {
	if g.IntN(4) == 0 {
		return g.seconds()[:1]
	}
	return strconv.Itoa(2000 + g.IntN(1e8))
}

func (g grammar) options() (out []string) {
	for range g.IntN(4) {
		switch option := g.one("nx xx get keepttl ex px NX Get EX foo"); strings.ToLower(option) {
		case "ex":
			out = append(out, option, g.seconds())
		case "px":
			out = append(out, option, g.one("1000000 5000000 0 -5 x"))
		default:
			out = append(out, option)
		}
	}
	return out
}

// comparison returns an option that compares the value of a key. The digests are those of "a" and "hello".
func (g grammar) comparison(p peer) []string {
	option := g.one("ifeq IFEQ ifne ifdeq ifdne")
	switch {
	case p == valkey9:
		return []string{"ifeq", g.value()}
	case strings.HasPrefix(option, "ifd"):
		return []string{option, g.one("e6c632b61e964e1f 9555E8555C62DCFD 9555e8555c62dcfd")}
	}
	return []string{option, g.value()}
}

func (g grammar) command(p peer) []string {
	k, v := g.key(), g.value()
	switch g.IntN(49) {
	case 42, 43:
		return slices.Concat([]string{"set", k, v}, g.options(), g.comparison(p))
	case 44:
		if p == valkey9 {
			return []string{"delifeq", k, v}
		}
		return append([]string{"delex", k}, g.comparison(p)[:g.IntN(8)%3]...)
	case 45:
		if p == valkey9 {
			return []string{"bitcount", k, g.number()}
		}
		return []string{"digest", k}
	case 46:
		return append([]string{"msetex", g.one("2 2 2 2 1 3 0"), k, v, g.key(), g.value()}, g.options()...)
	case 47:
		return append([]string{"msetex", "1", k, v}, g.options()...)
	case 48:
		return []string{"lcs", k, g.key()}
	case 0, 1, 2:
		return append([]string{"set", k, v}, g.options()...)
	case 3, 4, 5:
		return []string{"get", k}
	case 6:
		return []string{"SetNX", k, v}
	case 7:
		return []string{"setex", k, g.seconds(), v}
	case 8:
		return []string{"psetex", k, g.one("5000000 0 x"), v}
	case 9:
		return []string{"getset", k, v}
	case 10:
		return []string{"getdel", k}
	case 11:
		return append([]string{"getex", k}, g.options()...)
	case 12:
		return []string{"getex", k, g.one("persist PERSIST")}
	case 13:
		return []string{"mget", k, g.key(), g.key()}
	case 14:
		return []string{"mset", k, v, g.key(), g.value()}
	case 15:
		return []string{"msetnx", k, v}
	case 16:
		return []string{g.one("del unlink exists"), k, g.key(), g.key()}
	case 17, 18:
		return []string{g.one("ttl pttl expiretime pexpiretime"), k}
	case 19, 20:
		return []string{g.one("expire EXPIRE"), k, g.seconds()}
	case 21:
		return []string{"expire", k, g.moment(), g.one("nx xx gt lt foo")}
	case 22:
		return []string{"expire", k, g.moment(), g.one("nx xx gt lt"), g.one("nx xx gt lt")}
	case 23:
		return []string{"pexpire", k, g.one("5000000 1000000 0 -1 x 9223372036854775807")}
	case 24:
		if g.IntN(2) == 0 {
			return []string{"expireat", k, g.one("1 0 4000000000 -1 x")}
		}
		return []string{"pexpireat", k, g.one("1 0 4000000000000 -1 x")}
	case 25:
		return []string{"persist", k}
	case 26, 27:
		return []string{g.one("incr decr"), k}
	case 28, 29:
		return []string{g.one("incrby decrby"), k, g.number()}
	case 30, 31:
		return []string{"incrbyfloat", k, g.one("1 0.1 -2.5 1e3 x inf 0.30000000000000004 1e-20 nan")}
	case 32, 33:
		return []string{"append", k, v}
	case 34:
		return []string{"strlen", k}
	case 35, 36:
		return []string{"getrange", k, g.one("0 1 -1 -3 2 -100 100 x"), g.one("0 1 -1 -3 5 100 -100")}
	case 37:
		return []string{"type", k}
	case 38:
		return []string{"keys", g.one("* k? k[0-2] k[^0-2] k\\1 x* k[2-0 [k]*")}
	case 39:
		return []string{"dbsize"}
	case 40:
		return strings.Fields(g.one("get set,a setex,a,b del ping,a,b echo nosuch,a,b nosuch incrby,a expire,a mset,a mset,a,b,c msetnx,a,b,c scan,x scan,0,count,0 scan,0,foo,1 scan,0,match select,x,y client,nosuch getrange,a"))
	}
	return []string{g.one("ping PING"), v}
}

// pieces are parts of scripts. All keys are among KEYS, and no reply depends on a clock.
var pieces = []string{
	"r[#r+1] = redis.call('get', K)", "r[#r+1] = redis.pcall('incrby', K, ARGV[1])", "redis.call('set', K, ARGV[2], 'nx')", "r[#r+1] = redis.call('set', K, #r / 3)",
	"if redis.call('get', K) == ARGV[1] then r[#r+1] = redis.call('del', K) end", "redis.call('incr', K)", "r[#r+1] = redis.call('pexpire', K, 5e6)",
	"r[#r+1] = redis.call('mget', KEYS[1], KEYS[2])", "r[#r+1] = redis.call('exists', K, K)", "r[#r+1] = redis.call('ttl', K) > 0", "r[#r+1] = redis.call('append', K, 1 / 3 .. '')",
	"r[#r+1] = redis.call('msetnx', KEYS[1], 1, KEYS[2], 2)", "r[#r+1] = select(2, pcall(redis.call, 'decr', K))", "r[#r+1] = redis.call('type', K).ok",
	"r[#r+1] = redis.pcall('nosuch')", "r[#r+1] = redis.pcall('get')", "r[#r+1] = redis.pcall('multi')", "r[#r+1] = redis.pcall('set', K, {})", "r[#r+1] = redis.pcall()",
	"r[#r+1] = {1.9, -2.5, 'x', true, false, {ok = 'FINE'}, {err = 'MY error'}, nil, 7}", "r[#r+1] = redis.error_reply(ARGV[3])", "r[#r+1] = redis.status_reply('two words')",
	"r[#r+1] = tostring(1e15) .. 2^53 .. -0.5 .. 1e100 .. 7", "r[#r+1] = tonumber('1e3') + tonumber(' 0x10 ') + (tonumber('x') or 0)", "r[#r+1] = redis.sha1hex(ARGV[2])",
	"r[#r+1] = string.format('%5.2f|%d|%s|%03x|%g|%%', 1 / 3, 7.9, 1.5, 255, 1e-7 / 3)", "r[#r+1] = ARGV[2]:upper():sub(2) .. ('a,b'):gsub('%w', function(s) return s .. s end)",
	"for w in ('a=1, b=2'):gmatch('%w=%d') do table.insert(r, w) end", "r[#r+1] = table.concat({1, 2.5, 'x'}, '-') .. math.max(1, math.floor(2.7))",
	"r[#r+1] = cjson.encode({1, 'a/\\n', {k = true}, {}, cjson.null})", "r[#r+1] = cjson.decode('{\"a\": [1, 2.5, \"x\"]}').a",
	"local function f(n, ...) if n == 0 then return select('#', ...) end return f(n - 1, n, ...) end r[#r+1] = f(3)",
	"local t = {x = 1, [3] = 2} t.x, t[3] = t[3], t.x r[#r+1] = {t.x, t[3], unpack({4, 5})}",
	"local function f(s) s = s .. 'x' return s end local function g(t) local n = 5 t = {} return n end r[#r+1] = f('a') .. g()",
	"local a, b = 1, 2 a, b = b, a a, b = b, a + b r[#r+1] = {a, b}", "r[#r+1] = {xpcall(function() return 1, 2 end, error), xpcall(function() error({}) end, type)}",
	"local n = 0 local function inc() n = n + 1 end pcall(function() pcall(error, 'x') error('y') end) inc() r[#r+1] = n",
	"for i = '1', '2' do r[#r+1] = '010' + i * 010 - -'3' end", "r[#r+1] = ('abc'):sub('2', '2'):rep('2') .. math.floor('07.5') .. ('abc'):byte() .. type(('abc'):match('%d+'))",
	"local t = {3, 1, 2, 9} t[#t] = nil table.sort(t) r[#r+1] = table.remove(t) table.sort(t, function(a, b) return a > b end) r[#r+1] = t",
	"r[#r+1] = {('a.b'):find('.', 1, true, 0), (('a=1, b=2'):gsub('(%w)=(%d)', '%2%%%1%0', 1)), (('abc'):gsub('.', {a = 1.5, b = false})), ('ab'):gsub('', 7)}",
	"redis.setresp(3) r[#r+1] = type(redis.call('get', K)) r[#r+1] = #redis.call('mget', KEYS[1], KEYS[2], K) > 1", "r[#r+1] = cjson.encode(redis.pcall('incr', K))",
	"r[#r+1] = {map = {value = redis.call('get', K), share = {double = 1 / 3}}}", "r[#r+1] = redis.call('set', K, bit.bxor(#r, 5) / 7, 'get')",
	"if #r > 1 then error('too many') end", "if #r > 1 then error({err = 'OWN error'}) end", "if #r > 2 then r = nosuch end", "if #r > 2 then global = 1 end",
}

func (g grammar) script() []string {
	text := []string{"#!lua\n", "#!lua flags=no-writes\n", "#!lua flags=allow-oom,allow-stale\n", ""}[min(g.IntN(10), 3)] + "local r = {}"
	for range 1 + g.IntN(4) {
		text += "\n" + "do local K = " + g.one("KEYS[1] KEYS[2]") + " " + pieces[g.IntN(len(pieces))] + " end"
	}
	return []string{g.one("eval eval eval eval_ro"), text + "\nreturn " + g.one("r r r r[1] #r"), "2", g.key(), g.key(), g.number(), g.value(), g.one("oops WRONG,x")}
}

// commands returns a command, a script, or a transaction of both, with what may happen between WATCH and EXEC.
func (g grammar) commands(p peer) (out [][]string) {
	some := func(most int) {
		for range g.IntN(most + 1) {
			switch args := words(g.command(p)); {
			case g.IntN(8) == 0:
				out = append(out, g.script())
			case !slices.Contains(strings.Fields("keys dbsize scan select client ttl pttl expiretime pexpiretime"), args[0]) && !strings.Contains(strings.Join(args, " "), "922337203685477"):
				out = append(out, args)
			}
		}
	}
	switch g.IntN(20) {
	case 0, 1:
		return [][]string{g.script()}
	case 2:
		s := g.script()
		hash := fmt.Sprintf("%x", sha1.Sum([]byte(s[1])))
		byHash := append([]string{"evalsha", hash}, s[2:]...)
		return [][]string{byHash, {"script", "load", s[1]}, {"script", "exists", hash, "x"}, byHash, {"script", "flush"}}
	case 3:
		return [][]string{strings.Split(g.one("exec discard unwatch watch eval,return,x eval,return,-1 eval,return,2,k1 eval,return,0 evalsha,x,0 script,load script,flush,x script,nosuch"), ",")}
	case 4:
		return [][]string{{"msetnx", g.key(), g.value(), g.key(), g.value()}}
	case 5, 6:
		out = append(out, []string{"watch", g.key(), g.key()})
		some(2)
		fallthrough
	case 7, 8:
		out = append(out, []string{"multi"})
		some(6)
		if g.IntN(10) == 0 && p == redis8 { // in Valkey, MULTI and WATCH also abort the transaction
			out = append(out, strings.Split(g.one("multi watch,k1 unwatch"), ","))
		}
		return append(out, []string{g.one("exec exec exec exec exec discard")})
	}
	return [][]string{words(g.command(p))}
}

// stringsConversation returns about so many commands for strings, scripts and transactions.
func stringsConversation(p peer, seed uint64, commands int) *conversation {
	c, g := &conversation{peer: p}, grammar{rand.New(rand.NewPCG(seed, 1))}
	for len(c.pipelines) < commands {
		group := g.commands(p)
		if slices.ContainsFunc(group, func(args []string) bool { return !p.gets(args) }) {
			continue
		}
		for _, args := range group {
			c.add(args...)
		}
	}
	return c
}

// words splits what the grammar joins with commas.
func words(args []string) []string {
	if len(args) == 1 {
		return strings.Split(args[0], ",")
	}
	return args
}

func recordedStrings(t *testing.T, p peer) *conversation {
	c := stringsConversation(p, 1, 2000)
	c.load(t, "strings")
	return c
}

// replay compares the recorded replies of Redis with those of a function.
func replay(t *testing.T, ours func(args []string, want string) string) {
	wrong := recordedStrings(t, redis8).difference(func(pipeline []step) []string { return []string{ours(pipeline[0].args, pipeline[0].want)} })
	if wrong != "" {
		t.Error(wrong)
	}
}

// Commands made at random have the replies of Redis and Valkey. They were recorded; make test-redis compares further ones with running
// servers.
func TestRecordedReplies(t *testing.T) {
	slow.Test(t)
	t.Parallel()
	c := startCluster(t, 1)
	apart, together := c.partitioned(t, "key")[0], c.partitioned(t, "none")[0]
	ofRedis, ofValkey := recordedStrings(t, redis8), recordedStrings(t, valkey9)
	for _, run := range []struct {
		*conversation
		ours *talk
	}{{ofRedis, apart}, {ofRedis, together}, {ofValkey, together}} {
		run.ours.want("+OK\r\n", "flushdb")
		if wrong := run.difference(run.ours.run); wrong != "" {
			t.Error(wrong)
		}
	}
}

func TestBesideRedis(t *testing.T) {
	seedsBesideRedis(t)
	c := startCluster(t, 3)
	byRule := [][]*talk{c.partitioned(t, "key"), c.partitioned(t, "none"), c.partitioned(t, "shards:8")}
	besidePeers(t, func(p peer, seed uint64) *conversation {
		c := &conversation{peer: p}
		c.begin(2 + seed%2)
		c.pipelines = append(c.pipelines, stringsConversation(p, seed, 1000).pipelines...)
		return c
	}, func(seed uint64) *talk { return byRule[seed/2%3][seed%3] })
}
