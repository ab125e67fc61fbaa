package engine

import (
	"strconv"
	"time"

	"github.com/kvasirdb/kvasir/internal/redis/waiting"
)

// Most blocked commands wait for any new element. This file is about the two that wait for something else: BLMOVEM with EXACTLY waits
// for a list to reach a length, and XREADGROUP with CLAIM also waits for an entry to become idle.

// Demand returns what a blocking command waits for besides a new element, or "". Waiters with different demands must not queue behind each
// other, because the first may have to wait on while the second could be served.
func (cmd *Command) Demand(args [][]byte) string {
	if cmd.AwaitsGrowth(args) {
		return "exactly " + string(args[7])
	}
	for w := words(args[1:]); cmd.Name == "xreadgroup" && len(w) > 0 && !is(w[0], "streams"); {
		switch {
		case w.has("claim", 1):
			return "claim " + string(w[0])
		case w.has("group", 2):
			w = w[2:]
		default:
			w.next()
		}
	}
	return ""
}

// AwaitsGrowth reports whether a blocking command may wait for a list that already exists.
func (cmd *Command) AwaitsGrowth(args [][]byte) bool {
	return cmd.Name == "blmovem" && len(args) > 7 && is(args[6], "exactly")
}

// GrowthOf returns the key by which a program asks for a hint at each push to a list. Otherwise only the push that creates the list sends a
// hint, which spares a long queue a message to all nodes for each job.
func GrowthOf(list waiting.Key) waiting.Key { return list + 1 }

// growthRenewal is how often a command asks for these hints again. The proposer forgets a request after half a minute.
const growthRenewal = 10 * time.Second

// grew sends a hint for a list that has become longer, if a command waits for that.
func (c *call) grew(key []byte) {
	if c.Interest == nil || c.Interest.Has(GrowthOf(waiting.KeyOf(c.Namespace, c.stored(key)))) {
		c.ready(key)
	}
}

// retryAfter asks for another try after some milliseconds, even without a hint. The number travels as a word after those of the command.
// REQUIRES: b.Args is set.
func (b *Blocked) retryAfter(millis int) {
	b.Args = append(b.Args[:len(b.Args):len(b.Args)], strconv.AppendInt(nil, int64(millis), 10))
}

// RetryMillis returns after how long a command with so many words wants another try, or 0 if it only waits for hints.
func (b *Blocked) RetryMillis(words int) int64 {
	if len(b.Args) <= words {
		return 0
	}
	millis, _ := Integer(b.Args[words])
	return millis
}
