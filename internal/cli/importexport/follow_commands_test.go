package importexport_test

import (
	"maps"
	"strings"
	"testing"

	"github.com/kvasirdb/kvasir/internal/test/clitest"
)

func TestFollowingNewerCommands(t *testing.T) {
	r := startSource(t)
	f, _ := redisTarget(t)
	r.do("mset k px x", "\x0f\x01", "y", "\x35", "z", "\x56")
	follower := inStep(t, f, "import", r.url())
	for _, command := range []string{
		"HSETEX h KEEPTTL FIELDS 2 f 2.5 g 1", "HGETDEL h FIELDS 1 g", "SET k v IFEQ px KEEPTTL", "MSETEX 1 m 1 PXAT 4102444800000",
		"XADD s KEEPREF MAXLEN 10 1-1 a 1", "XADD s DELREF MAXLEN 2 2-1 a 1", "XADD s 3-1 a 1", "XTRIM s MAXLEN 1 ACKED",
		"BITOP DIFF diff x y z", "BITOP DIFF1 diff1 x y z", "BITOP ANDOR andor x y z", "BITOP ONE one x y z",
	} {
		r.do("debug replicate " + command)
	}
	follower.stop().Want(t, 0, "safe to switch", "trimmed with ACKED")
	want := map[string]string{
		"h": "(hash of 1)", "k": "v", "m": "1", "s": "(stream of 1)", "x": "\x0f\x01", "y": "\x35", "z": "\x56",
		"diff": "\x08\x01", "diff1": "\x70\x00", "andor": "\x07\x00", "one": "\x68\x01",
	}
	if got := f.Values("r"); !maps.Equal(got, want) {
		t.Errorf("the namespace has %q", got)
	}
	f.Run("export", "-n", "r", "--format", "jsonl").Want(t, 0, "2.5", "2100-01-01T")
}

// A field stays until Redis deletes it, and has its real expiry after the end.
func TestFollowingFieldsThatExpire(t *testing.T) {
	r := startSource(t)
	f, run := redisTarget(t)
	follower := inStep(t, f, "import", r.url())
	for _, command := range []string{
		"HSETEX h PXAT 1000 FIELDS 4 prolonged 1 ended 2 kept 3 shorter 4", "HPEXPIREAT h 4102444800000 FIELDS 1 prolonged", "HPERSIST h FIELDS 1 kept",
		"HPEXPIREAT h 4000000000000 GT FIELDS 3 prolonged kept shorter", "RENAME h renamed", "HSETEX all PXAT 4102444800000 FIELDS 1 f v",
	} {
		r.do("debug replicate " + command)
	}
	follower.stop().Want(t, 0, "safe to switch")
	exported := f.Run("export", "-n", "r", "--format", "jsonl").Want(t, 0, `["prolonged","1","4102444800000"]`, `["kept","3"]`, `["shorter","4","4000000000000"]`).Stdout
	if strings.Contains(exported, "ended") || strings.Contains(exported, "2100-01-01T") {
		t.Errorf("a field has not ended, or a key has the expiry of its field: %s", exported)
	}
	f.Run("delete", "all", "-n", "r").Want(t, 0)
	run(clitest.File(t, exported), "--format", "jsonl").Want(t, 0, "2 keys stored")
	f.Run("get", "all", "-n", "r").Want(t, 0, "f\tv\t4102444800000")
}

func TestFollowingCountsWhatIsLeftOut(t *testing.T) {
	r := startSource(t)
	f, _ := redisTarget(t)
	long := strings.Repeat("k", 5000)
	r.do("set", long, "v")
	r.do("function load", libraryOf("long", strings.Repeat("x", 3<<20)))
	r.do("xgroup create s g 0 mkstream")
	follower := inStep(t, f, "import", r.url(), "--partial")
	r.do("multi")
	for _, command := range []string{
		"VADD vectors VALUES 1 1 a", "RENAME vectors renamed", "GEOSEARCHSTORE d places BYFUTURE 3 0 0 0 1 1 1", "INCR n",
		"HSETEX h PXAT 4102444800000 FIELDS 1 f v", "XADD s IDMPAUTO producer 1-1 a 1", "XTRIM s MAXLEN 0 ACKED",
	} {
		r.do("debug replicate " + command)
	}
	r.do("exec")
	follower.until("a write comes after the stop", func() bool { // which keeps the checkpoint
		r.do("set busy 1")
		follower.interrupt()
		return follower.hasEnded()
	})
	follower.wait().Want(t, 1, "still being written")
	ran := inStep(t, f, "import", r.url(), "--partial").stop().Want(t, 0, "all or part of 1 key, 3 commands and 1 function library", "more than 4096 bytes")
	if strings.Contains(ran.Stdout, "safe") {
		t.Errorf("it says %s", ran.Stdout)
	}
	want := map[string]string{"h": "(hash of 1)", "s": "(stream of 1)", "n": "1", "busy": "1"}
	if got := f.Values("r"); !maps.Equal(got, want) {
		t.Errorf("the namespace has %q", got)
	}
}

// A follower without --partial does not inherit omissions, and does not stop at a command for good.
func TestFollowingAgainAfterAnOmission(t *testing.T) {
	r := startSource(t)
	f, _ := redisTarget(t)
	const lacking = "debug replicate GEOSEARCHSTORE d places BYFUTURE 3 0 0 0 1 1 1"
	follower := inStep(t, f, "import", r.url())
	r.do(lacking)
	follower.wait().Want(t, 1, "cannot repeat the GEOSEARCHSTORE", "use --partial")
	inStep(t, f, "import", r.url()).stop().Want(t, 0, "safe to switch")

	follower = inStep(t, f, "import", r.url(), "--partial")
	follower.until("it has ended", func() bool { // commands that are left out count as writes
		r.do(lacking)
		follower.interrupt()
		return follower.hasEnded()
	})
	follower.wait().Want(t, 1, "still being written")
	inStep(t, f, "import", r.url()).stop().Want(t, 0, "an earlier run with --partial has left something out", "safe to switch")
}
