package redis_test

import (
	"bytes"
	"compress/gzip"
	"crypto/sha1"
	"errors"
	"flag"
	"fmt"
	"io"
	"os"
	"regexp"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/kvasirdb/kvasir/internal/test/harness/resp"
)

// This file gets the replies that Kvasir's are compared with: from a real server, or from a recording of one.

var update = flag.Bool("update", false, "record the replies of Redis and Valkey in testdata")

// peer is a server that Kvasir is compared with.
type peer struct {
	name string
	// variable is the environment variable that names its program. testdata/servers.sh fetches that.
	variable string
}

var (
	redis8  = peer{"redis", "KVASIR_REDIS8"}
	valkey9 = peer{"valkey", "KVASIR_VALKEY9"}
	peers   = []peer{redis8, valkey9}
)

func (p peer) program(t *testing.T) string {
	t.Helper()
	program := os.Getenv(p.variable)
	if program == "" {
		t.Fatalf("%s must name the program %s-server: make test-redis fetches it, and sets the variable", p.variable, p.name)
	}
	return program
}

// start returns a connection to a server that runs until the test ends.
func (p peer) start(t *testing.T) *talk {
	t.Helper()
	// The fields of a hash keep their order only in a listpack.
	return dial(t, resp.StartServer(t, p.program(t), "--hash-max-listpack-value", "100000"))
}

// step is a command that is sent, with the reply of the peer.
type step struct {
	args []string
	// subject is the command that the reply is about. It differs from args in a transaction or script.
	subject []string
	want    string
}

// conversation is some pipelines.
type conversation struct {
	peer
	pipelines [][]step
	// age is how long ago the peer has replied.
	age time.Duration
}

// begin adds the commands that empty the server, and choose a version of the protocol.
func (c *conversation) begin(protocol uint64) {
	c.add("flushall")
	c.add("hello", fmt.Sprint(protocol))
}

// add adds a pipeline of one command.
func (c *conversation) add(args ...string) {
	c.pipelines = append(c.pipelines, []step{{args: args, subject: args}})
}

func (c *conversation) steps(yield func(*step) bool) {
	for _, pipeline := range c.pipelines {
		for i := range pipeline {
			if !yield(&pipeline[i]) {
				return
			}
		}
	}
}

// run returns the replies to a pipeline.
func (c *talk) run(pipeline []step) (replies []string) {
	var commands []byte
	for _, s := range pipeline {
		commands = append(commands, resp.Encode(s.args...)...)
	}
	c.send(commands)
	for range pipeline {
		replies = append(replies, c.read())
	}
	return replies
}

// ask gets the replies from a running peer.
func (c *conversation) ask(theirs *talk) {
	for _, pipeline := range c.pipelines {
		for i, reply := range theirs.run(pipeline) {
			pipeline[i].want = reply
		}
	}
}

// A recording has a line with its time and the checksum of the commands, and then a quoted reply on each line. It does not have the
// commands, because their seed yields them again.

func (c *conversation) checksum() string {
	sum := sha1.New()
	for s := range c.steps {
		sum.Write(resp.Encode(s.args...))
	}
	return fmt.Sprintf("%x", sum.Sum(nil))
}

// load gets the replies from a recording. With -update, it records them first.
func (c *conversation) load(t *testing.T, name string) {
	t.Helper()
	path := fmt.Sprintf("testdata/replies/%s-%s.txt.gz", c.name, name)
	if *update {
		c.record(t, path)
	}
	lines := strings.Split(unzip(t, path), "\n")
	seconds, checksum, _ := strings.Cut(lines[0], " ")
	if checksum != c.checksum() {
		t.Fatalf("%s has the replies to other commands: after a change of the grammar, run make record-redis", path)
	}
	at, err := strconv.ParseInt(seconds, 10, 64)
	c.age = time.Since(time.Unix(at, 0))
	for s := range c.steps {
		lines = lines[1:]
		if err == nil {
			s.want, err = strconv.Unquote(lines[0])
		}
	}
	if err != nil {
		t.Fatalf("%s: %v", path, err)
	}
}

func (c *conversation) record(t *testing.T, path string) {
	c.ask(c.start(t))
	var out bytes.Buffer
	zipped, _ := gzip.NewWriterLevel(&out, gzip.BestCompression)
	fmt.Fprintln(zipped, time.Now().Unix(), c.checksum())
	for s := range c.steps {
		fmt.Fprintf(zipped, "%q\n", s.want)
	}
	if err := errors.Join(zipped.Close(), os.WriteFile(path, out.Bytes(), 0o644)); err != nil {
		t.Fatal(err)
	}
}

func unzip(t *testing.T, path string) string {
	t.Helper()
	zipped, err := os.ReadFile(path)
	if err != nil {
		t.Fatal(err)
	}
	in, err := gzip.NewReader(bytes.NewReader(zipped))
	if err != nil {
		t.Fatalf("%s: %v", path, err)
	}
	text, err := io.ReadAll(in)
	if err != nil {
		t.Fatalf("%s: %v", path, err)
	}
	return string(text)
}

var padding = regexp.MustCompile(`(\\xff){9,}`)

// difference runs the pipelines in Kvasir, and describes the first reply that differs. It returns "" if none does.
func (c *conversation) difference(ours func([]step) []string) string {
	var history []step
	for _, pipeline := range c.pipelines {
		for i, got := range ours(pipeline) {
			s := pipeline[i]
			if c.same(s.subject, got, s.want) {
				history = append(history, s)
				continue
			}
			text := fmt.Sprintf("%q is answered with\n%q, and by %s with\n%q, after", s.subject, got, c.name, s.want)
			for _, earlier := range history[max(len(history)-12, 0):] {
				text += fmt.Sprintf("\n%.60q: %.100q", earlier.args, earlier.want)
			}
			return padding.ReplaceAllString(text, "…")
		}
	}
	return ""
}

// KVASIR_REDIS is the number of seeds that are compared with running servers, from KVASIR_SEED on.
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

// besidePeers compares a conversation for each seed with both running servers. talkOf returns Kvasir's connection for a seed.
func besidePeers(t *testing.T, conversationOf func(peer, uint64) *conversation, talkOf func(seed uint64) *talk) {
	first, seeds := seedsBesideRedis(t)
	for _, p := range peers {
		theirs := p.start(t)
		for seed := first; seed < first+seeds; seed++ {
			c, began := conversationOf(p, seed), time.Now()
			c.ask(theirs)
			c.age = time.Since(began)
			if wrong := c.difference(talkOf(seed).run); wrong != "" {
				t.Errorf("%s\nto see it again: make test-redis SEEDS=1 SEED=%d", wrong, seed)
				talkOf(seed).do("discard") // the conversation may have ended within a transaction
				talkOf(seed).do("unwatch")
			}
		}
	}
}
