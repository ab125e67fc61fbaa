package watch_test

import (
	"context"
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"testing"
	"time"

	"github.com/kvasirdb/kvasir/internal/cli"
	"github.com/kvasirdb/kvasir/internal/test/clitest"
	"github.com/kvasirdb/kvasir/internal/test/sim"
)

// untimed returns the output of a watch without its times, with | between the lines.
func untimed(r clitest.Ran) string {
	text := regexp.MustCompile(`(\d{4}-\d\d-\d\d )?\d\d:\d\d:\d\d\.\d{3} *`).ReplaceAllString(r.Stdout, "")
	return strings.ReplaceAll(strings.TrimSpace(text), "\n", "|")
}

// watching runs a watch in the background, until stop interrupts it.
func watching(f *clitest.Cluster, args ...string) (stop func() clitest.Ran) {
	ctx, cancel := context.WithCancel(context.Background())
	ran := make(chan clitest.Ran)
	go func() { ran <- f.RunIn(ctx, func(*cli.App) {}, append([]string{"watch"}, args...)...) }()
	time.Sleep(3 * time.Second)
	return func() clitest.Ran {
		time.Sleep(2 * time.Second)
		cancel()
		return <-ran
	}
}

func TestWatch(t *testing.T) { clitest.Simulate(t, sim.Config{Nodes: 3}, testWatch) }

func testWatch(t *testing.T, f *clitest.Cluster) {
	want := func(r clitest.Ran, lines string) {
		t.Helper()
		if got := untimed(r.Want(t, 0)); got != lines {
			t.Errorf("the watch shows\n%s\nwant\n%s", got, lines)
		}
	}
	f.Run("watch", "k", "--until", "+1s").Want(t, 0, "namespace default now keeps its changes")
	f.Run("namespace", "set", "default", "--feed", "off").Want(t, 0)
	f.PutAll("old")
	f.Run("namespace", "set", "default", "--feed", "1h").Want(t, 0)
	time.Sleep(10 * time.Second)
	f.Run("watch", "ls").Want(t, 0, "no watch is open")

	one, prefix, unfinished := watching(f, "--", "ls"), watching(f, "--prefix", "user/"), watching(f, "--until", "+1h")
	f.PutAll("ls", "ls2")
	f.Run("put", "user/\x1b[2J", "\u009b1m\u202e", "--ttl", "1h").Want(t, 0)
	f.Run("del", "user/3").Want(t, 0)
	f.Run("watch", "ls").Want(t, 0, "key ls", "prefix user/", "as it happens", "in order")
	f.Run("watch", "ls", "-o", "json").Want(t, 0, `"prefix": "user/"`, `"changes": 2`)
	want(one(), "put  ls  v")
	want(prefix(), `put  "user/\x1b[2J"  "\u009b1m\u202e"  (expires )|del  user/3`)
	unfinished().Want(t, 1, "interrupted before the time of --until")

	f.RunWith(func(a *cli.App) { a.Terminal = true }, "watch", "--prefix", "user/", "--from", "20s", "--until", "now", "-o", "json").
		Want(t, 0, `{"kind":"put","at":"`, `"key":"user/\u001b[2J","value":"\u009b1m\u202e"`, `"expires_at":"`, `{"kind":"del"`)
	f.Run("watch", "--from", "30m", "--no-list").Want(t, 1, "--no-list")

	file := filepath.Join(t.TempDir(), "position")
	resume := []string{"watch", "--prefix", "o", "--from", "start", "--until", "now", "--save", file}
	want(f.Run(resume...), "-- all present records follow|put  old  v|-- the list is complete, with 1 record; other keys do not exist")
	f.Run("put", "old", "").Want(t, 0)
	f.Run("del", "old").Want(t, 0)
	want(f.Run(resume...), `put  old  ""|del  old`)
	f.Run("watch", "--prefix", "other", "--save", file).Want(t, 2, "cannot continue from "+file)

	expiries := []string{"watch", "--prefix", "hold/", "--expiries", "--save", filepath.Join(t.TempDir(), "position"), "--until"}
	f.Run("put", "hold/1", "5", "--ttl", "20s").Want(t, 0)
	time.Sleep(time.Second)
	want(f.Run(append(expiries, "+1s")...), "")
	time.Sleep(5 * time.Minute) // the value is collected
	want(f.Run(append(expiries, "now")...), "expired  hold/1")
	f.Run("watch", "--expiries", "--from", "5m", "--until", "now", "-o", "json").Want(t, 0, `{"kind":"expired","at":"`, `"key":"hold/1","version":"`)

	stalled := watching(f, "k")
	f.Crash("node2", sim.Kill)
	f.Crash("node3", sim.Kill)
	time.Sleep(30 * time.Second)
	stalled().Want(t, 0, "watermark", "node2")
}

func TestWatchRefusesArguments(t *testing.T) {
	notes := clitest.File(t, "my notes\n")
	for args, says := range map[string]string{
		"k --prefix p":          "KEY cannot be combined",
		"a b":                   `unexpected argument "b"`,
		"k --rev 5":             "--save FILE",
		"--from yesterday":      "want start, now",
		"--from +1h":            "in the future",
		"--from 1h --until 2h":  "--until is before --from",
		"--until 14:05:61":      "want now",
		"--until now":           "would end before it begins",
		"--share 4/4":           "0/4, 1/4",
		"--start b --end a":     "no key between them",
		"--save " + notes:       "is left as it is",
		"--save " + t.TempDir(): "not a regular file",
	} {
		// No case gets as far as the endpoint.
		clitest.Run(t, func(*cli.App) {}, strings.Fields("watch --endpoints x "+args)...).Want(t, 2, says)
	}
	if text, err := os.ReadFile(notes); err != nil || string(text) != "my notes\n" {
		t.Errorf("the file has %q: %v", text, err)
	}
}
