package display

import (
	"slices"
	"strings"
	"testing"
	"time"
)

func TestHumanUnits(t *testing.T) {
	for want, got := range map[string]string{
		"0 B": SizeText(0), "1023 B": SizeText(1023), "1.0 KiB": SizeText(1024), "1.5 KiB": SizeText(1536), "100 KiB": SizeText(102_400),
		"1.0 MiB": SizeText(1<<20 - 1), "16.0 EiB": SizeText(uint64(1<<64 - 1)), "40.0 GiB": SizeText(40 << 30),
		"0 s": DurationText(0), "90 µs": DurationText(90 * time.Microsecond), "1.5 ms": DurationText(1500 * time.Microsecond),
		"250 ms": DurationText(250 * time.Millisecond), "12.5 s": DurationText(12_500 * time.Millisecond), "12 s": DurationText(12 * time.Second),
		"3 m 5 s": DurationText(185 * time.Second), "2 h": DurationText(2 * time.Hour), "1 h 1 m": DurationText(61 * time.Minute),
		"7 d": DurationText(7 * 24 * time.Hour), "1 d 6 h": DurationText(30 * time.Hour), "-2 s": DurationText(-2 * time.Second),
		"0": RateText(0), "9.5": RateText(9.5), "1,235": RateText(1234.6),
		"-1,234,567": CountText(-1234567), "999": CountText(999), "1 row": Plural(1, "row"), "2,000 rows": Plural(2000, "row"),
		"plain text": Quoted([]byte("plain text")), `"\xff"`: Quoted([]byte{0xff}), `"a\nb"`: Quoted([]byte("a\nb")), `"\"x\""`: Quoted([]byte(`"x"`)),
		"éé… (8 B)": Shortened([]byte("éééé"), 5),
	} {
		if got != want {
			t.Errorf("got %q, want %q", got, want)
		}
	}
}

func TestCompareNames(t *testing.T) {
	names := []string{"node10", "a", "node9", "node1", "node", "node09", "b7x"}
	slices.SortFunc(names, CompareNames)
	if got := strings.Join(names, " "); got != "a b7x node node1 node09 node9 node10" {
		t.Errorf("sorted: %s", got)
	}
}

func TestFitted(t *testing.T) {
	for _, tc := range []struct {
		line    string
		columns int
		want    string
	}{
		{"whole", 5, "whole"}, {"whole", 0, "whole"}, {"too long", 5, "too …"}, {"日本語", 5, "日本…"}, {"e\u0301e\u0301e\u0301", 2, "e\u0301…"},
	} {
		if got := Fitted(tc.line, tc.columns); got != tc.want {
			t.Errorf("%q in %d columns: %q, want %q", tc.line, tc.columns, got, tc.want)
		}
	}
}
