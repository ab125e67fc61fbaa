package importexport_test

import (
	"fmt"
	"regexp"
	"slices"
	"strings"
	"testing"

	"github.com/kvasirdb/kvasir/internal/test/clitest"
	"github.com/kvasirdb/kvasir/internal/test/sim"
)

func TestRowsOfACollectionMustFit(t *testing.T) {
	clitest.Simulate(t, sim.Config{Nodes: 1}, func(t *testing.T, f *clitest.Cluster) {
		f.Run("namespace", "create", "r", "--redis").Want(t, 0)
		push := []string{"rpush", "l"}
		for i := range 1200 {
			push = append(push, fmt.Sprint(i))
		}
		redisIn(t, f, "r", push, []string{"expire", "l", "86400"})
		export := func() string { return f.Run("export", "-n", "r", "--format", "jsonl").Want(t, 0).Stdout }
		whole := export()
		row := slices.Collect(strings.Lines(whole))
		older := func(rows string) string {
			return regexp.MustCompile(`"offset":\d+,|"more":true,`).ReplaceAllString(rows, "")
		}
		for _, step := range []struct {
			rows, flags string
			code        int
			say         string
			isWhole     bool
		}{
			{row[0] + row[1], "--partial", 0, "only its first 1000 members", false},
			{row[2], "", 0, "1 key stored", true},
			{row[2], "", 1, "after member 1000, but the key has 1200", true},
			{older(row[2]), "", 1, "continues a row that is missing", true},
			{row[0] + row[1], "", 1, "only its first 1000 members", false},
			{row[2] + row[1] + row[0], "", 1, "only its first 500 members", false},
			{row[0] + row[2], "--partial", 1, "after member 1000, but the key has 500", false},
			{older(whole), "", 0, "1 key stored", true},
			{f.Run("get", "l", "-n", "r", "-o", "json").Stdout, "", 0, "1 key stored", true},
		} {
			f.Run(append([]string{"import", clitest.File(t, step.rows), "-n", "r"}, strings.Fields(step.flags)...)...).Want(t, step.code, step.say)
			if got := export() == whole; got != step.isWhole {
				t.Errorf("after %.60s: the list is whole: %t", step.rows, got)
			}
		}
	})
}

func TestTrimmedPendingEntriesAreCopied(t *testing.T) {
	clitest.Simulate(t, sim.Config{Nodes: 1}, func(t *testing.T, f *clitest.Cluster) {
		f.Run("namespace", "create", "r", "--redis").Want(t, 0)
		for _, command := range []string{"xadd s 1 f v", "xadd s 2 f v", "xgroup create s g 0", "xreadgroup group g ann streams s >", "xtrim s maxlen 1"} {
			redisIn(t, f, "r", strings.Fields(command))
		}
		state := func() string {
			return redisIn(t, f, "r", strings.Fields("xpending s g"), strings.Fields("xrange s - +"))
		}
		want := state()
		imported(f, f.Run("export", "-n", "r", "--format", "jsonl").Stdout, "-n", "r").Want(t, 0, "1 key stored")
		if got := state(); got != want {
			t.Errorf("%q, want %q", got, want)
		}
	})
}
