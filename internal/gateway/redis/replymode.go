package redis

import (
	"strings"

	"github.com/kvasirdb/kvasir/internal/redis/engine"
)

// replyMode is what CLIENT REPLY has set.
type replyMode uint8

const (
	repliesOn replyMode = iota
	repliesOff
	// skipRequested lasts until the reply to CLIENT REPLY SKIP itself is dropped, and skipNext until the next reply is.
	skipRequested
	skipNext
)

func (c *call) setReplyMode() any {
	switch strings.ToLower(string(c.args[2])) {
	case "on":
		c.replies = repliesOn
	case "off":
		c.replies = repliesOff
	case "skip":
		if c.replies != repliesOff {
			c.replies = skipRequested
		}
	default:
		return errSyntax
	}
	return engine.OK
}

// dropsReply reports whether the client does not want the reply to a command, which may be nil. It must be called once for each command, in
// their order. The confirmations of SUBSCRIBE and the like are messages, and so are always sent.
func (c *conn) dropsReply(def *engine.Command) bool {
	switch c.replies {
	case repliesOn:
		return false
	case skipRequested:
		c.replies = skipNext
	case skipNext:
		c.replies = repliesOn
	}
	return def == nil || !strings.HasSuffix(def.Name, "subscribe")
}
