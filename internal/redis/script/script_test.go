package script_test

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"runtime"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/tidwall/redcon"

	"github.com/kvasirdb/kvasir/internal/redis/script"
	"github.com/kvasirdb/kvasir/internal/test/harness/resp"
	"github.com/kvasirdb/kvasir/internal/test/harness/slow"
)

// These tests are about what differs from Redis: the limits. like_redis_test.go has the rest.

const maxTime, maxMemory = 2 * time.Second, 32 << 20

func noCommands([][]byte, bool) ([]byte, error) { return nil, errors.New("no commands") }

func TestScriptsThatTakeAllMemory(t *testing.T) {
	slow.Test(t)
	const big = "local s = string.rep('x', 60000) "
	for _, text := range []string{
		"local s = 'x' while true do s = s .. s end",
		"return string.rep('x', 1e9)",
		"return ('x'):rep(1e6):rep(2^31 - 1)",
		"local t = {} for i = 1, 1e9 do t[i] = i end",
		"local t = {} for i = 1, 1e9 do t[-i] = i end",
		"local t = {} for i = 1, 1e9 do rawset(t, i, i) end",
		"local t = {} while true do table.insert(t, 1) end",
		"local t while true do t = {t} end",
		"local f while true do local g = f local function h() return g end f = h end",
		"local f while true do local g = f function f() return g end end",
		"local function f(...) return #arg + f(1, unpack(arg)) end f()",
		"local function f(...) return 1 + f(1, ...) end f()",
		"local function f() return f()" + strings.Repeat(" + 1", 20_000) + " end f()",
		"local function f() return " + strings.Repeat("{", 150) + "f()" + strings.Repeat("}", 150) + " end f()",
		"return string.find('', string.rep('a*', 1e6))",
		"local t = {} for i = 1, 1e9 do t[i] = ('x'):gmatch('x') end",
		"local t = {} for i = 1, 1e9 do t[i] = cjson.new() end",
		"return cjson.decode('[' .. string.rep('{},', 1e6) .. '1]')",
		"cjson.decode_max_depth(1e9) return cjson.decode(string.rep('[', 1e6))",
		"cjson.encode_max_depth(1e9) local t = {} t[1] = t return cjson.encode(t)",
		"cjson.encode_sparse_array(false, 0) return cjson.encode({[2e9] = 1})",
		big + "local t = {} for i = 1, 1e9 do t[i] = s:upper() end",
		big + "local t = {} for i = 1, 1e9 do t[i] = select(2, pcall(assert, false, s)) end",
		big + "local t = {} for i = 1, 1e5 do t[i] = s end return table.concat(t)",
		big + "local t = {} for i = 1, 1e5 do t[i] = s end return t",
		big + "local t = {} for i = 1, 1e5 do t[i] = s end return cjson.encode(t)",
		big + "return s:gsub('x', s)",
		big + "return s:gsub('x', function() return s end)",
		big + "return s:gsub('x', {x = s})",
		big + "local t = {s} for i = 1, 100 do t = {t, t} end return t",
		"while true do pcall(string.rep, 'x', 1e9) end",
	} {
		var before, after runtime.MemStats
		runtime.ReadMemStats(&before)
		reply := answerInRealTime(t, script.NewCache(), text, false)
		runtime.ReadMemStats(&after)
		if !strings.HasPrefix(reply, "ended: ") || !strings.Contains(reply, "out of memory") && !strings.Contains(reply, "not ended") { // on a slow machine
			t.Errorf("%.100s: %.100q", text, reply)
		}
		if n := after.TotalAlloc - before.TotalAlloc; n > 16*maxMemory { // most of it is garbage
			t.Errorf("%.100s has allocated %d MiB", text, n>>20)
		}
	}
}

// What a script is charged for its calls covers what they take of Go's stack, which grows by doubling.
func TestStacksAreCharged(t *testing.T) {
	slow.Test(t)
	for _, body := range []string{
		"return 1 + f()", "f()", "for i = 1, 2 do for k in next, {1} do f() end end", "local t = {{{{{{f()}}}}}}", "t.x = type(type(type(type(type(f())))))",
		"return 'a' .. -(not (1 < #t[f()]))", "for i = 1, f() do end", "return f():a():b():c():d()",
	} {
		e, deepest := script.NewCache(), uint64(0)
		s, err := e.Compile([]byte("local t, n = {}, 0 local function f() n = n + 1 if n % 1000 == 0 then redis.call('ping') end " + body + " end f()"))
		if err != nil {
			t.Fatal(err)
		}
		runtime.GC()
		_, _ = e.Run(t.Context(), s, script.Call{MaxTime: maxTime, MaxBytes: maxMemory, Do: func([][]byte, bool) ([]byte, error) {
			runtime.GC() // it frees the stacks that were outgrown
			var m runtime.MemStats
			runtime.ReadMemStats(&m)
			deepest = max(deepest, m.StackInuse)
			return []byte("+PONG\r\n"), nil
		}})
		if deepest == 0 || deepest > maxMemory*3/2 {
			t.Errorf("%s takes %d MiB of stack", body, deepest>>20)
		}
	}
}

// Each of these would run for hours in a single call or without allocating. pcall does not catch the end.
func TestEndlessScriptsAreInterrupted(t *testing.T) {
	t.Parallel()
	for _, text := range []string{
		"while true do end",
		"repeat until false",
		"for i = 1, 0, 0 do end",
		"for _ in type, 1 do end",
		"local function f() return f() end f()",
		"string.find(string.rep('a', 1e4), '.-.-.-.-b')",
		"string.find(string.rep('a', 50), string.rep('a?', 50) .. string.rep('a', 50) .. 'b')",
		"string.find(string.rep('(', 4e6), '%b()')",
		"string.find(string.rep('a', 4e6), '(a*)%1b')",
		"string.gsub(string.rep('a', 4e6), '[' .. string.rep('b', 4e6) .. ']', '')",
		"string.gsub(string.rep('a', 4e6), '()', string.rep('%0', 1e6))",
		"string.find(string.rep('a', 1.6e7), string.rep('a', 4e6) .. 'b', 1, true)",
		"local s, t = string.rep('x', 8e6), {} for i = 1, 1e5 do t[i] = s:sub(i % 2 + 1, i % 2 - 2) end table.sort(t)",
		"table.insert({}, -2^31 + 1, 1)",
	} {
		e := script.NewCache()
		s, err := e.Compile([]byte("redis.call('ping') while true do pcall(function() " + text + " end) end"))
		if err != nil {
			t.Fatal(err)
		}
		ctx, cancel := context.WithCancel(t.Context())
		_, err = e.Run(ctx, s, script.Call{MaxTime: maxTime, MaxBytes: maxMemory, Do: func([][]byte, bool) ([]byte, error) {
			time.AfterFunc(50*time.Millisecond, cancel)
			return []byte("+PONG\r\n"), nil
		}})
		if !errors.Is(err, context.Canceled) {
			t.Errorf("%s: %v", text, err)
		}
		cancel()
	}
}

func TestScriptsThatAreEnded(t *testing.T) {
	slow.Test(t)
	t.Parallel()
	cases := map[string]string{
		"return string.find(string.rep('a', 1e4), '.-.-.-.-b')": "has not ended in time",
		"pcall(redis.call, 'get', 'k') return 1":                "no commands",
		"local t = {} t[1], t[2] = t, t return t":               "more than 1000 tables within each other",
	}
	for _, name := range strings.Fields("coroutine.wrap loadstring load collectgarbage gcinfo string.dump redis.acl_check_cmd") {
		cases["return pcall("+name+")"] = "the script calls " + name + ", which Kvasir does not have"
	}
	for text, want := range cases {
		if reply := answerInRealTime(t, script.NewCache(), text, false); !strings.HasPrefix(reply, "ended: ") || !strings.Contains(reply, want) {
			t.Errorf("%s: %.200q", text, reply)
		}
	}
}

func TestScriptsThatFail(t *testing.T) {
	t.Parallel()
	cases := map[string]string{
		"return " + strings.Repeat("{", 50_000) + strings.Repeat("}", 50_000): "too many syntax levels",
		strings.Repeat("do ", 40_000):                                         "too many syntax levels",
		strings.Repeat("local a ", 201):                                       "more than 200 local variables",
		"return 1" + strings.Repeat(", 1", 250):                               "too complex",
		strings.Repeat(" ", script.MaxBytes+1):                                "the limit is 128 KiB",
	}
	for _, name := range strings.Fields("io debug package require dofile loadfile print setfenv getfenv module newproxy") {
		cases["return "+name] = "nonexistent global variable"
	}
	for text, want := range cases {
		if reply := answer(t, script.NewCache(), text, false); reply[0] != '-' || !strings.Contains(reply, want) {
			t.Errorf("%.60s: %.200q", text, reply)
		}
	}
}

// Scripts share their code and the libraries, but no settings and no random numbers.
func TestScriptsLeaveNoTrace(t *testing.T) {
	t.Parallel()
	const text = "local pi = cjson.encode(math.pi) cjson.encode_number_precision(2) local r = math.random() math.randomseed(1) return {ok = pi .. ' ' .. r}"
	e, replies := script.NewCache(), make([]string, 8)
	var all sync.WaitGroup
	for i := range replies {
		all.Go(func() { replies[i] = answerInRealTime(t, e, text, false) })
	}
	all.Wait()
	for i, reply := range replies {
		if !strings.HasPrefix(reply, "+3.1415926535898 ") || i > 0 && reply == replies[i-1] {
			t.Errorf("run %d of %q", i, replies)
		}
	}
}

// Any text is refused, ended or answered with one whole reply.
func FuzzScripts(f *testing.F) {
	g := grammar{rand.New(rand.NewPCG(1, 1))}
	for kind := range kinds {
		f.Add(g.script(kind), "")
	}
	for _, text := range []string{"return {('a(b)c'):find(ARGV[1])}", "return ARGV[1]:gsub(ARGV[1], ARGV[1])", "return ARGV[1]:format(1, 2)", "return cjson.decode(ARGV[1])", "return tonumber(ARGV[1])"} {
		f.Add(text, `[%a-]+(.)%b()%5.2f`)
		f.Add(text, `{"a":[1e3,"\u00e9"]}`)
	}
	e := script.NewCache()
	f.Fuzz(func(t *testing.T, text, argument string) {
		s, err := e.Compile([]byte(text))
		if err != nil {
			return
		}
		ctx, cancel := context.WithTimeout(t.Context(), 100*time.Millisecond)
		defer cancel()
		reply, err := e.Run(ctx, s, script.Call{MaxTime: maxTime, MaxBytes: maxMemory, Args: [][]byte{[]byte(argument)}, Do: func([][]byte, bool) ([]byte, error) { return resp.Encode("a", "b"), nil }})
		if strings.Contains(fmt.Sprint(err), "the interpreter has failed") {
			t.Fatal(err)
		}
		if n, _ := redcon.ReadNextRESP(reply); err == nil && (n == 0 || n != len(reply)) {
			t.Fatalf("%q is not one reply", reply)
		}
	})
}

func BenchmarkScripts(b *testing.B) {
	for name, text := range map[string]string{
		"short": "if ARGV[1] == KEYS[1] then return 1 end return 0",
		"loop":  "local t, sum = {}, 0 for i = 1, 1000 do t[i] = i * 2 end for _, v in ipairs(t) do sum = sum + v end return sum",
		"cjson": `local v = cjson.decode('{"tokens":9.5,"at":1700000000,"tags":["a","b"]}') v.tokens = math.max(0, v.tokens - 1) return cjson.encode(v)`,
	} {
		b.Run(name, func(b *testing.B) {
			for e := script.NewCache(); b.Loop(); {
				answerInRealTime(b, e, text, false)
			}
		})
	}
}

// A script does not wait for the places that those of another namespace have taken.
func TestPlacesAreShared(t *testing.T) {
	t.Parallel()
	e, began, end := script.NewCache(), make(chan struct{}, 8), make(chan struct{})
	s, err := e.Compile([]byte("return redis.call('ping')"))
	if err != nil {
		t.Fatal(err)
	}
	run := func(namespace string, do func()) {
		if _, err := e.Run(t.Context(), s, script.Call{Namespace: namespace, MaxTime: time.Hour, MaxBytes: 1 << 20, Do: func([][]byte, bool) ([]byte, error) {
			do()
			return []byte("+PONG\r\n"), nil
		}}); err != nil {
			t.Error(err)
		}
	}
	var slow sync.WaitGroup
	for range cap(began) {
		slow.Go(func() { run("slow", func() { began <- struct{}{}; <-end }) })
	}
	for range 4 {
		<-began
	}
	run("other", func() {})
	if len(began) > 0 {
		t.Errorf("%d more scripts of one namespace run at once", len(began))
	}
	close(end)
	slow.Wait()
}
