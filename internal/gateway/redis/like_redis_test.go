package redis_test

import (
	"bufio"
	"crypto/sha1"
	"flag"
	"fmt"
	"math/rand/v2"
	"os"
	"slices"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/kvasirdb/kvasir/internal/test/harness/resp"
	"github.com/kvasirdb/kvasir/internal/test/harness/slow"
)

var update = flag.Bool("update", false, "write the replies of redis-server into testdata")

// recorded has commands with the replies of Redis 7.0.15, one on each line.
const recorded = "testdata/redis-7.0.15.txt"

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

func (g grammar) command() []string {
	k, v := g.key(), g.value()
	switch g.IntN(42) {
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
			return []string{"expireat", k, g.one("1 0 2000000000 -1 x")}
		}
		return []string{"pexpireat", k, g.one("1 0 2000000000000 -1 x")}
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
func (g grammar) commands() (out [][]string) {
	some := func(most int) {
		for range g.IntN(most + 1) {
			switch args := words(g.command()); {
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
		if some(6); g.IntN(10) == 0 {
			out = append(out, strings.Split(g.one("multi watch,k1 unwatch"), ","))
		}
		return append(out, []string{g.one("exec exec exec exec exec discard")})
	}
	return [][]string{words(g.command())}
}

// all returns about so many commands.
func (g grammar) all(n int) (out [][]string) {
	for len(out) < n {
		out = append(out, g.commands()...)
	}
	return out
}

// words splits what the grammar joins with commas.
func words(args []string) []string {
	if len(args) == 1 {
		return strings.Split(args[0], ",")
	}
	return args
}

// same compares replies. Lists of keys have any order, and clocks go on between two commands.
func same(args []string, a, b string) bool {
	if a == b {
		return true
	}
	name := strings.ToLower(args[0])
	if name == "keys" {
		x, y := strings.Split(a, "\r\n"), strings.Split(b, "\r\n")
		slices.Sort(x)
		slices.Sort(y)
		return slices.Equal(x, y)
	}
	unit := map[string]int{"ttl": 1, "expiretime": 1, "pttl": 1000, "pexpiretime": 1000}[name]
	x, errX := strconv.Atoi(strings.Trim(a, ":\r\n"))
	y, errY := strconv.Atoi(strings.Trim(b, ":\r\n"))
	return unit > 0 && errX == nil && errY == nil && x > 0 && y > 0 && max(x-y, y-x) <= 5*unit
}

// differs says why a reply may differ, as docs/use/redis.md does, or returns "".
func differs(args []string, reply string) string {
	switch {
	case strings.HasPrefix(reply, "-TRYAGAIN"), strings.HasPrefix(reply, "-ERR TTL of"):
		return "a time to live has a limit"
	}
	return ""
}

// Commands made at random have the replies of Redis, byte for byte. They were recorded; make test-redis compares further ones
// with a redis-server that runs beside.
func TestRecordedReplies(t *testing.T) {
	slow.Test(t)
	t.Parallel()
	if *update {
		record(t)
	}
	c := startCluster(t, 1)
	for _, rule := range []string{"key", "none"} {
		t.Run("partition rule "+rule, func(t *testing.T) {
			ours := c.partitioned(t, rule)[0]
			replay(t, func(args []string, _ string) string { return ours.do(args...) })
		})
	}
}

func replay(t *testing.T, ours func(args []string, want string) string) {
	f, err := os.Open(recorded)
	if err != nil {
		t.Fatal(err)
	}
	defer f.Close()
	var recordedAt time.Time
	lines := bufio.NewScanner(f)
	for lines.Scan() {
		var parts []string
		for rest := lines.Text(); rest != ""; {
			quoted, err := strconv.QuotedPrefix(rest)
			if err != nil {
				t.Fatalf("%s: %v", lines.Text(), err)
			}
			part, _ := strconv.Unquote(quoted)
			parts, rest = append(parts, part), strings.TrimPrefix(rest[len(quoted):], " ")
		}
		args, want := parts[:len(parts)-1], parts[len(parts)-1]
		if args[0] == "now" {
			at, _ := strconv.ParseInt(want, 10, 64)
			recordedAt = time.Unix(at, 0)
			continue
		}
		if n, err := strconv.ParseInt(strings.Trim(want, ":\r\n"), 10, 64); err == nil && n > 0 {
			// The recording took a moment; the replay may take long.
			switch shift := time.Since(recordedAt); strings.ToLower(args[0]) {
			case "expiretime":
				want = fmt.Sprintf(":%d\r\n", n+int64(shift.Seconds()))
			case "pexpiretime":
				want = fmt.Sprintf(":%d\r\n", n+shift.Milliseconds())
			}
		}
		if got := ours(args, want); !same(args, want, got) && differs(args, got) == "" {
			t.Errorf("%q is answered with %q, and by Redis with %q", args, got, want)
		}
	}
	if err := lines.Err(); err != nil {
		t.Fatal(err)
	}
}

func record(t *testing.T) {
	theirs := dial(t, resp.StartRedis(t))
	g := grammar{rand.New(rand.NewPCG(1, 1))}
	out := fmt.Appendf(nil, "%q %q\n", "now", fmt.Sprint(time.Now().Unix()))
	for _, args := range g.all(2000) {
		for _, a := range append(args, theirs.do(args...)) {
			out = append(strconv.AppendQuote(out, a), ' ')
		}
		out[len(out)-1] = '\n'
	}
	if err := os.WriteFile(recorded, out, 0o644); err != nil {
		t.Fatal(err)
	}
}

// KVASIR_REDIS is the number of seeds that are compared with a redis-server, from KVASIR_SEED on.
func seedsBesideRedis(t *testing.T) (first, seeds uint64) {
	t.Helper()
	seeds, _ = strconv.ParseUint(os.Getenv("KVASIR_REDIS"), 10, 64)
	if seeds == 0 {
		t.Skip("make test-redis runs it")
	}
	first, err := strconv.ParseUint(os.Getenv("KVASIR_SEED"), 10, 64)
	if err != nil {
		first = uint64(time.Now().UnixNano())
	}
	return first, seeds
}

func TestBesideRedis(t *testing.T) {
	first, seeds := seedsBesideRedis(t)
	c := startCluster(t, 3)
	byRule, theirs := [][]*talk{c.partitioned(t, "key"), c.partitioned(t, "none")}, dial(t, resp.StartRedis(t))
	for seed := first; seed < first+seeds; seed++ {
		ours := byRule[seed/2%2][seed%3]
		for _, both := range []*talk{ours, theirs} {
			both.want("+OK\r\n", "flushdb")
			if three := both.do("hello", fmt.Sprint(2+seed%2)); strings.HasPrefix(three, "-") {
				t.Fatal(three)
			}
		}
		g := grammar{rand.New(rand.NewPCG(seed, 1))}
		var history []string
		for _, args := range g.all(1000) {
			a, b := theirs.do(args...), ours.do(args...)
			history = append(history, fmt.Sprintf("%q: %q", args, a))
			if !same(args, a, b) && differs(args, b) == "" {
				t.Errorf("%q is answered with %q, and by Redis with %q, after\n%s\nto see it again: KVASIR_REDIS=1 KVASIR_SEED=%d go test -run '^TestBesideRedis$' ./internal/gateway/redis",
					args, b, a, strings.Join(history[max(0, len(history)-8):], "\n"), seed)
				break
			}
		}
	}
}
