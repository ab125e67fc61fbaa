package parse

import (
	"strconv"
	"testing"
)

func TestQuote(t *testing.T) {
	for name, text := range map[string]string{
		"Persian with a non-joiner": "می\u200cخواهم", "Arabic": "اَلْعَرَبِيَّةُ", "Hindi": "हिन्दी क्\u200dष", "a family": "👨\u200d👩\u200d👧\u200d👦", "a flag": "🏳\ufe0f\u200d🌈",
		"Scotland": "🏴\U000e0067\U000e0062\U000e0073\U000e0063\U000e0074\U000e007f", "an accent of its own": "e\u0301", "French": "10\u202f000\u00a0€",
		"Hebrew with a mark": "שלום\u200f!", "Khmer": "ភាសា\u200bខ្មែរ", "a replacement character": "\ufffd", "plain": "plain text", "nothing": "",
	} {
		if !Legible(text) || Quote(text) != `"`+text+`"` {
			t.Errorf("%s is written as %s", name, Quote(text))
		}
	}
	for text, want := range map[string]string{
		"a\nb": `"a\nb"`, "می\u200cخواهم\n": "\"می\u200cخواهم\\n\"", "\x1b[31mred": `"\x1b[31mred"`, "\u009b31m": `"\u009b31m"`, "\xff": `"\xff"`, "a\u202eb": `"a\u202eb"`,
		"ا\u2066ب": "\"ا\\u2066ب\"", "admin\u200d": `"admin\u200d"`, "\u200b": `"\u200b"`, "a\u00adb": `"a\u00adb"`, "\ufeffa": `"\ufeffa"`, "a\u2028b": `"a\u2028b"`,
		"a\U000e0061": `"a\U000e0061"`, "é\xcc": `"é\xcc"`,
	} {
		if Legible(text) || Quote(text) != want {
			t.Errorf("%q is written as %s, want %s", text, Quote(text), want)
		}
	}
	if got := Quote(`say "a\b"`); got != `"say \"a\\b\""` {
		t.Errorf("quotes are written as %s", got)
	}
}

func FuzzQuote(f *testing.F) {
	f.Add("می\u200cخواهم\n\xff\u202e\"\\")
	f.Fuzz(func(t *testing.T, s string) {
		if back, err := strconv.Unquote(Quote(s)); err != nil || back != s {
			t.Errorf("%q is written as %s and read as %q, %v", s, Quote(s), back, err)
		}
	})
}
