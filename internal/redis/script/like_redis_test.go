package script_test

import (
	"cmp"
	"flag"
	"fmt"
	"hash/crc32"
	"math"
	"math/rand/v2"
	"net"
	"os"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"testing"
	"testing/synctest"

	"github.com/kvasirdb/kvasir/internal/redis/script"
	"github.com/kvasirdb/kvasir/internal/test/harness/resp"
	"github.com/kvasirdb/kvasir/internal/test/harness/slow"
)

var update = flag.Bool("update", false, "write the replies of Redis 8 into testdata")

// versions are those of the servers whose replies were recorded.
var versions = script.Versions{Redis: "8.6.3", Valkey: "9.1.2"}

// answer returns what a client would get for EVAL text 1 key argument. Virtual time stands still while a script computes, so that it does
// not reach maxTime on a busy machine.
func answer(t *testing.T, e *script.Cache, text string, three bool) (reply string) {
	synctest.Test(t, func(t *testing.T) { reply = answerInRealTime(t, e, text, three) })
	return reply
}

func answerInRealTime(t testing.TB, e *script.Cache, text string, three bool) string {
	s, err := e.Compile([]byte(text))
	if err != nil {
		return "-" + strings.NewReplacer("\r", " ", "\n", " ").Replace(err.Error()) + "\r\n"
	}
	reply, err := e.Run(t.Context(), s, script.Call{Versions: versions, MaxTime: maxTime, MaxBytes: maxMemory, Keys: [][]byte{[]byte("key")}, Args: [][]byte{[]byte("argument")}, Three: three, Do: noCommands})
	if err != nil {
		return "ended: " + err.Error()
	}
	return string(reply)
}

func answerOfRedis(t *testing.T, c *resp.Conn, text string) string {
	t.Helper()
	reply, err := c.Do("eval", text, "1", "key", "argument")
	if err != nil {
		t.Fatalf("redis-server fails at %q: %v", text, err)
	}
	return reply
}

// The variables that name the programs redis-server of Redis 8, and valkey-server of Valkey 9. make test-redis sets them.
const redis8, valkey9 = "KVASIR_REDIS8", "KVASIR_VALKEY9"

// startServer starts the program that a variable names, and returns a connection for RESP2 and one for RESP3.
func startServer(t *testing.T, variable string) (conns [2]*resp.Conn) {
	program := os.Getenv(variable)
	if program == "" {
		t.Skipf("%s names no server: make test-redis fetches it", variable)
	}
	address := resp.StartServer(t, program)
	for i := range conns {
		conn, err := net.Dial("tcp", address)
		if err != nil {
			t.Fatal(err)
		}
		t.Cleanup(func() { conn.Close() })
		conns[i] = resp.New(conn)
		if _, err := conns[i].Do("hello", strconv.Itoa(2+i)); err != nil {
			t.Fatal(err)
		}
	}
	return conns
}

// seeds returns KVASIR_REDIS seeds from KVASIR_SEED or a random one on, as make test-redis asks for. Without that, it is the seed 1.
func seeds() (first, n uint64) {
	if n, _ = strconv.ParseUint(os.Getenv("KVASIR_REDIS"), 10, 64); n == 0 {
		return 1, 1
	}
	first, _ = strconv.ParseUint(os.Getenv("KVASIR_SEED"), 10, 64)
	return cmp.Or(first, uint64(rand.Uint32())), n
}

const scriptsPerSeed = 2500

// generated is a random script, with the version of the protocol in which it is answered.
type generated struct {
	kind, text string
	three      int
}

func generate(seed uint64) (all []generated) {
	g := grammar{rand.New(rand.NewPCG(seed, 1))}
	for i := range scriptsPerSeed {
		all = append(all, generated{kind: kinds[i%len(kinds)].name, three: g.IntN(2), text: g.script(i % len(kinds))})
	}
	return all
}

// Generated scripts have the replies of Redis, byte for byte, their errors too, except for the last digit of a double. Where Valkey differs, Kvasir follows Redis.
func TestGeneratedScriptsBesideRedis(t *testing.T) {
	t.Parallel()
	t.Run("Redis", func(t *testing.T) {
		compareScripts(t, redis8, func(_ generated, ours, theirs string) bool { return ours == theirs || isSameDouble(ours, theirs) })
	})
	t.Run("Valkey", func(t *testing.T) { compareScripts(t, valkey9, isLikeValkey) })
}

var longDouble = regexp.MustCompile(`^(\$\d+\r\n|,)(-?[\d.]{17,}(e[-+]\d+)?)\r\n$`)

// isSameDouble reports whether two replies are the same double with many digits. The Grisu2 of Redis does not always choose the digits that Go does.
func isSameDouble(ours, theirs string) bool {
	valueOf := func(reply string) float64 {
		parts := longDouble.FindStringSubmatch(reply)
		if parts == nil {
			return math.NaN()
		}
		value, _ := strconv.ParseFloat(parts[2], 64)
		return value
	}
	return valueOf(ours) == valueOf(theirs)
}

// afterZero is what Valkey cuts off a big number, and leadingSpaces what it makes of the line breaks with which an error begins.
var (
	afterZero     = regexp.MustCompile(`(\$\d+\r\n|\()([^\r\x00]*)(\x00[^\r]*)?\r\n`)
	leadingSpaces = regexp.MustCompile(`-ERR +`)
)

// isLikeValkey allows for the four differences between Valkey and Redis. Valkey ends a big number at a zero byte, and keeps the line breaks
// at the beginning of an error as spaces. It leaves the hash of the script out of errors. And it seeds the
// hash of strings, so the order of pairs is random. The scripts about tables show that order in their results, too, and prove nothing there.
func isLikeValkey(s generated, ours, theirs string) bool {
	if strings.Contains(s.text, "big_number") {
		ours, theirs = afterZero.ReplaceAllString(ours, "$2\r\n"), afterZero.ReplaceAllString(theirs, "$2\r\n")
	}
	if strings.Contains(s.text, "error_reply") {
		ours, theirs = leadingSpaces.ReplaceAllString(ours, "-ERR "), leadingSpaces.ReplaceAllString(theirs, "-ERR ")
	}
	inAnyOrder := func(reply string) []byte { return slices.Sorted(slices.Values([]byte(reply))) }
	return s.kind == "tables" || isSameDouble(ours, theirs) || slices.Equal(inAnyOrder(hash.ReplaceAllString(ours, "script:")), inAnyOrder(theirs))
}

func compareScripts(t *testing.T, server string, alike func(s generated, ours, theirs string) bool) {
	t.Parallel()
	theirs, ours := startServer(t, server), script.NewCache()
	first, n := seeds()
	distinct, ran, failed, wrong := map[string]bool{}, map[string]int{}, map[string]int{}, 0
	for seed := first; seed < first+n; seed++ {
		for _, s := range generate(seed) {
			kind, text := s.kind, s.text
			want := answerOfRedis(t, theirs[s.three], text)
			if got := answer(t, ours, text, s.three == 1); !alike(s, got, want) {
				t.Errorf("%s\nhas the reply\n%q, and in Redis\n%q\nto see it again: make test-redis SEEDS=1 SEED=%d", strings.TrimPrefix(text, prelude), got, want, seed)
				if wrong++; wrong == 20 {
					t.FailNow()
				}
			}
			distinct[want] = true
			if ran[kind]++; want[0] == '-' || strings.Contains(want, "\nfalse \"user_script") {
				failed[kind]++
			}
		}
		if _, err := theirs[0].Do("script", "flush"); err != nil {
			t.Fatal(err)
		}
	}
	t.Logf("%d scripts from seed %d on have %d different replies; by kind: %v; with an error: %v", n*scriptsPerSeed, first, len(distinct), ran, failed)
	if uint64(len(distinct)) < n*scriptsPerSeed/2 {
		t.Errorf("the grammar makes only %d different replies", len(distinct))
	}
}

// recordedChecksums has a line with the CRC-32 of the reply of Redis to each script of the seed 1.
const recordedChecksums = "testdata/redis-8-generated.txt"

// This is the comparison with Redis for machines that have none.
func TestRecordedGeneratedScripts(t *testing.T) {
	slow.Test(t)
	t.Parallel()
	checksum := func(reply string) string { return fmt.Sprintf("%08x", crc32.ChecksumIEEE([]byte(reply))) }
	scripts, ours := generate(1), script.NewCache()
	if *update {
		theirs := startServer(t, redis8)
		var lines []byte
		for _, s := range scripts {
			lines = fmt.Appendln(lines, checksum(answerOfRedis(t, theirs[s.three], s.text)))
		}
		if err := os.WriteFile(recordedChecksums, lines, 0o644); err != nil {
			t.Fatal(err)
		}
	}
	content, err := os.ReadFile(recordedChecksums)
	want := strings.Fields(string(content))
	if len(want) != len(scripts) {
		t.Fatalf("%d replies are recorded, want %d: %v", len(want), len(scripts), err)
	}
	for i, s := range scripts {
		if got := answer(t, ours, s.text, s.three == 1); checksum(got) != want[i] {
			t.Fatalf("%s\nhas the reply\n%q, and another one in Redis: see it with make test-redis SEEDS=1 SEED=1. If the grammar has changed, run this test with -update",
				strings.TrimPrefix(s.text, prelude), got)
		}
	}
}

// The C library does not always have the nearest number, so the last digit of 17 may differ. The manual says how often.
func TestElementaryFunctionsBesideRedis(t *testing.T) {
	t.Parallel()
	theirs, ours := startServer(t, redis8)[0], script.NewCache()
	first, n := seeds()
	const each = 500
	for _, call := range strings.Fields("exp(x) log(x) log10(x) sin(x) cos(x) tan(x) asin(x) acos(x) atan(x) sinh(x) cosh(x) tanh(x) atan2(x,y) pow(x,y) pow(x,math.floor(y))") {
		different := 0
		for seed := first; seed < first+n; seed++ {
			text := fmt.Sprintf(`math.randomseed(%d) local out = {}
				local function number() return math.ldexp(math.random() - 0.2, math.random(-6, math.random(0, 12))) end
				for i = 1, %d do local x, y = number(), number() out[i] = string.format('%%.17g', math.%s) end
				return {ok = table.concat(out, ' ')}`, seed, each, call)
			want, got := strings.Fields(answerOfRedis(t, theirs, text)[1:]), strings.Fields(answer(t, ours, text, false)[1:])
			if len(want) != each || len(got) != each {
				t.Fatalf("%s: %.100q, and in Redis %.100q", call, got, want)
			}
			for i := range want {
				if got[i] == want[i] {
					continue
				}
				different++
				a, _ := strconv.ParseFloat(got[i], 64)
				if b, _ := strconv.ParseFloat(want[i], 64); !(math.Abs(a-b) <= max(1e-15*math.Abs(b), math.SmallestNonzeroFloat64)) || a == b {
					t.Fatalf("seed %d: number %d of %s is %s, and in Redis %s", seed, i+1, call, got[i], want[i])
				}
			}
		}
		if t.Logf("%s: %d of %d differ", call, different, n*each); uint64(different) > 3+n*each/100 {
			t.Errorf("%s: too many differ", call)
		}
	}
}

// recorded has scripts that were chosen, each on a line, with the reply of Redis on the next one. \N stands for a line break.
const recorded = "testdata/redis-8.txt"

var hash = regexp.MustCompile(`script: [0-9a-f]{40},`)

func TestRecordedScripts(t *testing.T) {
	t.Parallel()
	content, err := os.ReadFile(recorded)
	if err != nil {
		t.Fatal(err)
	}
	brief := func(reply string) string {
		return "\t" + strconv.Quote(hash.ReplaceAllString(reply, "script: HASH,")) + "\n"
	}
	var theirs *resp.Conn
	if *update {
		theirs = startServer(t, redis8)[0]
	}
	var out, text string
	for line := range strings.Lines(string(content)) {
		if line[0] == '\t' {
			if got := brief(answer(t, script.NewCache(), text, false)); got != line && !*update {
				t.Errorf("%s\nhas the reply\n%sand in Redis\n%s", text, got, line)
			}
			continue
		}
		out, text = out+line, strings.ReplaceAll(strings.TrimSuffix(line, "\n"), `\N`, "\n")
		if *update && text != "" && !strings.HasPrefix(text, "-- ") {
			out += brief(answerOfRedis(t, theirs, text))
		}
	}
	if *update {
		if err := os.WriteFile(recorded, []byte(out), 0o644); err != nil {
			t.Fatal(err)
		}
	}
}
