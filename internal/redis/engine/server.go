package engine

import (
	"bytes"
	"strconv"
	"time"

	"github.com/kvasirdb/kvasir/internal/redis/collection"
)

// This file has the commands without keys that need no connection.

func ping(c *call) any {
	if c.requireArity(len(c.args) <= 2); len(c.args) == 2 {
		return c.args[1]
	}
	return Status("PONG")
}

func echo(c *call) any { return c.args[1] }

func serverTime(*call) any {
	t := time.Now()
	return []any{strconv.FormatInt(t.Unix(), 10), strconv.Itoa(t.Nanosecond() / 1000)}
}

// Every acknowledged write is on disk already. So a save has nothing to do, and the last one was just now.

func lastSave(*call) any { return time.Now().Unix() }

func save(*call) any { return OK }

func backgroundSave(c *call) any {
	require(len(c.args) <= 2, ErrSyntax)
	if len(c.args) == 2 {
		require(!is(c.args[1], "cancel"), "ERR Background saving is currently not in progress or scheduled")
		require(is(c.args[1], "schedule"), ErrSyntax)
	}
	return Status("Background saving started") // libraries compare the text
}

func listModules(*call) any { return []any{} }

// MaxChannelBytes bounds a channel or pattern. The channel for the events of the longest key fits.
const MaxChannelBytes = 8 << 10

// ShardPrefix turns the name of a shard channel into that of a channel, which no pattern matches.
const ShardPrefix = "\x00shard\x00"

// ErrLongChannel is the reply to a longer one.
const ErrLongChannel = "ERR a channel or pattern can have at most 8 KiB"

// receivers is the reply of a PUBLISH whose message is not sent yet: see Message.At.
type receivers struct{}

func publish(c *call) any {
	m := Message{Channel: bytes.Clone(c.args[1]), Payload: bytes.Clone(c.args[2]), At: -1}
	if c.Name == "spublish" {
		m.Channel = append([]byte(ShardPrefix), m.Channel...)
	}
	if require(len(m.Channel) <= MaxChannelBytes, ErrLongChannel); c.Session != nil { // else the node of the client has checked the right to write
		refused := c.Session.MayPublish(m.Channel)
		require(refused == "", string(refused))
	}
	if len(m.Payload) > c.MaxValueBytes {
		refuse("ERR the message is longer than the limit of %d bytes (kvctl config show max_value_bytes)", c.MaxValueBytes)
	}
	if c.messageBytes += len(m.Channel) + len(m.Payload) + 64; c.messageBytes > c.Limits.Bytes {
		collection.Fail(c.tooManyBytes())
	}
	if c.result.Messages = append(c.result.Messages, m); c.scripted { // a script needs the number now
		return c.Receivers(c.ctx, c.Namespace, m.Channel)
	}
	return receivers{}
}

// bySession serves the commands with the trait Connection.
func bySession(c *call) any {
	if c.Session == nil {
		collection.Fail(ErrDeclined)
	}
	return c.Session.Serve(c.Command, c.args)
}
