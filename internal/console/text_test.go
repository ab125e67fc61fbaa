package console

import (
	"bytes"
	"strings"
	"testing"
	"unicode/utf8"
)

// FuzzText checks that all bytes come back from their text, and that the text has nothing that a browser would change.
func FuzzText(f *testing.F) {
	for _, seed := range []string{"", "a\nb", "a\r\nb\r\n", "a\r\nb\n", "\r", "\x00\xff\\n\\\"", `"a"`, " a", "\ufeff\ufffd\u202e", "می\u200cخواهم", "'\\\n\t\xc3"} {
		f.Add([]byte(seed))
	}
	f.Fuzz(func(t *testing.T, b []byte) {
		text, format := valueText(b)
		if got, err := format.parse(text); err != nil || !bytes.Equal(got, b) || !utf8.ValidString(text) || strings.ContainsAny(text, "\r\x00") {
			t.Errorf("the value %q is %q as %s, and comes back as %q (%v)", b, text, format, got, err)
		}
		text = keyText(b)
		if got, err := parseKey(text); err != nil || !bytes.Equal(got, b) || !utf8.ValidString(text) || strings.ContainsAny(text, "\r\n\x00") {
			t.Errorf("the key %q is %q, and comes back as %q (%v)", b, text, got, err)
		}
	})
}
