package redis_test

import (
	"bytes"
	"cmp"
	"context"
	"maps"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/kvasirdb/kvasir/internal/core/partition"
	"github.com/kvasirdb/kvasir/internal/core/topology"
	"github.com/kvasirdb/kvasir/internal/redis/engine"
	"github.com/kvasirdb/kvasir/internal/redis/script"
)

// alone is the engine on a map, with as much of a connection as the recorded commands need.
type alone struct {
	*script.Cache
	rows   map[string]engine.Row
	writes uint64
	// next is the program for EXEC.
	next   engine.Program
	broken bool
}

func (a *alone) Get(key []byte) (engine.Row, error) { return a.rows[string(key)], nil }

func (a *alone) Holds([]byte) bool { return true }

func (a *alone) Put(key, value []byte, e engine.Expiry, _ bool) error {
	a.writes++
	row := engine.Row{Value: bytes.Clone(value), ExpiresAt: e.At, Version: engine.Version{Timestamp: a.writes}}
	if e == engine.Keep {
		row.ExpiresAt = a.rows[string(key)].ExpiresAt
	} else if e.After > 0 {
		row.ExpiresAt = time.Now().UnixMilli() + e.After
	}
	a.rows[string(key)] = row
	return nil
}

func (a *alone) Scan(r engine.Range, yield func(key, value []byte) bool) error {
	for _, key := range slices.Sorted(maps.Keys(a.rows)) {
		if value := a.rows[key].Value; value != nil && strings.HasPrefix(key, string(r.Prefix)) && key >= string(r.Start) {
			if r.Limit--; !yield([]byte(key), value) || r.Limit == 0 {
				break
			}
		}
	}
	return nil
}

func (a *alone) Find(_ context.Context, hash []byte) (*script.Script, error) {
	return a.Lookup(string(hash))
}

func (a *alone) MayPublish([]byte) engine.Error { return "" }

// Serve serves UNWATCH within MULTI.
func (a *alone) Serve(*engine.Command, [][]byte) any { return engine.OK }

func (a *alone) execute(t *testing.T, p *engine.Program) string {
	rule, _ := partition.Parse("none")
	r, err := engine.Execute(t.Context(), p, a, &engine.Env{Rule: rule, Versions: script.Versions{Redis: comparedVersion}, MaxValueBytes: 1 << 20, Limits: engine.Limits{Bytes: engine.SmallBytes, Time: time.Hour, ScriptTime: time.Hour}, Scripts: a, Cursors: &engine.Cursors{}, Session: a})
	if err != nil {
		t.Errorf("%q: %v", p.Commands, err)
	}
	return string(r.Reply)
}

// do returns the engine's reply, or "" if a connection would answer by itself.
func (a *alone) do(t *testing.T, words []string) string {
	args := topology.Convert(words, func(word string) []byte { return []byte(word) })
	switch cmd := engine.Find(args); {
	case cmd == nil || !cmd.Fits(args):
		a.broken = a.next.Multi
	case cmd.Name == "multi":
		a.next.Multi = true
	case a.next.Multi && (cmd.Name == "exec" || cmd.Name == "discard"):
		p, runs := a.next, cmd.Name == "exec" && !a.broken
		if a.next, a.broken = (engine.Program{}), false; runs {
			return a.execute(t, &p)
		}
	case a.next.Multi && cmd.Name != "watch":
		a.next.Commands = append(a.next.Commands, args)
	case !cmd.Has(engine.Connection):
		return a.execute(t, &engine.Program{Commands: [][][]byte{args}})
	case cmd.Name == "watch" && !a.next.Multi:
		for _, key := range args[1:] {
			a.next.Watches = append(a.next.Watches, engine.Watch{Key: key, Was: a.rows[string(key)]})
		}
	case cmd.Name == "unwatch":
		a.next.Watches = nil
	case slices.Equal(words, []string{"script", "flush"}):
		a.Clear()
	case cmd.Name == "script" && words[1] == "load" && len(words) == 3:
		a.Keep(words[2], true)
	}
	return ""
}

func TestTheEngineAloneHasTheRecordedReplies(t *testing.T) {
	t.Parallel()
	a, compared := &alone{Cache: script.NewCache(), rows: map[string]engine.Row{}}, 0
	replay(t, func(args []string, want string) string {
		got := a.do(t, args)
		if got != "" {
			compared++
		}
		return cmp.Or(got, want)
	})
	if compared < 900 {
		t.Errorf("the engine has answered only %d commands", compared)
	}
}
