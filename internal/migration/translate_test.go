package migration

import (
	"bufio"
	"bytes"
	"fmt"
	"io"
	"math"
	"strings"
	"testing"
	"testing/iotest"
	"testing/synctest"

	"github.com/kvasirdb/kvasir/internal/test/harness/resp"
)

// translator returns a follower that can only translate.
func translator(wanted, selected int) *follower {
	return &follower{
		Options: &Options{Warn: func(string) {}}, from: &Redis{Database: wanted}, expiries: newExpiries(math.MaxInt64, 0),
		at: checkpoint{Shards: []position{{Database: selected}}},
	}
}

// These are the forms that the installed Redis does not send, or that depend on the database. The time is 946684800000.
func TestTranslate(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		for _, c := range []struct {
			wanted, selected int
			command, want    string
		}{
			{AllDatabases, 3, "MSET a a b a", "[mset __db@3__:a a __db@3__:b a]"},
			{AllDatabases, 0, "SETEX k 3600 v", "[set k v pxat 946688400000]"},
			{AllDatabases, 0, "SET k ex NX px 1000 GET", fmt.Sprint("[set k ex pxat ", 946684801000+deferral, "]")},
			{AllDatabases, 0, "EXPIRE k 3600 GT", "[pexpireat k 946688400000]"},
			{AllDatabases, 0, "RESTORE k 3600000 payload", "[restore k 946688400000 payload absttl replace]"},
			{AllDatabases, 0, "XADD s NOMKSTREAM MAXLEN = 5 LIMIT 9 1-1 limit 2", "[xadd s NOMKSTREAM MAXLEN = 5 1-1 limit 2]"},
			{AllDatabases, 2, "SORT l BY w* GET # STORE d*", "[sort __db@2__:l BY __db@2__:w* GET # STORE __db@2__:d*]"},
			{AllDatabases, 2, "MOVE k 0", "[rename __db@2__:k k]"},
			{AllDatabases, 16, "SET k v", "it is in database 16"},
			{AllDatabases, 0, "SET __db@1__:k v", "rename it"},
			{AllDatabases, 0, "HPEXPIREAT h 1 FIELDS 1 f", "lacks the command HPEXPIREAT"},
			{AllDatabases, 0, "EVAL script 0", "lua-replicate-commands"},
			{20, 20, "COPY a b DB 20", "[copy a b replace]"},
			{20, 20, "MOVE a 1", "[del a]"},
			{20, 1, "MOVE a 20", "has come from another database"},
			{20, 1, "FLUSHDB", "[] <nil>"},
			{20, 1, "SWAPDB 1 2", "[] <nil>"},
			{20, 1, "SWAPDB 1 20", "SWAPDB"},
		} {
			f := translator(c.wanted, c.selected)
			args, _, _ := readCommand(bufio.NewReader(bytes.NewReader(resp.Encode(strings.Fields(c.command)...))))
			if got := fmt.Sprintln(f.translate(0, args)); !strings.Contains(got, c.want) {
				t.Errorf("%s: got %s, want %s", c.command, got, c.want)
			}
		}
	})
}

func FuzzCommands(f *testing.F) {
	for _, line := range []string{"SET k v EX 1", "COPY a b DB 1", "XADD s MAXLEN ~ 1 LIMIT 2 * a b", "SORT l GET x* STORE y", "ZUNIONSTORE d 2 a b"} {
		f.Add(resp.Encode(strings.Fields(line)...))
	}
	f.Fuzz(func(t *testing.T, stream []byte) {
		follower := translator(AllDatabases, 1)
		if args, size, err := readCommand(bufio.NewReader(bytes.NewReader(stream))); err == nil {
			if _, _ = follower.translate(0, args); size > len(stream) {
				t.Errorf("%d bytes of %d", size, len(stream))
			}
		}
	})
}

func TestSpoolKeepsMoreThanASegment(t *testing.T) {
	t.Setenv("TMPDIR", t.TempDir())
	want, s := bytes.Repeat([]byte("0123456"), segmentBytes/6), newSpool()
	defer s.close()
	go s.fill(io.MultiReader(bytes.NewReader(want), iotest.ErrReader(io.ErrClosedPipe)))
	if got, err := io.ReadAll(s); err != io.ErrClosedPipe || !bytes.Equal(got, want) {
		t.Errorf("%d bytes of %d: %v", len(got), len(want), err)
	}
}
