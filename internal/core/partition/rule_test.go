package partition_test

import (
	"bytes"
	"reflect"
	"slices"
	"strings"
	"testing"

	"pgregory.net/rapid"

	"github.com/kvasirdb/kvasir/internal/core/partition"
	"github.com/kvasirdb/kvasir/internal/core/record"
)

func TestRules(t *testing.T) {
	const alone = "(alone)"
	for _, tc := range [][3]string{
		{"key", "a/{b}", alone}, {"none", "a", ""},
		{"prefix:/:2", "user/42/cart/1", "user/42/"}, {"prefix:/:2", "user/42/", "user/42/"}, {"prefix:/:2", "user/42", alone},
		{"prefix:::1", "a:b:c", "a:"}, {"prefix:--:2", "a---b--c", "a---b--"},
		{"tag", "bull:{q}:wait", "q"}, {"tag", "{a}{b}", "a"}, {"tag", "{{a}}", "{a"}, {"tag", "{}{a}", alone}, {"tag", "a}{b", alone},
	} {
		rule := must(partition.Parse(tc[0]))
		if got, shared := rule.Of([]byte(tc[1])); rule.String() != tc[0] || shared != (tc[0] != "key") || string(got) != strings.Replace(tc[2], alone, tc[1], 1) {
			t.Errorf("%q: %s gives %q, %t", tc, rule, got, shared)
		}
	}
	for _, bad := range []string{"Tag", "prefix", "prefix:/", "prefix::1", "prefix:/:0", "prefix:/:17", "prefix:/:x", "prefix:\n:1", "prefix:123456789:1"} {
		if _, err := partition.Parse(bad); err == nil {
			t.Errorf("%q is accepted", bad)
		}
	}
}

// All keys of a range have the partition that OfRange names, and a head within HeadRange.
func TestRanges(t *testing.T) {
	key := rapid.SliceOfN(rapid.SampledFrom([]byte("a/0{}~\xff")), 0, 4)
	rapid.Check(t, func(t *rapid.T) {
		rule := must(partition.Parse(rapid.SampledFrom([]string{"tag", "none", "prefix:/:1", "prefix:/:2"}).Draw(t, "rule")))
		prefix, keys := key.Draw(t, "prefix"), rapid.SliceOfNDistinct(key, 3, 3, func(k []byte) string { return string(k) }).Draw(t, "keys")
		slices.SortFunc(keys, bytes.Compare)
		start, between, end := slices.Concat(prefix, keys[0]), slices.Concat(prefix, keys[1]), slices.Concat(prefix, keys[2])
		own, shared := rule.Of(between)
		if p, ok := rule.OfRange(start, end); ok && (!shared || !bytes.Equal(p, own)) {
			t.Fatalf("the range has the partition %q, and its key %q", p, own)
		}
		head := partition.HeadKey(own)
		if lower, upper := rule.HeadRange(start, end); shared && (bytes.Compare(head, lower) < 0 || bytes.Compare(head, upper) >= 0) {
			t.Fatalf("the head %q is not in [%q, %q)", head, lower, upper)
		}
	})
}

// The pages of a collection may be in any partition, whatever bytes its ID has.
func TestRangesOfPages(t *testing.T) {
	id := []byte("x/{y}z/45678")
	start, end := record.Bounds(partition.PagePrefix(id), nil, nil)
	for _, text := range []string{"tag", "prefix:/:1", "prefix:/:2"} {
		rule := must(partition.Parse(text))
		if p, ok := rule.OfRange(start, end); ok {
			t.Errorf("%s: the pages are all in the partition %q", text, p)
		}
		own, _ := rule.Of(rule.PageKey([]byte("a/{a}/key"), id, 1))
		head := partition.HeadKey(own)
		if lower, upper := rule.HeadRange(start, end); bytes.Compare(head, lower) < 0 || bytes.Compare(head, upper) >= 0 {
			t.Errorf("%s: the head %q is not in [%q, %q)", text, head, lower, upper)
		}
	}
}

func FuzzDecodeRows(f *testing.F) {
	f.Add(partition.Rows{{Key: []byte("k"), Record: record.Encode(record.Record{Version: ballot(0), Kind: record.Value}.Stamped(ballot(1))), Note: []byte("n")}}.Encode())
	f.Add([]byte{1, 'k', 9})
	f.Fuzz(func(t *testing.T, b []byte) {
		rows, err := partition.DecodeRows(b)
		if err == nil && !reflect.DeepEqual(rows, must(partition.DecodeRows(rows.Encode()))) {
			t.Errorf("%q changes when it is encoded", rows)
		}
		for _, r := range rows {
			if rec, err := r.Decode(); err == nil && rec.Stamped(ballot(9)).Unstamped().Version.Time != rec.Version.Time {
				t.Errorf("%v loses its ballot when it is stamped", rec)
			}
		}
	})
}
