package cli_test

import (
	"bytes"
	"context"
	"fmt"
	"io"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/rivo/uniseg"

	"github.com/kvasirdb/kvasir/internal/cli"
	"github.com/kvasirdb/kvasir/internal/cli/terminal"
	"github.com/kvasirdb/kvasir/internal/test/clitest"
	"github.com/kvasirdb/kvasir/internal/test/harness/slow"
	"github.com/kvasirdb/kvasir/internal/test/sim"
	adminv1 "github.com/kvasirdb/kvasir/proto/kvasir/admin/v1"
)

func TestTop(t *testing.T) {
	clitest.Simulate(t, sim.Config{Nodes: 3}, testTop)
}

func testTop(t *testing.T, f *clitest.Cluster) {
	// A key of all nodes has 10 reads a second at each, and one of each node's own has 5 writes.
	var asked atomic.Int64 // the nodes are asked at the same time
	clitest.Alter(f, func(r *adminv1.GetHotKeysResponse) error {
		r.PerSecond, r.WindowMs = 100, 10_000
		r.Keys = []*adminv1.HotKey{
			{NamespaceId: 1, Key: []byte("front page"), KeyBytes: 10, ReadsPerSecond: 10},
			{NamespaceId: 1, Key: fmt.Append(nil, "counter of #", (asked.Add(1)-1)%3+1), KeyBytes: 1000, WritesPerSecond: 5},
		}
		return nil
	})
	f.Run("top").Want(t, 0, "3 nodes", "node1", "serving", "front page", "default", "30", "10.0%", "counter of #1… (1000 B)")
	f.Run("top", "--keys", "0").Want(t, 0, "no hot keys")
	doc := clitest.Decode(t, f.Run("top", "--keys", "2", "-o", "json").Want(t, 0).Stdout)
	keys := doc["hot_keys"].([]any)
	if nodes := doc["nodes"].([]any); len(nodes) != 3 || len(keys) != 2 || nodes[0].(map[string]any)["state"] != "serving" {
		t.Fatalf("document %v", doc)
	}
	if k := keys[0].(map[string]any); k["key"] != "front page" || k["reads_per_second"] != 30.0 || k["share"] != 0.1 {
		t.Errorf("hot key %v", k)
	}
	f.Run("top", "--interval", "1ms").Want(t, 2, "--interval", "100ms")
}

// On a terminal it goes on until it is told to stop, and says who does not answer.
func TestTopOnATerminal(t *testing.T) {
	clitest.Simulate(t, sim.Config{Nodes: 3}, testTopOnATerminal)
}

func testTopOnATerminal(t *testing.T, f *clitest.Cluster) {
	f.Crash("node2", sim.Kill)
	ctx, cancel := context.WithTimeout(context.Background(), 3*time.Second)
	defer cancel()
	out := f.RunIn(ctx, func(a *cli.App) { a.Terminal = true }, "top", "--interval", "100ms").Want(t, 0).Stdout
	if n := strings.Count(out, terminal.Home); n < 2 {
		t.Errorf("it was shown %d times: %q", n, out)
	}
	last := out[strings.LastIndex(out, terminal.Home):]
	if !strings.Contains(last, "unknown") || !bytes.Contains([]byte(last), []byte("node2: ")) {
		t.Errorf("it shows %q", last)
	}
}

// q and Ctrl-C end it, and the terminal is as it was. A page is never larger than the terminal.
func TestTopEndsByKey(t *testing.T) {
	slow.Test(t)
	for name, key := range map[string]string{"q": "xq", "Ctrl-C": "\x03"} {
		t.Run(name, func(t *testing.T) {
			clitest.Simulate(t, sim.Config{Nodes: 9}, func(t *testing.T, f *clitest.Cluster) {
				keys, press := io.Pipe()
				raw := false
				shown := make(chan string, 100)
				ended := make(chan clitest.Ran, 1)
				go func() {
					ended <- f.RunWith(func(a *cli.App) {
						a.Terminal, a.InTerminal, a.Stdin = true, true, keys
						a.Size = func() (int, int) { return 40, 10 }
						a.RawTerminal = func() (func(), error) {
							raw = true
							return func() { raw = false }, nil
						}
						a.Stdout = io.MultiWriter(a.Stdout, told(shown))
					}, "top", "--interval", "100ms")
				}()
				page := ""
				for !strings.HasPrefix(page, terminal.Home) {
					page = <-shown
				}
				press.Write([]byte(key))
				out := (<-ended).Want(t, 0).Stdout
				if raw || !strings.HasPrefix(out, terminal.OtherScreen) || !strings.HasSuffix(out, terminal.NormalScreen) {
					t.Errorf("the terminal is left raw: %t, after %q", raw, out)
				}
				lines := strings.Split(strings.TrimPrefix(page, terminal.Home), "\r\n")
				for _, line := range lines {
					if uniseg.StringWidth(line) > 40 {
						t.Errorf("a line of more than 40 columns: %q", line)
					}
				}
				if len(lines) != 10 || !strings.HasPrefix(lines[9], "... ") {
					t.Errorf("want 10 lines, the last of which tells of more: %q", lines)
				}
			})
		})
	}
}

// told hands over what is written.
type told chan string

func (c told) Write(p []byte) (int, error) {
	select {
	case c <- string(p):
	default:
	}
	return len(p), nil
}
