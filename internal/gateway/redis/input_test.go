package redis

import (
	"bytes"
	"testing"

	"github.com/tidwall/redcon"
)

// Whatever comes in, an extent ends where redcon finds the end of a command, or is refused before it takes memory. It makes no
// difference in which pieces it comes.
func FuzzExtent(f *testing.F) {
	for _, s := range []string{"*2\r\n$3\r\nget\r\n$1\r\nk\r\nrest", "ping\r\n", "*1\r\n$9223372036854775807\r\n", "*1\r\n$-1\r\n", "*3\r\n$3\r\nset", "*0\r\n"} {
		f.Add([]byte(s), uint8(3))
	}
	f.Fuzz(func(t *testing.T, b []byte, piece uint8) {
		var whole, parts extent
		complete, err := whole.scan(b)
		at, done, failed := 0, false, error(nil)
		for !done && failed == nil && at < len(b) {
			at = min(len(b), at+int(piece)+1)
			done, failed = parts.scan(b[:at])
		}
		if done != complete || (failed == nil) != (err == nil) || done && parts.at != whole.at {
			t.Fatalf("%q: %v, %v at %d; in pieces %v, %v at %d", b, complete, err, whole.at, done, failed, parts.at)
		}
		if !complete || b[0] == '*' && whole.at > 0 && bytes.IndexByte(b, '$') < 0 {
			return
		}
		if end, _, _, rest, err := redcon.ReadNextCommand(b[:whole.at], nil); err == nil && (!end || len(rest) > 0) {
			t.Errorf("%q ends at %d, and redcon leaves %q", b, whole.at, rest)
		}
	})
}
