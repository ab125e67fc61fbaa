package monitor

import (
	"bytes"
	"fmt"
	"strings"
	"time"
)

// Command is a command that a client has sent.
type Command struct {
	Database int
	Address  string
	Args     [][]byte
}

// A line shows the beginning of a long word, and the first words of a long command. Otherwise one command could fill every queue.
const (
	maxWordBytes = 4 << 10
	maxLineBytes = 64 << 10
)

// droppedNotice has the form of a command, because libraries parse every line.
func droppedNotice(commands int) Command {
	return Command{Address: "0.0.0.0:0", Args: [][]byte{fmt.Appendf(nil, "(%d commands of a node were dropped)", commands)}}
}

// appendLine appends the line of Redis' MONITOR, as a simple string.
func (c Command) appendLine(b []byte, at time.Time) []byte {
	limit := len(b) + maxLineBytes
	b = fmt.Appendf(b, "+%d.%06d [%d %s]", at.Unix(), at.Nanosecond()/1000, c.Database, c.Address)
	for i, word := range c.Args {
		if len(b) > limit {
			b = fmt.Appendf(b, ` "... (%d more arguments)"`, len(c.Args)-i)
			break
		}
		if c.isSecret(i) {
			word = []byte("(redacted)")
		}
		b = appendEscaped(append(b, ' ', '"'), word[:min(len(word), maxWordBytes)])
		if len(word) > maxWordBytes {
			b = fmt.Appendf(b, "... (%d more bytes)", len(word)-maxWordBytes)
		}
		b = append(b, '"')
	}
	return append(b, "\r\n"...)
}

// isSecret reports whether a word may be a password. It does not parse the options of HELLO, so that a mistake in them reveals nothing.
func (c Command) isSecret(i int) bool {
	is := func(at int, name string) bool { return bytes.EqualFold(c.Args[at], []byte(name)) }
	switch {
	case is(0, "auth"):
		return i > 0
	case is(0, "hello"):
		isProtocol := i == 1 && len(c.Args[i]) == 1
		return i > 0 && !isProtocol && !(i == 2 && (is(i, "auth") || is(i, "setname")))
	}
	return false
}

func appendEscaped(b, word []byte) []byte {
	const special, letters = "\\\"\n\r\t\a\b", `\"nrtab`
	for _, c := range word {
		switch i := strings.IndexByte(special, c); {
		case i >= 0:
			b = append(b, '\\', letters[i])
		case c < ' ' || c > '~':
			b = fmt.Appendf(b, `\x%02x`, c)
		default:
			b = append(b, c)
		}
	}
	return b
}
