package client

import (
	"bytes"
	"context"

	"github.com/kvasirdb/kvasir/internal/core/partition"
	"github.com/kvasirdb/kvasir/internal/core/topology"
	kvv1 "github.com/kvasirdb/kvasir/proto/kvasir/kv/v1"
)

// collectionType returns Record.Type, given the type that a node has sent.
func collectionType(sent string) string {
	if sent == partition.PlainType {
		return ""
	}
	return sent
}

// RedisCall is the argument of Client.Redis.
type RedisCall struct {
	// Commands may use Key, and the other keys of its partition. In a sharded namespace, they may use any keys.
	Key      []byte
	Commands [][]string
	// Writes allows commands that can write. The call then needs the right to write, and is not repeated once it may have taken effect.
	Writes bool
}

// Redis runs commands of Redis at one moment, as between MULTI and EXEC, and returns the array of their replies in RESP2. It is how tools
// reach collections without the port for Redis. The namespace must be conditional, and have a partition rule. Redis uses the option Namespace.
func (c *Client) Redis(ctx context.Context, call RedisCall, opts ...CallOption) (reply []byte, _ error) {
	cc, err := c.config("Redis", ofKeys|withSnapshot, opts)
	if err != nil {
		return nil, err
	}
	key, size := bytes.Clone(call.Key), 0
	commands := topology.Convert(call.Commands, func(words []string) *kvv1.RedisCommand {
		return &kvv1.RedisCommand{Words: topology.Convert(words, func(word string) []byte {
			size += len(word)
			return []byte(word)
		})}
	})
	a, err := c.do(ctx, request{
		method: "Redis",
		key:    key, namespace: cc.Namespace, retry: !call.Writes, writes: call.Writes, bytes: size, program: true,
		make: func(epoch, _ uint64) *kvv1.SessionCall {
			return &kvv1.SessionCall{Request: &kvv1.SessionCall_Redis{Redis: &kvv1.RedisRequest{Namespace: cc.Namespace, Key: key, Commands: commands, Writes: call.Writes, Epoch: epoch, Snapshot: cc.Snapshot}}}
		},
	})
	return a.reply.GetRedis().GetReply(), err
}
