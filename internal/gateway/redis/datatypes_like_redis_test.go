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

	"github.com/kvasirdb/kvasir/internal/core/topology"
	"github.com/kvasirdb/kvasir/internal/redis/engine"
	"github.com/kvasirdb/kvasir/internal/test/harness/slow"
)

// sentences makes commands by testdata/datatypes.grammar.
type sentences struct {
	grammar
	lines []string
	// padding makes members so long that collections have pages.
	padding, lastID int
	same            string
}

const grammarFile = "testdata/datatypes.grammar"

// linesFor returns the lines of a file without its comments. A line that begins with the name of a peer and a colon is returned, without
// these, only if that peer is given.
func linesFor(t *testing.T, file string, of ...peer) (lines []string) {
	text, err := os.ReadFile(file)
	if err != nil {
		t.Fatal(err)
	}
	for line := range strings.SplitSeq(string(text), "\n") {
		only, rest, _ := strings.Cut(line, ": ")
		named := func(p peer) bool { return p.name == only }
		switch {
		case line == "" || line[0] == '#':
		case !slices.ContainsFunc(peers, named):
			lines = append(lines, line)
		case slices.ContainsFunc(of, named):
			lines = append(lines, rest)
		}
	}
	return lines
}

// newSentences uses the lines for all peers, and those that are only for the given ones.
func newSentences(t *testing.T, seed uint64, of ...peer) *sentences {
	return &sentences{grammar: grammar{rand.New(rand.NewPCG(seed, 2))}, lines: linesFor(t, grammarFile, of...), padding: []int{0, 60, 300}[seed%3]}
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
	case "TIMED":
		return s.one("timed1 timed1 timed2")
	case "FIELD":
		return s.one("a b c d e " + s.argument("WORD"))
	case "WORD":
		n := s.IntN(1 + s.IntN(150))
		return strings.TrimPrefix(strconv.Itoa(n), "7") + strings.Repeat("\xff", n%4*s.padding)
	case "SMALL":
		return strconv.Itoa(s.IntN(2+s.IntN(30)) - s.IntN(20)/19)
	case "INT":
		return s.one("0 0 1 -1 -1 2 -2 5 -7 20 -33 100 -200 9223372036854775807 -9223372036854700000") // nearer to -2^63, Redis saturates bit fields upwards
	case "SCORE":
		return s.one("0 1 1 2 3 -1 0.1 -2.5 1e3 1e22 1700000000.123 inf -inf 5e-7 1e19 0.00012345") // how ZSCAN writes 1e17 depends on Redis' encoding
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

// pinnedKeys are never replaced by a mistake: under another key, the replies to their commands would depend on chance.
var pinnedKeys = []string{"once", "jobs", "timed1", "timed2"}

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
		if at := 1 + s.IntN(len(args)-1); !slices.Contains(pinnedKeys, args[at]) {
			args[at] = "oops"
		}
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

// notInGrammar has the commands that the grammar lacks, with the reasons.
var notInGrammar = map[string]string{
	"msetnx":                           "the grammar of strings has it",
	"memory object":                    "they tell how a value is stored, which differs: see TestSizesAndEncodings",
	"dump restore":                     "the payloads differ: see TestDumpBesideRedis",
	"checkpoint hshiftexpiry hreplace": "only Kvasir has them",
	"xnack lmovem blmovem sunioncard sdiffcard": "they are newer than Redis 8.6: the tests of the engine have them",
}

func TestTheGrammarHasAllDatatypeCommands(t *testing.T) {
	var known []string
	for _, line := range linesFor(t, grammarFile, peers...) {
		known = append(known, strings.Split(strings.Fields(line)[0], "|")...)
	}
	for commands := range notInGrammar {
		known = append(known, strings.Fields(commands)...)
	}
	for _, cmd := range engine.Commands() {
		if cmd.NamesKeys() && !cmd.Has(engine.Direct) && !slices.Contains(known, cmd.Name) {
			t.Errorf("%s is never compared with Redis: add it to testdata/datatypes.grammar", cmd.Name)
		}
	}
}

// partitionedByTag says which seeds run with the rule tag. Each key is then a partition by itself, so commands for several keys are
// transactions.
func partitionedByTag(seed uint64) bool { return seed%5 == 0 }

// datatypesConversation returns 300 pipelines.
func datatypesConversation(t *testing.T, p peer, seed uint64) *conversation {
	c, s := &conversation{peer: p}, newSentences(t, seed, p)
	c.begin(2 + seed%2)
	for range 300 {
		c.pipelines = append(c.pipelines, s.pipeline(p, !partitionedByTag(seed)))
	}
	return c
}

// needsDatabase0 has the commands that are not sent with the rule tag. The patterns of SORT name more keys than a transaction can have, and
// only database 0 has other numbered databases beside it.
var needsDatabase0 = regexp.MustCompile(`^(sort.*\*|move|swapdb|copy .* db )`)

func (s *sentences) pipeline(p peer, onePartition bool) (steps []step) {
	for range 1 + s.IntN(2)*s.IntN(30) {
		args := s.command()
		if !onePartition && needsDatabase0.MatchString(strings.Join(args, " ")) {
			continue
		}
		wrapped := s.wrap(args, onePartition)
		if !p.gets(args) || !p.gets(wrapped[0]) {
			continue
		}
		for _, command := range wrapped {
			steps = append(steps, step{args: command, subject: args})
		}
	}
	return steps
}

// comparedVersion is that of the Redis whose replies Kvasir is compared with.
const comparedVersion = "8.6.0"

// datatypesCluster returns the connection for each seed.
func datatypesCluster(t *testing.T, c *cluster) func(seed uint64) *talk {
	c.set(t, map[string]string{topology.KeyRedisVersion: comparedVersion})
	together, apart := topology.Convert(c.gateways, func(gateway string) *talk { return dial(t, gateway) }), c.partitioned(t, "tag")
	return func(seed uint64) *talk {
		if partitionedByTag(seed) {
			return apart[seed%3]
		}
		return together[seed%3]
	}
}

func TestRecordedRepliesOfDatatypes(t *testing.T) {
	slow.Test(t)
	t.Parallel()
	replayDatatypes(t, redisServer(t, 3), redis8, redis8, valkey9, valkey9, redis8, redis8)
}

func TestRecordedRepliesOfDatatypesInShards(t *testing.T) {
	slow.Test(t)
	t.Parallel()
	replayDatatypes(t, redisServerWith(t, 3, "shards:8"), redis8, redis8)
}

// replayDatatypes replays the conversations of the first seeds, which were recorded with some servers.
func replayDatatypes(t *testing.T, ours *cluster, recordedWith ...peer) {
	talkOf := datatypesCluster(t, ours)
	for i, p := range recordedWith {
		seed := uint64(1 + i)
		c := datatypesConversation(t, p, seed)
		c.load(t, fmt.Sprint("datatypes-", seed))
		if wrong := c.difference(talkOf(seed).run); wrong != "" {
			t.Errorf("seed %d: %s", seed, wrong)
		}
	}
}

func TestDatatypesBesideRedis(t *testing.T) {
	seedsBesideRedis(t)
	t.Parallel()
	besidePeers(t, func(p peer, seed uint64) *conversation { return datatypesConversation(t, p, seed) }, datatypesCluster(t, redisServer(t, 3)))
}
