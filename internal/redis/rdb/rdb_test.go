package rdb

import (
	"bufio"
	"bytes"
	"encoding/binary"
	"errors"
	"fmt"
	"os"
	"reflect"
	"runtime"
	"strings"
	"testing"
)

// Real servers are compared in internal/gateway/redis. testdata/redis-7.0.rdb has each encoding of Redis 7.0. The other versions' forms are
// put together here, by their descriptions.

func piecesOf(snapshot []byte) (all []Piece, _ error) {
	_, err := Read(bufio.NewReader(bytes.NewReader(snapshot)), func(p Piece) error {
		all = append(all, p)
		return nil
	})
	return all, err
}

func snapshotOf(magic, body string) []byte {
	b := []byte(magic + body + "\xff")
	return binary.LittleEndian.AppendUint64(b, checksum(0, b))
}

func text(s string) string {
	var w writer
	w.text(s)
	return string(w)
}

func listpackText(words ...string) string {
	l := listpack{b: make([]byte, 6)}
	for _, word := range words {
		l.text(word)
	}
	return text(string(l.b) + "\xff")
}

const (
	never, soon, id1 = "\xff\xff\xff\xff\xff\xff\xff\xff", "\x01\x00\x00\x00\x00\x01\x00\x00", "\x00\x00\x00\x00\x00\x00\x00\x01\x00\x00\x00\x00\x00\x00\x00\x00"
	// groupOfStream3 has no entries, and a group with a pending one.
	groupOfStream3 = "\x00\x00\x01\x00\x00\x00\x00\x00\x01" + "\x01\x01g\x01\x00\x01" + "\x01" + id1 + soon + "\x02" + "\x01\x01c" + soon + soon + "\x01" + id1
	streamMembers  = "[[history 1-0 1 0-0] [group g 1-0 1] [consumer g c] [pending g c 1-0 1099511627777 2]]"
)

func ziplistText(entries string) string { return text(strings.Repeat("\x00", 10) + entries + "\xff") }

var otherVersions = []struct{ name, magic, body, want string }{
	{"list of 6", "REDIS0009", "\x0e\x01k\x01" + ziplistText("\x00\x01a\x03\xf3\x02\xfe\xfe\x03\xc0\x00\x80\x04\xf0\x00\x00\x80\x05\xd0\x01\x00\x00\x01\xfe\x00\x01\x00\x00\x40\x01b"), "list [[a] [2] [-2] [-32768] [-8388608] [16777217] [b]]"},
	{"hash of 6", "REDIS0009", "\x0d\x01k" + ziplistText("\x00\x01f\x03\x01v"), "hash [[f v]]"},
	{"sorted set of 6", "REDIS0009", "\x0c\x01k" + ziplistText("\x00\x01m\x03\x03inf"), "zset [[m +Inf]]"},
	{"sorted set of 3", "REDIS0007", "\x03\x01k\x02\x01a\x031.5\x01b\xff", "zset [[a 1.5] [b -Inf]]"},
	{"stream of 6", "REDIS0009", "\x0f\x01k\x00\x00\x05\x00\x01\x01g\x05\x00\x00\x00", "stream [[history 5-0 0 0-0] [group g 5-0 -1]]"},
	{"set of 7.2", "REDIS0011", "\x14\x01k" + listpackText("a", "b"), "set [[a] [b]]"},
	{"stream of 7.2", "REDIS0011", "\x15\x01k" + groupOfStream3, "stream " + streamMembers},
	{"slots of 7.4", "REDIS0012", "\xf4\x01\x01\x00\xf8\x05\xf9\x07\x00\x01k\x01v", "string v"},
	{"small hash of 7.4", "REDIS0012", "\x19\x01k" + soon + listpackText("f", "v", "5"), "hash [[f v 5]]"},
	{"hash of 7.4", "REDIS0012", "\x18\x01k" + soon + "\x01\x01\x01f\x01v", "hash [[f v 1099511627777]]"},
	{"stream of 8.6", "REDIS0013", "\x1a\x01k" + groupOfStream3 + "\x05\x06\x01\x01p\x01\x01m\x01\x00\x01\x00", "1099511627777 2] [idmp 5 6] [message p m 1-0]]"},
	{"stream of 8.8", "REDIS0014", "\x1b\x01k" + strings.TrimSuffix(groupOfStream3, "\x01"+id1) + "\x00\x01" + id1 + "\x01\x01\x00\x00\x00", "[consumer g c] [released g 1-0 2] [idmp 1 1]]"},
	{"hash of Valkey 9", "VALKEY080", "\x16\x01k\x02\x01f\x01v" + never + "\x01g\x01w" + soon, "hash [[f v] [g w 1099511627777]]"},
	{"module", "REDIS0010", "\xf7\x01\x02\x01\x00\x07\x01k\x81\x45\xe2\x52\x38\xdf\x91\x2c\x03\x05\x02{}\x02\x01\x04" + soon + "\x00", "type ReJSON-RL of a module"},
	{"import of slot 3300, which has b", "VALKEY080", "\xf3\x03job\x01\x4c\xe4\x4c\xe4" + "\x00\x01a\x05owned" + "\x00\x01b\x01v", "string owned"},
	{"import of too many slots", "VALKEY080", "\xf3\x03job\x01\x00\x81" + never, "is damaged"},
	{"metadata of 8.6", "REDIS0013", "\xf3\x01clss\x02\x01\x00" + "\x00\x01k\x01v", "string v a module has attached data"},
	{"Redis Enterprise", "REDIS0011", "\x6b\xc5", "only Redis Enterprise writes"},
	{"zipmap", "REDIS0003", "\x09\x01k\x01\xff", "Redis 2.4 or earlier"},
	{"later version", "VALKEY987", "\x00\x01k\x01v", `begins with "VALKEY987", so it is damaged, or from a later version`},
	{"later type", "REDIS0015", "\x1c\x01k", "kind 28"},
	{"endless list", "REDIS0010", "\x01\x01k\x81" + never, "is damaged"},
	{"endless string", "REDIS0010", "\x00\x01k\x81" + never, "ends too early"},
	{"string that says 16 MiB", "REDIS0010", "\x00\x01k\x80\x01\x00\x00\x00", "ends too early"},
	{"compressed one that says so", "REDIS0010", "\x00\x01k\xc3\x02\x80\x01\x00\x00\x00\x00a", "another length"},
}

func TestOtherVersions(t *testing.T) {
	for _, c := range otherVersions {
		var before, after runtime.MemStats
		runtime.ReadMemStats(&before)
		pieces, err := piecesOf(snapshotOf(c.magic, c.body))
		runtime.ReadMemStats(&after)
		got := fmt.Sprint(err)
		if err == nil && len(pieces) == 1 {
			p := pieces[0]
			got = fmt.Sprintf("%s %s%s %s", p.Type, p.Value, strings.TrimSuffix(fmt.Sprint(p.Members), "[]"), p.Lacks)
		}
		if !strings.Contains(got, c.want) || after.TotalAlloc-before.TotalAlloc > 1<<20 {
			t.Errorf("%s: got %s, want %s; %d bytes were allocated", c.name, got, c.want, after.TotalAlloc-before.TotalAlloc)
		}
	}
}

func realSnapshot(t testing.TB) []byte {
	b, err := os.ReadFile("testdata/redis-7.0.rdb")
	if err != nil {
		t.Fatal(err)
	}
	return b
}

func TestEachDamageIsNoticed(t *testing.T) {
	whole := realSnapshot(t)
	if pieces, err := piecesOf(whole); err != nil || len(pieces) != 12 {
		t.Fatalf("%d pieces: %v", len(pieces), err)
	}
	for i := range whole {
		flipped := bytes.Clone(whole)
		flipped[i] ^= 1 << (i % 8)
		for _, damaged := range [][]byte{whole[:i], flipped} {
			if _, err := piecesOf(damaged); !errors.Is(err, ErrDamaged) && !errors.Is(err, ErrVersion) && !bytes.HasPrefix(damaged, []byte("REDIS000")) {
				t.Errorf("at byte %d of %d: %v", i, len(damaged), err)
			}
		}
	}
}

// Whatever is read can be written as a payload, which reads the same.
func FuzzRead(f *testing.F) {
	f.Add(realSnapshot(f))
	for _, c := range otherVersions {
		f.Add(snapshotOf(c.magic, c.body))
	}
	f.Fuzz(func(t *testing.T, snapshot []byte) {
		pieces, _ := piecesOf(snapshot)
		for _, p := range pieces {
			if p.More || p.Offset > 0 || p.Lacks != "" {
				continue
			}
			var again []Piece
			err := Restore(Dump(p, 0), func(p Piece) error {
				again = append(again, p)
				return nil
			})
			if err != nil || len(again) != 1 || !bytes.Equal(again[0].Value, p.Value) || !reflect.DeepEqual(again[0].Members, p.Members) {
				t.Errorf("%+v has become %+v: %v", p, again, err)
			}
		}
	})
}
