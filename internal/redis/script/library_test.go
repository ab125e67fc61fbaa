package script_test

import (
	"errors"
	"fmt"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/kvasirdb/kvasir/internal/redis/script"
)

var libraryCall = script.Call{Namespace: "app", Versions: versions, MaxTime: time.Minute, MaxBytes: maxMemory, Do: noCommands}

func loadFunction(t testing.TB, cache *script.Cache, text string) *script.Script {
	t.Helper()
	library, err := cache.LoadLibrary(t.Context(), "#!lua name=lib\n"+text, libraryCall)
	if err != nil {
		t.Fatalf("%s: %v", text, err)
	}
	return library.Scripts["f"]
}

// Each call finds the variables of its library as the load has left them, also while other calls change theirs.
func TestCallsOfAFunctionShareNothing(t *testing.T) {
	t.Parallel()
	for text, want := range map[string]string{
		`local n = 0 local function add() n = n + 1 end redis.register_function('f', function() add() add() return n end)`:                                                             ":2\r\n",
		`local t = {list = {1}} t.same = t.list redis.register_function('f', function() table.insert(t.list, 2) return #t.same end)`:                                                   ":2\r\n",
		`local t = {} t.self = t redis.register_function('f', function() t.self.n = (t.n or 0) + 1 return t.n end)`:                                                                    ":1\r\n",
		`local keys, t = {}, {} for i = 1, 50 do keys[i] = {} t[keys[i]] = i end redis.register_function('f', function() t[keys[7]] = t[keys[7]] + t[keys[50]] return t[keys[7]] end)`: ":57\r\n",
		`local t for i = 1, 50000 do t = {t} end redis.register_function('f', function() local n = 0 while t do t, n = t[1], n + 1 end return n end)`:                                  ":50000\r\n",
		`local next = ('ab'):gmatch('.') redis.register_function('f', function() return next() end)`:                                                                                   "the script calls an iterator of gmatch",
	} {
		cache := script.NewCache()
		f := loadFunction(t, cache, text)
		var calls sync.WaitGroup
		for range 4 {
			calls.Go(func() {
				reply, err := cache.Run(t.Context(), f, libraryCall)
				if string(reply) != want && !strings.HasPrefix(fmt.Sprint(err), want) {
					t.Errorf("%s: %q, %v; want %q", text, reply, err, want)
				}
			})
		}
		calls.Wait()
	}
}

// A call copies only what its function can reach.
func TestACallDoesNotPayForTheRestOfItsLibrary(t *testing.T) {
	t.Parallel()
	cache := script.NewCache()
	f := loadFunction(t, cache, `local big = {} for i = 1, 20000 do big[i] = i end
		for i = 1, 1000 do redis.register_function('other' .. i, function() return big[i] end) end
		redis.register_function('f', function() return 1 end)`)
	call := libraryCall
	call.MaxBytes = 8 << 10
	if reply, err := cache.Run(t.Context(), f, call); string(reply) != ":1\r\n" {
		t.Errorf("with 8 KiB of memory: %q, %v", reply, err)
	}
}

func TestLibrariesAtTheirLimits(t *testing.T) {
	t.Parallel()
	for _, c := range []struct {
		text, want string
		maxTime    time.Duration
	}{
		{"while true do end", "FUNCTION LOAD timeout", 10 * time.Millisecond},
		{"local s = ('x'):rep(1e9)", "more than 16 MiB", time.Minute},
		{"local s = ('x'):rep(1e6) for i = 1, 1e5 do redis.register_function{function_name = 'f' .. i, callback = function() end, description = s} end", "more than 16 MiB", time.Minute},
		{strings.Repeat(" ", script.MaxLibraryBytes), "the limit is 512 KiB", time.Minute},
	} {
		_, err := script.NewCache().LoadLibrary(t.Context(), "#!lua name=lib\n"+c.text, script.Call{MaxTime: c.maxTime})
		if _, isReply := errors.AsType[script.LibraryError](err); !isReply || !strings.Contains(err.Error(), c.want) {
			t.Errorf("%.60s: %v, want %q", c.text, err, c.want)
		}
	}
}

func TestKillEndsOnlyWhatItNames(t *testing.T) {
	t.Parallel()
	cache, call := script.NewCache(), libraryCall
	f := loadFunction(t, cache, "redis.register_function('f', function() redis.call('ping') return 1 end)")
	call.Command = [][]byte{[]byte("fcall"), []byte("f"), []byte("0")}
	call.Do = func([][]byte, bool) ([]byte, error) {
		if r := cache.LongestFunction("app"); r == nil || r.Name != "f" || len(r.Command) != 3 || cache.LongestFunction("other") != nil {
			t.Errorf("the running function is %+v", r)
		}
		if n := cache.Kill("other", true, 0) + cache.Kill("app", false, 0) + cache.Kill("app", true, time.Hour); n != 0 {
			t.Errorf("it was killed %d times as a function of another namespace, as a script, or too early", n)
		}
		cache.Kill("app", true, 0)
		return []byte("+PONG\r\n"), nil
	}
	if reply, err := cache.Run(t.Context(), f, call); err != script.ErrKilled || cache.LongestFunction("app") != nil {
		t.Errorf("%q, %v", reply, err)
	}
}

func TestNamesOfValkey(t *testing.T) {
	t.Parallel()
	const text = "return {server == redis, server.SERVER_NAME, server.VALKEY_VERSION, server.VALKEY_VERSION_NUM}"
	if got, want := answer(t, script.NewCache(), text, false), "*4\r\n:1\r\n$5\r\nredis\r\n$5\r\n9.1.2\r\n:590082\r\n"; got != want {
		t.Errorf("%q, want %q", got, want)
	}
}

// BenchmarkFunctionBesideScript runs the same code as a script, and as one of a thousand functions of a library.
func BenchmarkFunctionBesideScript(b *testing.B) {
	cache := script.NewCache()
	s, _ := cache.Compile([]byte("local function same(a, b) return a == b end return same(KEYS[1], ARGV[1])"))
	f := loadFunction(b, cache, `local function same(a, b) return a == b end
		for i = 1, 1000 do redis.register_function(i == 1 and 'f' or 'f' .. i, function(keys, args) return same(keys[1], args[1]) end) end`)
	for name, code := range map[string]*script.Script{"script": s, "function": f} {
		b.Run(name, func(b *testing.B) {
			for b.Loop() {
				if _, err := cache.Run(b.Context(), code, libraryCall); err != nil {
					b.Fatal(err)
				}
			}
		})
	}
}
