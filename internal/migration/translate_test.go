package migration

import (
	"bufio"
	"bytes"
	"fmt"
	"io"
	"math"
	"slices"
	"strings"
	"testing"
	"testing/iotest"
	"testing/synctest"
	"time"

	"github.com/kvasirdb/kvasir/internal/test/harness/resp"
)

// translator returns a follower that can only translate.
func translator(wanted, selected int) *follower {
	return &follower{
		Options: &Options{Warn: func(string) {}}, from: &Redis{Database: wanted}, expiries: newExpiries(math.MaxInt64, 0),
		at: checkpoint{Shards: []position{{Database: selected}}}, arrived: time.Now(),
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
			{AllDatabases, 0, "SET __db@1__:k v", "[set __db@0__:__db@1__:k v]"},
			{AllDatabases, 0, "HPEXPIREAT h 946684801000 GT FIELDS 1 f", fmt.Sprint("[[hpexpireat h ", 946684801000+fieldDeferral, " fields 1 f]]")},
			{AllDatabases, 0, "HEXPIRE h 3600 FIELDS 2 f gt NX", "[[hpexpireat h 946688400000 nx fields 2 f gt]]"},
			{AllDatabases, 0, "HPEXPIREAT h 9223372036854775807 FIELDS 1 f", "[[hpexpireat h 70368744177663 fields 1 f]]"},
			{AllDatabases, 0, "HSETEX h FIELDS 1 px v PXAT 1", fmt.Sprint("[[hsetex h pxat ", 1+fieldDeferral, " FIELDS 1 px v]]")},
			{AllDatabases, 1, "HSETEX h FNX KEEPTTL FIELDS 2 px 1 fields 2", "[[hsetex __db@1__:h keepttl FIELDS 2 px 1 fields 2]] <nil>"},
			{AllDatabases, 0, "HPERSIST h FIELDS 1 a", "[[hpersist h FIELDS 1 a]] <nil>"},
			{AllDatabases, 1, "MSETEX 2 a 1 b 2 NX PXAT 946688400000", "[[set __db@1__:a 1 pxat 946688400000] [set __db@1__:b 2 pxat 946688400000]] <nil>"},
			{AllDatabases, 0, "SET k v IFEQ px KEEPTTL", "[[set k v keepttl]] <nil>"},
			{AllDatabases, 0, "SET k v IFNE keepttl", "[[set k v]] <nil>"},
			{AllDatabases, 0, "SET k v FUTURE", "[[set k v future]] <nil>"},
			{AllDatabases, 0, "XADD s KEEPREF MAXLEN 10 1-1 acked 1", "[[xadd s KEEPREF MAXLEN 10 1-1 acked 1]] <nil>"},
			{AllDatabases, 0, "XADD s IDMP limit limit MINID = 1 LIMIT 5 ACKED 1-1 a 1", "[[xadd s IDMP limit limit MINID = 1 ACKED 1-1 a 1]]"},
			{AllDatabases, 0, "DEL __db@1__:k a", "[[del __db@0__:__db@1__:k a]] <nil>"},
			{AllDatabases, 0, fmt.Sprint("PEXPIREAT k ", deferral+1), fmt.Sprint("[[pexpireat k ", lastExpiry, "]]")},
			{AllDatabases, 0, "FUNCTION LOAD code", "[[function load replace code]]"},
			{20, 1, "FUNCTION RESTORE payload APPEND", "[[function restore payload replace]]"},
			{AllDatabases, 0, "EVAL script 0", "lua-replicate-commands"},
			{20, 20, "COPY a b DB 20", "[copy a b replace]"},
			{20, 20, "MOVE a 1", "[del a]"},
			{20, 1, "MOVE a 20", "has come from another database"},
			{AllDatabases, 0, "CLUSTER SETSLOT 1 STABLE", "[] <nil>"},
			{AllDatabases, 0, "CLUSTER FLUSHSLOT 1", "has run CLUSTER"},
			{20, 1, "FLUSHDB", "[] <nil>"},
			{20, 1, "SWAPDB 1 2", "[] <nil>"},
			{20, 1, "SWAPDB 1 20", "SWAPDB"},
		} {
			f := translator(c.wanted, c.selected)
			args, _, _ := readCommand(bufio.NewReader(bytes.NewReader(resp.Encode(strings.Fields(c.command)...))))
			if got := fmt.Sprintln(f.translate(t.Context(), 0, args)); !strings.Contains(got, c.want) {
				t.Errorf("%s: got %s, want %s", c.command, got, c.want)
			}
		}
	})
}

func FuzzCommands(f *testing.F) {
	for _, line := range []string{"SET k v EX 1", "COPY a b DB 1", "XADD s MAXLEN ~ 1 LIMIT 2 * a b", "SORT l GET x* STORE y", "ZUNIONSTORE d 2 a b",
		"HSETEX h PXAT 1 FIELDS 1 f v", "MSETEX 1 a b EX 1", "XTRIM s MAXLEN 1 ACKED", "BITOP ONE d a b", "HGETDEL h FIELDS 1 f"} {
		f.Add(resp.Encode(strings.Fields(line)...))
	}
	asksCluster := func(word []byte) bool { return isWord(word, "gt", "lt", "delete") }
	f.Fuzz(func(t *testing.T, stream []byte) {
		follower := translator(AllDatabases, 1)
		if args, size, err := readCommand(bufio.NewReader(bytes.NewReader(stream))); err == nil {
			if slices.ContainsFunc(args, asksCluster) {
				return
			}
			_, _ = follower.translate(t.Context(), 0, args)
			if size > len(stream) {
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

// Redis 6 sends times to live. They count from when the command has arrived, however long it has waited in the spool.
func TestRelativeExpiriesCountFromTheirArrival(t *testing.T) {
	t.Setenv("TMPDIR", t.TempDir())
	synctest.Test(t, func(t *testing.T) {
		p := &replica{spool: newSpool()}
		defer p.spool.close()
		p.in = bufio.NewReader(p.spool)
		connection, primary := io.Pipe()
		go func() {
			for range 2 {
				primary.Write(resp.Encode("expire", "k", "3600"))
				time.Sleep(time.Minute)
			}
			primary.Close()
		}()
		p.spool.fill(connection)
		f, chunks := translator(AllDatabases, 0), make(chan chunk, 2)
		p.read(t.Context(), 0, chunks)
		err := f.take(t.Context(), <-chunks, &progress{written: []int64{0}})
		if got := fmt.Sprint(f.batch.commands); got != "[[pexpireat k 946688400000] [pexpireat k 946688460000]]" {
			t.Errorf("got %s: %v", got, err)
		}
	})
}
