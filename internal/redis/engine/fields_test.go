package engine_test

import (
	"bytes"
	"fmt"
	"maps"
	"math/rand/v2"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/kvasirdb/kvasir/internal/core/partition"
	"github.com/kvasirdb/kvasir/internal/core/topology"
	"github.com/kvasirdb/kvasir/internal/redis/collection"
	"github.com/kvasirdb/kvasir/internal/redis/engine"
	"github.com/kvasirdb/kvasir/internal/tools/dump"
)

// timedRows are the rows of one partition on a map, with a clock that the test advances.
type timedRows struct {
	t       *testing.T
	rows    map[string]engine.Row
	now     int64
	version topology.Version
	// uses counts the reads and writes.
	uses int
}

func newTimedRows(t *testing.T) *timedRows {
	return &timedRows{t: t, rows: map[string]engine.Row{}, now: 1e12, version: topology.VersionRedis8}
}

func (r *timedRows) Now() (int64, error) { return r.now, nil }

func (r *timedRows) NowMillis() int64 { return r.now }

func (r *timedRows) Holds([]byte) bool { return true }

func (r *timedRows) Scan(engine.Range, func(key, value []byte) bool) error { return nil }

func (r *timedRows) Get(key []byte) (engine.Row, error) {
	r.uses++
	if row := r.rows[string(key)]; row.ExpiresAt == 0 || r.now < row.ExpiresAt {
		return row, nil
	}
	return engine.Row{}, nil
}

// Put knows no expiries of keys.
func (r *timedRows) Put(key, value []byte, _ engine.Expiry, _ bool) error {
	r.uses++
	var row engine.Row
	row.Value, row.ExpiresAt = partition.Lifespans{}.Limit(bytes.Clone(value), 0)
	r.rows[string(key)] = row
	if value == nil {
		delete(r.rows, string(key))
	}
	return nil
}

func (r *timedRows) Page(key []byte) []byte {
	row, _ := r.Get(key)
	return row.Value
}

func (r *timedRows) SetPage(key, page []byte) { _ = r.Put(key, page, engine.Never, false) }

func (r *timedRows) send(words ...string) any {
	r.t.Helper()
	p := &engine.Program{Commands: [][][]byte{topology.Convert(words, func(word string) []byte { return []byte(word) })}}
	env := &engine.Env{Rule: partition.None, Version: r.version, MaxValueBytes: 1 << 20, Limits: engine.Limits{Bytes: engine.SmallBytes, Time: time.Hour}}
	result, err := engine.Execute(r.t.Context(), p, r, env)
	if err != nil {
		r.t.Fatalf("%.80q: %v", words, err)
	}
	return dump.Parse(result.Reply)
}

func (r *timedRows) want(reply any, format string, args ...any) {
	r.t.Helper()
	line := fmt.Sprintf(format, args...)
	if got := fmt.Sprint(r.send(strings.Fields(line)...)); got != fmt.Sprint(reply) {
		r.t.Fatalf("%s: got %.200s, want %v", line, got, reply)
	}
}

// sweep removes expired fields of the key h, as the sweeper does.
func (r *timedRows) sweep(limit int) (removed, left int) {
	key := []byte("h")
	value := r.Page(key)
	if value == nil {
		return 0, 0
	}
	h := (&collection.Space{Store: r, Rule: partition.None, Budget: &collection.Budget{}}).Open(key, value)
	removed, left = h.RemoveExpired(limit)
	r.SetPage(key, h.Save())
	return removed, left
}

func (r *timedRows) timers() (times []int64) {
	for key := range r.rows {
		if partition.IsTimer([]byte(key)) {
			times = append(times, partition.TimerMillis([]byte(key)))
		}
	}
	return times
}

// The replies are those of Redis 8.6, and for NX and XX those of Valkey 9.1.
func TestCommandsForFields(t *testing.T) {
	r := newTimedRows(t)
	for _, step := range [][2]string{
		{"hexpire h 10 fields 1 a", "[-2]"},
		{"hsetex h xx fields 1 a 1", "0"},
		{"hsetex h nx px 1500 fields 2 a 1 b 2", "1"},
		{"hsetex h nx fields 1 c 1", "0"},
		{"hsetex h fields 2 a 1 c 3 fnx", "0"},
		{"hsetex h fxx fields 2 a 1 c 3", "0"},
		{"hsetex h keepttl fields 2 a 5 c 3", "1"},
		{"hincrby h a 1", "6"},
		{"hincrbyfloat h a 0.5", "6.5"},
		{"httl h fields 3 a c d", "[2 -1 -2]"},
		{"hpttl h fields 1 a", "[1500]"},
		{"hexpiretime h fields 1 a", "[1000000002]"},
		{"hexpire h 5 nx fields 2 a c", "[0 1]"},
		{"hexpire h 3 fields 2 a c gt", "[1 0]"},
		{"hexpire h 4 lt fields 2 a c", "[0 1]"},
		{"hset h a 1", "0"},
		{"hexpire h 9 xx fields 2 a c", "[0 1]"},
		{"hgetall h", "[a 1 b 2 c 3]"},
		{"hscan h 0 novalues", "[0 [a b c]]"},
		{"hscan h 0 noscores", "ERR NOSCORES option can only be used in ZSCAN"},
		{"zadd z 1 m", "1"},
		{"zscan z 0 noscores", "[0 [m]]"},
		{"hpersist h fields 3 a b d", "[-1 1 -2]"},
		{"hgetex h pxat 1000000000007 fields 2 a d", "[1 <nil>]"},
		{"hgetex h persist fields 1 c", "[3]"},
		{"hpexpiretime h fields 2 a c", "[1000000000007 -1]"},
		{"hshiftexpiry h 0 1000000000008 100 0", "1"},
		{"hshiftexpiry h 0 1000000000008 100 1", "0"},
		{"hpttl h fields 1 a", "[107]"},
		{"hpexpire h 0 fields 2 a a", "[2 -2]"},
		{"hgetex h exat 1 fields 1 b", "[2]"},
		{"hgetdel h fields 2 c c", "[3 <nil>]"},
		{"exists h", "0"},
		{"hsetex h px 9 fields 1 a 1", "1"},
		{"hreplace h b 2", "OK"},
		{"hgetall h", "[b 2]"},
		{"hexpire h -1 fields 1 a", "ERR invalid expire time, must be >= 0"},
		{"hpexpireat h 70368744177664 fields 1 a", "ERR invalid expire time in 'hpexpireat' command"},
		{"hexpire h 9223372036854775807 fields 1 a", "ERR invalid expire time in 'hexpire' command"},
		{"hexpire h 1 nx gt fields 1 a", "ERR Multiple condition flags specified"},
		{"hsetex h fields 2 a 1", "ERR wrong number of arguments"},
		{"hgetex h keepttl fields 1 a", "ERR unknown argument"},
		{"httl h fields 2 a", "ERR The `numfields` parameter must match the number of arguments"},
	} {
		r.want(step[1], "%s", step[0])
	}
	if timers := r.timers(); timers != nil {
		t.Errorf("the timers %v are left", timers)
	}
}

func TestFieldsExpireOnlyAfterTheUpgrade(t *testing.T) {
	r := newTimedRows(t)
	r.want(1, "hsetex h px 9 fields 1 a 1")
	payload := r.send("dump", "h").(string)
	r.version--
	r.want(1, "hsetex old keepttl fields 1 a 1")
	for _, reply := range []any{r.send("hexpire", "old", "9", "fields", "1", "a"), r.send("restore", "old", "0", payload, "replace")} {
		if !strings.Contains(fmt.Sprint(reply), "finish the upgrade") {
			t.Errorf("got %v", reply)
		}
	}
	r.want("[-1]", "httl old fields 1 a")
}

// A hash is compared with a map while time passes and the sweeper lags.
func TestFieldsAgainstAModel(t *testing.T) {
	seed := rand.Uint64()
	t.Logf("seed %d", seed)
	random, r := rand.New(rand.NewPCG(seed, 0)), newTimedRows(t)
	expiries := map[string]int64{}
	for step := range 4000 {
		name, at := fmt.Sprint("field-", random.IntN(400)), r.now+1+random.Int64N(300)
		_, has := expiries[name]
		switch choice := random.IntN(20); {
		case choice < 2 && step > 1000: // until then, all fields expire
			r.want(map[bool]int{false: 1}[has], "hset h %s %[1]s", name)
			expiries[name] = 0
		case choice < 12:
			r.want(1, "hsetex h pxat %d fields 1 %s %[2]s", at, name)
			expiries[name] = at
		case choice < 14:
			r.want(map[bool]int{true: 1}[has], "hdel h %s", name)
			delete(expiries, name)
		case choice < 16 && has:
			r.want("[1]", "hpexpireat h %d fields 1 %s", at, name)
			expiries[name] = at
		case choice == 16:
			r.sweep(random.IntN(5))
		default:
			r.now += random.Int64N(4)
		}
		if step%500 == 499 {
			r.now += 280
		}
		maps.DeleteFunc(expiries, func(_ string, at int64) bool { return at != 0 && at <= r.now })
		r.want(len(expiries), "hlen h")
		r.want(min(len(expiries), 1), "exists h")
		if step%50 == 49 && len(expiries) > 0 {
			r.checkHash("h", expiries)
		}
	}
	r.want("OK", "rename h renamed")
	r.want("OK", "rename renamed h")
	r.sweep(1000)
	first := slices.Min(slices.DeleteFunc(append(slices.Collect(maps.Values(expiries)), r.now+999), func(at int64) bool { return at == 0 }))
	r.want(1, "hsetex h px 999 fields 1 last last")
	expiries["last"] = r.now + 999
	if timers := r.timers(); !slices.Contains(timers, first) || slices.Max(timers) != first { // those of hashes that have ended are earlier
		t.Errorf("the first field expires at %d, and the timers are %v", first, timers)
	}
	r.now += 100
	maps.DeleteFunc(expiries, func(_ string, at int64) bool { return at != 0 && at <= r.now })
	r.want(1, "copy h copy")
	r.checkHash("copy", expiries)
	r.send("restore", "restored", "0", r.send("dump", "h").(string))
	r.checkHash("restored", expiries)
}

// checkHash fails unless each way to read a hash finds just some fields, with their expiries.
func (r *timedRows) checkHash(key string, expiries map[string]int64) {
	r.t.Helper()
	var scanned []any
	for cursor := ""; cursor != "0"; {
		page := r.send("hscan", key, "0"+cursor, "count", "7", "novalues").([]any)
		cursor, scanned = page[0].(string), append(scanned, page[1].([]any)...)
	}
	want := slices.Sorted(maps.Keys(expiries))
	for _, found := range []any{scanned, r.send("hkeys", key), r.send("hvals", key)} {
		if got := slices.Sorted(slices.Values(topology.Convert(found.([]any), func(name any) string { return name.(string) }))); !slices.Equal(got, want) {
			r.t.Fatalf("got %q, want %q", got, want)
		}
	}
	for _, name := range r.send("hrandfield", key, "-20").([]any) {
		at, has := expiries[name.(string)]
		if !has {
			r.t.Fatalf("%s was drawn", name)
		}
		if at == 0 {
			at = -1
		}
		r.want([]int64{at}, "hpexpiretime %s fields 1 %s", key, name)
	}
}

func TestExpiredFieldsCostNothing(t *testing.T) {
	const fields, fewRows = 20_000, 60
	r := newTimedRows(t)
	r.want(1, "hset h lasting 1")
	r.want(1, "hsetex h px 99 fields 1 later 1")
	words := []string{"hsetex", "h", "px", "10", "fields", fmt.Sprint(fields)}
	for i := range fields {
		words = append(words, fmt.Sprint(i), "v")
	}
	r.send(words...)
	r.now += 10
	for _, step := range [][2]string{
		{"hlen h", "2"}, {"hget h 7", "<nil>"}, {"hgetall h", "[lasting 1 later 1]"}, {"hrandfield h 5", "[lasting later]"}, {"hdel h 7", "0"},
		{"hsetnx h 8 v", "1"}, {"hincrby h 9 1", "1"}, {"httl h fields 2 8 9", "[-1 -1]"},
	} {
		r.uses = 0
		r.want(step[1], "%s", step[0])
		if r.uses > fewRows {
			t.Errorf("%s has used %d rows", step[0], r.uses)
		}
	}
	if removed, left := r.sweep(10); removed != 10 || left != fields-12 {
		t.Errorf("%d were removed, and %d are left", removed, left)
	}
	r.now, r.uses = r.now+99, 0
	if _, left := r.sweep(10); left != 0 || r.uses > fewRows {
		t.Errorf("%d are left after %d rows were used", left, r.uses)
	}
	if value := r.Page([]byte("h")); string(partition.Shown(value)) != "(hash of 3)" || partition.CompoundOf(value).Body[0] != byte(collection.TypeHash) || r.timers() != nil {
		t.Errorf("the hash is %q, with the timers %v", value, r.timers())
	}
}
