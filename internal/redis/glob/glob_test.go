package glob

import (
	"bytes"
	"testing"
)

func TestMatches(t *testing.T) {
	for _, c := range []struct {
		pattern, key, literal string
		want                  bool
	}{
		{"*", "", "", true},
		{"", "", "", true},
		{"", "a", "", false},
		{"user:*", "user:7", "user:", true},
		{"user:*", "use", "user:", false},
		{"a*b*c", "aXbXbYc", "a", true},
		{"a*b*c", "aXbXbYd", "a", false},
		{"h?llo", "hello", "h", true},
		{"h[ae]llo", "hallo", "h", true},
		{"h[^e]llo", "hello", "h", false},
		{"h[b-a]llo", "hallo", "h", true},
		{`h\*llo`, "h*llo", "h*llo", true},
		{`h\*llo`, "hello", "h*llo", false},
		{`[\]]`, "]", "", true},
		{"[abc", "b", "", true},
		{`a\`, `a\`, `a\`, true},
	} {
		if got := Matches([]byte(c.pattern), []byte(c.key)); got != c.want {
			t.Errorf("%q matches %q: %v, want %v", c.pattern, c.key, got, c.want)
		}
		if got := Literal([]byte(c.pattern)); string(got) != c.literal {
			t.Errorf("keys like %q begin with %q, want %q", c.pattern, got, c.literal)
		}
	}
}

// What matches begins with the literal part, and a key whose special bytes are escaped matches itself.
func FuzzMatches(f *testing.F) {
	f.Add([]byte("a*[b-c]?"), []byte("axxbz"))
	f.Fuzz(func(t *testing.T, pattern, key []byte) {
		if Matches(pattern, key) && !bytes.HasPrefix(key, Literal(pattern)) {
			t.Errorf("%q matches %q and does not begin with %q", pattern, key, Literal(pattern))
		}
		var escaped []byte
		for _, b := range key {
			escaped = append(escaped, '\\', b)
		}
		if !Matches(escaped, key) || !Matches(append(escaped, '*'), key) {
			t.Errorf("%q does not match itself", key)
		}
	})
}
