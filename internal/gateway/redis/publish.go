package redis

import (
	"maps"
	"slices"
	"strings"

	"github.com/kvasirdb/kvasir/internal/core/topology"
	"github.com/kvasirdb/kvasir/internal/gateway/redis/pubsub"
	"github.com/kvasirdb/kvasir/internal/redis/engine"
	adminv1 "github.com/kvasirdb/kvasir/proto/kvasir/admin/v1"
)

// channelsOf checks the right to a channel of a namespace, and returns that namespace, or else the reply.
func (c *call) channelsOf(namespace, method string, channel []byte, right topology.Rights) (*topology.Namespace, engine.Error) {
	if len(channel) > engine.MaxChannelBytes {
		return nil, engine.ErrLongChannel
	}
	t := c.cfg.Topology()
	if err := c.caller.Use(t, method, namespace, channel, right); err != nil {
		return nil, errorReply(err)
	}
	if ns := t.Namespace(namespace); ns != nil {
		return ns, ""
	}
	return nil, engine.Errorf("ERR there is no namespace %q: channels belong to a namespace, so SELECT one that exists", namespace)
}

// publish publishes the messages of a program that has taken effect, and returns its reply with the numbers of their receivers.
func (c *call) publish(r engine.Result) (reply []byte) {
	if len(r.Messages) == 0 {
		return r.Reply
	}
	ns, from := c.cfg.Topology().Namespace(c.namespace), 0
	receipts := make([]*pubsub.Receipt, len(r.Messages))
	for i := 0; i < len(receipts) && ns != nil; i++ {
		m := r.Messages[i]
		receipts[i] = c.cfg.Hub.Publish(&pubsub.Message{NamespaceId: ns.Lineage(), Channel: m.Channel, Payload: m.Payload, CountOnly: m.Withheld})
	}
	for i, m := range r.Messages {
		n := 0
		if ns != nil {
			n = receipts[i].Receivers(c.ctx)
		}
		if m.At >= 0 {
			reply, from = engine.AppendReply(append(reply, r.Reply[from:m.At]...), n, c.resp3), m.At
		}
	}
	return append(reply, r.Reply[from:]...)
}

// prefixOf returns what precedes the names of shard channels, or of others.
func prefixOf(shards bool) string {
	if shards {
		return engine.ShardPrefix
	}
	return ""
}

// notPubsub returns why the words are no subcommand of PUBSUB, or "".
func notPubsub(args [][]byte) engine.Error {
	switch what := strings.ToLower(string(args[1])); {
	case what == "numpat" && len(args) > 2:
		return wrongArity("pubsub|numpat")
	case !slices.Contains([]string{"numpat", "numsub", "channels", "shardnumsub", "shardchannels"}, what):
		return unknownSubcommand(args)
	}
	return ""
}

// pubsubCommand serves PUBSUB, for the channels of the connection's namespace on all nodes. At the cluster port, it is for this
// node alone, because clients add up the replies of all nodes.
func pubsubCommand(c *call) any {
	request := &adminv1.ListSubscriptionsRequest{}
	what, shards := strings.CutPrefix(strings.ToLower(string(c.args[1])), "shard")
	prefix, rest := prefixOf(shards), c.args[2:]
	switch {
	case notPubsub(c.args) != "":
		return notPubsub(c.args)
	case what == "channels" && len(rest) == 1:
		request.Like = append([]byte(prefix), rest[0]...)
	case what == "channels" && len(rest) > 1:
		return engine.Errorf("ERR unknown subcommand or wrong number of arguments for '%s'. Try PUBSUB HELP.", c.args[1])
	case what == "numsub":
		request.Names = topology.Convert(rest, func(name []byte) []byte { return append([]byte(prefix), name...) })
	case what == "numpat":
		request.Patterns = true
	}
	ns, refused := c.channelsOf(c.namespace, "ListSubscriptions", request.Like, topology.Read)
	if ns == nil {
		return refused
	}
	request.NamespaceId = ns.Lineage()
	subscribers := c.cfg.Hub.Subscribers
	if c.atClusterPort() {
		subscribers = c.cfg.Hub.LocalSubscribers
	}
	counts := subscribers(c.ctx, request)
	var reply []any
	switch what {
	case "numpat":
		return len(counts)
	case "numsub":
		for _, name := range rest {
			reply = append(reply, name, counts[prefix+string(name)])
		}
	default:
		for _, channel := range slices.Sorted(maps.Keys(counts)) {
			if name, isShard := strings.CutPrefix(channel, engine.ShardPrefix); isShard == shards {
				reply = append(reply, name)
			}
		}
	}
	return reply
}
