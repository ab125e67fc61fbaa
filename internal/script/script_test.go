package script_test

import (
	"errors"
	"fmt"
	"runtime"
	"strings"
	"testing"

	"github.com/kvasirdb/kvasir/internal/script"
)

// What scripts return is compared with Redis in package redis.

func run(t *testing.T, text string) (string, error) {
	t.Helper()
	e := script.NewEngine()
	s, err := e.Load([]byte(text))
	if err != nil {
		return err.Error(), nil
	}
	reply, err := e.Run(t.Context(), s, script.Call{Do: func([][]byte) ([]byte, error) { return nil, errors.New("no commands") }})
	return string(reply), err
}

func TestScriptsThatTakeAllMemory(t *testing.T) {
	const big = "local s = string.rep('x', 60000) "
	for _, text := range []string{
		"local s = 'x' while true do s = s .. s end",
		"return string.rep('x', 1e12)",
		"return ('x'):rep(1e18)",
		"local t = {} t[6e7] = 1",
		"return {[6e7] = 1}",
		"rawset({}, 6e7, 1)",
		"table.insert({}, 6e7, 1)",
		"setmetatable({}, {__newindex = {}})[6e7] = 1",
		"local t = {} for i = 1, 1e9 do t[i] = i end",
		"local t = {} for i = 1, 1e9 do t[-i] = i end",
		"local t = {} while true do table.insert(t, 1) end",
		"local t while true do t = {t} end",
		"local f while true do local g = f local function h() return g end f = h end",
		"local f while true do local g = f function f() return g end end",
		big + "local t = {} for i = 1, 1e9 do t[i] = s:upper() end",
		big + "local t = {} for i = 1, 1e5 do t[i] = s end return table.concat(t)",
		big + "local t = {} for i = 1, 1e5 do t[i] = s end return t",
		big + "local t = {} for i = 1, 1e5 do t[i] = s end return cjson.encode(t)",
		big + "return s:gsub('x', s)",
		big + "return s:gsub('x', function() return s end)",
		big + "return s:gsub('x', {x = s})",
		"local t = {} t[1], t[2] = t, t return t",
		"while true do pcall(string.rep, 'x', 1e9) end",
	} {
		var before, after runtime.MemStats
		runtime.ReadMemStats(&before)
		reply, err := run(t, text)
		runtime.ReadMemStats(&after)
		if err == nil || !strings.Contains(err.Error(), "MiB") && !strings.Contains(err.Error(), "not ended") { // on a slow machine
			t.Errorf("%s: %.100q, %v", text, reply, err)
		}
		if n := after.TotalAlloc - before.TotalAlloc; n > 16*script.MaxMemory { // most of it is garbage
			t.Errorf("%s has allocated %d MiB", text, n>>20)
		}
	}
}

func TestScriptsThatAreEnded(t *testing.T) {
	for text, want := range map[string]string{
		"local s, t = string.rep('x', 1e6), {} for i = 1, 1e5 do t[i] = s end while true do pcall(table.sort, t) end": "has not ended within 2s",
		"return string.find(string.rep('a', 1e4), '.-.-.-.-b')":                                                       "could take too long",
		"return unpack({}, 1, 70000)":            "overflow",
		"pcall(redis.call, 'get', 'k') return 1": "no commands",
	} {
		if reply, err := run(t, text); err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("%s: %q, %v", text, reply, err)
		}
	}
}

func TestScriptsThatFail(t *testing.T) {
	cases := map[string]string{
		"local function f() return f() + 1 end return f()":                    "stack overflow",
		"return string.format('%999999d', 1)":                                 "invalid option",
		"return " + strings.Repeat("{", 50_000) + strings.Repeat("}", 50_000): "too many syntax levels",
		strings.Repeat(" ", script.MaxBytes+1):                                "the limit is 128 KiB",
		"local function f() local ok, e = pcall(f) return e end return f()":   "stack overflow",
		"return #string.rep('x', 60000):gsub('x', string.rep('y', 100))":      ":6000000",
		"return string.dump(pcall)":                                           "non-function",
	}
	for _, name := range strings.Fields("io os debug package require dofile loadfile load loadstring print collectgarbage setfenv module coroutine channel newproxy") {
		cases["return "+name] = "nonexistent global variable"
	}
	for text, want := range cases {
		if reply, err := run(t, text); err != nil || !strings.Contains(reply, want) {
			t.Errorf("%.60s: %.200q, %v", text, reply, err)
		}
	}
}

func TestOldScriptsAreDropped(t *testing.T) {
	e, kept := script.NewEngine(), 0
	var hashes []string
	for i := range 100 {
		s, err := e.Load(fmt.Appendf(nil, "return %100000d", i))
		if err != nil || e.Find(strings.ToUpper(s.Hash)) != s {
			t.Fatalf("script %d: %v", i, err)
		}
		hashes = append(hashes, s.Hash)
	}
	for _, hash := range hashes {
		if e.Find(hash) != nil {
			kept++
		}
	}
	if kept < 30 || kept > 50 {
		t.Errorf("%d scripts of 100 kB are kept", kept)
	}
}
