package redis_test

import (
	"cmp"
	"fmt"
	"math/rand/v2"
	"os"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"testing"

	"github.com/kvasirdb/kvasir/internal/redis/engine"
	"github.com/kvasirdb/kvasir/internal/test/harness/resp"
)

// sentences makes commands by testdata/datatypes.grammar.
type sentences struct {
	grammar
	lines []string
	// padding makes members so long that collections have pages.
	padding, lastID int
	same            string
}

func newSentences(t *testing.T, seed uint64) *sentences {
	text, err := os.ReadFile("testdata/datatypes.grammar")
	if err != nil {
		t.Fatal(err)
	}
	lines := slices.DeleteFunc(strings.Split(string(text), "\n"), func(l string) bool { return l == "" || l[0] == '#' })
	return &sentences{grammar: grammar{rand.New(rand.NewPCG(seed, 2))}, lines: lines, padding: []int{0, 60, 300}[seed%3]}
}

const keyKinds = "STRING HASH SET LIST ZSET STREAM"

func (s *sentences) argument(kind string) string {
	switch kind {
	case "KEY":
		return strings.ToLower(s.one(keyKinds)) + s.one("1 2")
	case "SAME":
		return s.argument(s.same)
	case "STRING", "HASH", "SET", "LIST", "ZSET", "STREAM":
		if s.IntN(30) == 0 {
			return s.argument("KEY")
		}
		return strings.ToLower(kind) + s.one("1 2")
	case "WORD":
		n := s.IntN(1 + s.IntN(150))
		return strings.TrimPrefix(strconv.Itoa(n), "7") + strings.Repeat("\xff", n%4*s.padding)
	case "SMALL":
		return strconv.Itoa(s.IntN(2+s.IntN(30)) - s.IntN(20)/19)
	case "INT":
		return s.one("0 0 1 -1 -1 2 -2 5 -7 20 -33 100 -200 9223372036854775807 -9223372036854700000") // nearer to -2^63, Redis saturates bit fields upwards
	case "SCORE":
		return s.one("0 1 1 2 3 -1 0.1 -2.5 1e3 1e22 1700000000.123 inf -inf 5e-7") // how ZSCAN writes 1e17 depends on Redis' encoding
	case "LONGITUDE": // Redis misses points across the 180th meridian and near the poles, and its order of equal distances is a matter of chance
		return fmt.Sprintf("%.6f", 60*s.Float64()-30)
	case "LATITUDE":
		return fmt.Sprintf("%.6f", 60*s.Float64()-10)
	case "RADIUS":
		return s.one("0 100 500 1000 2000")
	case "BOUND":
		return s.one("( + +")[:s.IntN(3)/2] + s.argument("SCORE")
	case "NAME":
		return s.one("- + [1 (1 [20 (3 [5 ( [")
	case "NEW":
		s.lastID++
		return strconv.Itoa(s.lastID) + s.one("-0 -0 -0 -1 -*")
	case "ID":
		return strconv.Itoa(max(s.lastID-s.IntN(12), 0)) + s.one("-0 -0 -1")[:2*s.IntN(2)]
	case "EDGE":
		return s.one("- + (" + s.argument("ID") + " " + s.argument("ID"))
	}
	return s.one(cmp.Or(map[string]string{"SECONDS": "1 1 0 0.5 -1", "WIDTH": "u1 u4 u8 i5 i16 u63 i64", "GROUP": "g1 g1 g2", "CONSUMER": "ann bob"}[kind], kind))
}

var repeated, optional = regexp.MustCompile(`\{[^{}]*\}`), regexp.MustCompile(`\[[^\[\]]*\]`)

func (s *sentences) command() (args []string) {
	s.same = s.one(keyKinds)
	line := repeated.ReplaceAllStringFunc(s.lines[s.IntN(len(s.lines))], func(part string) string { return strings.Repeat(part[1:len(part)-1]+" ", 1+s.IntN(1+s.IntN(60))) })
	for optional.MatchString(line) {
		line = optional.ReplaceAllStringFunc(line, func(part string) string { return strings.Repeat(part[1:len(part)-1], s.IntN(2)) })
	}
	for word := range strings.FieldsSeq(line) {
		args = append(args, s.argument(s.one(strings.ReplaceAll(word, "|", " "))))
	}
	switch mistake := s.IntN(40); {
	case mistake == 0:
		args[1+s.IntN(len(args)-1)] = "oops"
	case mistake == 1:
		args = append(args, "oops")
	case mistake == 2 && !anyOrder.MatchString(args[0]):
		args = args[:len(args)-1]
	}
	return args
}

// wrap returns a command by itself, in a transaction, or in a script. One that could block is in a transaction.
func (s *sentences) wrap(args []string, scripts bool) [][]string {
	switch how := s.IntN(12); {
	case how == 0 || args[0][0] == 'b' && args[0][1] != 'i' || slices.Contains(args, "block"):
		return [][]string{{"multi"}, args, {"exec"}}
	case how == 1 && scripts:
		return [][]string{append([]string{"eval", "redis.setresp(" + s.one("2 3") + ") return redis.pcall(unpack(ARGV))", "0"}, args...)}
	}
	return [][]string{args}
}

var (
	anyOrder = regexp.MustCompile(`^(.scan|.rand.*|spop|smembers|sinter|sunion|sdiff)$`)
	// Of streams, these are the times, and the sizes of Redis' own tree.
	incidental = regexp.MustCompile(`(idle|radix-tree-\w+|ann|bob|oops)\r\n:\d+|:\d{13}`)
)

func essence(command, reply string) string {
	if command[0] == 'x' {
		return incidental.ReplaceAllString(reply, "$1")
	}
	if anyOrder.MatchString(command) {
		return strings.Join(slices.Sorted(strings.Lines(reply)), "")
	}
	return reply
}

// MEMORY and OBJECT tell how a value is stored, which differs: see TestSizesAndEncodings. So does DUMP: see TestDumpBesideRedis.
func TestTheGrammarHasAllDatatypeCommands(t *testing.T) {
	lines := newSentences(t, 0).lines
	for _, cmd := range engine.Commands() {
		if cmd.NamesKeys() && !cmd.Has(engine.Direct) && !slices.Contains([]string{"msetnx", "memory", "object", "dump", "restore", "checkpoint"}, cmd.Name) && !slices.ContainsFunc(lines, func(l string) bool { return slices.Contains(strings.Split(strings.Fields(l)[0], "|"), cmd.Name) }) {
			t.Errorf("%s is never compared with Redis", cmd.Name)
		}
	}
}

// With the rule tag, each key is a partition by itself, so commands for several keys are transactions.
func TestDatatypesBesideRedis(t *testing.T) {
	t.Parallel()
	first, seeds, theirs := uint64(1), uint64(6), dial(t, resp.StartRedis(t))
	if os.Getenv("KVASIR_REDIS") != "" {
		first, seeds = seedsBesideRedis(t)
	}
	theirs.want("+OK\r\n", "config", "set", "hash-max-listpack-value", "100000") // so that fields keep their order
	c := startCluster(t, 3)
	together, apart := c.partitioned(t, "none"), c.partitioned(t, "tag")
	for seed := first; seed < first+seeds; seed++ {
		s, ours := newSentences(t, seed), together[seed%3]
		if seed%5 == 0 {
			ours = apart[seed%3]
		}
		for _, both := range []*talk{ours, theirs} {
			both.want("+OK\r\n", "flushall")
			both.do("hello", fmt.Sprint(2+seed%2))
		}
		for range 300 {
			if wrong := s.compare(ours, theirs, seed%5 != 0); wrong != "" {
				t.Errorf("%s\nto see it again: KVASIR_REDIS=1 KVASIR_SEED=%d go test -run DatatypesBeside ./internal/gateway/redis", wrong, seed)
				break
			}
		}
	}
}

var padding = regexp.MustCompile(`(\\xff){9,}`)

// compare sends a pipeline to both servers, and describes the first difference.
func (s *sentences) compare(ours, theirs *talk, scripts bool) (wrong string) {
	var pipeline []byte
	var sent [][]string
	for range 1 + s.IntN(2)*s.IntN(30) {
		args := s.command()
		if !scripts && strings.HasPrefix(args[0], "sort") && strings.Contains(strings.Join(args, " "), "*") {
			continue // its patterns name more keys than a transaction can have
		}
		for _, command := range s.wrap(args, scripts) {
			pipeline, sent = append(pipeline, resp.Encode(command...)...), append(sent, args)
		}
	}
	ours.send(pipeline)
	theirs.send(pipeline)
	for _, args := range sent {
		if got, want := ours.read(), theirs.read(); wrong == "" && essence(args[0], got) != essence(args[0], want) {
			wrong = padding.ReplaceAllString(fmt.Sprintf("%q is answered with\n%q, and by Redis with\n%q", args, got, want), "…")
		}
	}
	return wrong
}
