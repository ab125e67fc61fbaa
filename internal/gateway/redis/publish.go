package redis

import (
	"bytes"
	"fmt"
	"maps"
	"slices"
	"strings"

	"github.com/kvasirdb/kvasir/internal/core/topology"
	"github.com/kvasirdb/kvasir/internal/gateway/redis/pubsub"
	adminv1 "github.com/kvasirdb/kvasir/proto/kvasir/admin/v1"
)

// channelsOf checks the right to a channel of a namespace, and returns that namespace. If it has refused, it returns nil.
func (c *call) channelsOf(namespace, method string, channel []byte, right topology.Rights) *topology.Namespace {
	if len(channel) > pubsub.MaxNameBytes {
		c.refuse(fmt.Sprintf("ERR a channel or pattern can have at most %d KiB", pubsub.MaxNameBytes>>10))
		return nil
	}
	t := c.cfg.Topology()
	if c.step != nil && c.step.round != nil { // the node of the client has checked only the right to write
		if right != topology.Write {
			c.step.round.err = errNotInRound
			return nil
		}
	} else if err := c.caller.Use(t, method, namespace, channel, right); err != nil {
		c.fail(err)
		return nil
	}
	ns := t.Namespace(namespace)
	if ns == nil {
		c.refuse(fmt.Sprintf("ERR there is no namespace %q: channels belong to a namespace, so SELECT one that exists", namespace))
	}
	return ns
}

// heldMessage is a message of a step. It is published once the step has taken effect, since a step may run several times.
type heldMessage struct {
	*pubsub.Message
	// at is where the number of its receivers belongs in the reply of the step, or -1.
	at int
}

func publish(c *call) {
	ns := c.channelsOf(c.namespace, "Publish", c.args[1], topology.Write)
	if ns == nil {
		return
	}
	if limit := c.cfg.Topology().Settings.MaxValueBytes; len(c.args[2]) > limit {
		c.refuse(fmt.Sprintf("ERR the message is longer than the limit of %d bytes (kvctl config show max_value_bytes)", limit))
		return
	}
	m := &pubsub.Message{NamespaceId: ns.ID, Channel: bytes.Clone(c.args[1]), Payload: bytes.Clone(c.args[2])}
	s := c.step
	if s == nil {
		c.published = c.cfg.Hub.Publish(m) // conn.run answers, once it has published the rest of the batch
		return
	}
	if s.heldBytes += len(m.Channel) + len(m.Payload) + commandBytes; s.heldBytes > maxQueuedBytes {
		c.abort = refusal("the messages have more than %d MiB together: nothing was written or published", maxQueuedBytes>>20)
		return
	}
	if !s.inScript {
		s.held = append(s.held, heldMessage{m, len(c.b)})
		return
	}
	// A script needs the number now.
	s.held = append(s.held, heldMessage{m, -1})
	c.number(int64(c.cfg.Hub.Publish(&pubsub.Message{NamespaceId: ns.ID, Channel: m.Channel, CountOnly: true}).Receivers(c.ctx)))
}

// publishHeld publishes the messages of a step that has taken effect, and completes its reply.
func (s *step) publishHeld() {
	if len(s.held) == 0 {
		return
	}
	receipts := topology.Convert(s.held, func(m heldMessage) *pubsub.Receipt { return s.outer.cfg.Hub.Publish(m.Message) })
	var whole reply
	from := 0
	for i, m := range s.held {
		if n := receipts[i].Receivers(s.outer.ctx); m.at >= 0 {
			whole.b, from = append(whole.b, s.b[from:m.at]...), m.at
			whole.number(int64(n))
		}
	}
	s.b = append(whole.b, s.b[from:]...)
	s.outer.push() // as after a PUBLISH of its own
}

// notPubsub returns why the words are no subcommand of PUBSUB, or "".
func notPubsub(args [][]byte) string {
	switch what := strings.ToLower(string(args[1])); {
	case what == "numpat" && len(args) > 2:
		return "ERR wrong number of arguments for 'pubsub|numpat' command"
	case what != "numpat" && what != "numsub" && what != "channels":
		return unknownSubcommand(args)
	}
	return ""
}

// pubsubCommand serves PUBSUB, for the channels of the connection's namespace on all nodes.
func pubsubCommand(c *call) {
	request := &adminv1.ListSubscriptionsRequest{}
	what, rest := strings.ToLower(string(c.args[1])), c.args[2:]
	switch {
	case notPubsub(c.args) != "":
		c.refuse(notPubsub(c.args))
		return
	case what == "channels" && len(rest) == 1:
		request.Like = append([]byte{}, rest[0]...)
	case what == "channels" && len(rest) > 1:
		c.refuse(fmt.Sprintf("ERR unknown subcommand or wrong number of arguments for '%s'. Try PUBSUB HELP.", c.args[1]))
		return
	case what == "numsub":
		request.Names = rest
	case what == "numpat":
		request.Patterns = true
	}
	ns := c.channelsOf(c.namespace, "ListSubscriptions", request.Like, topology.Read)
	if ns == nil {
		return
	}
	request.NamespaceId = ns.ID
	counts := c.cfg.Hub.Subscribers(c.ctx, request)
	r := reply{three: c.reply.three}
	switch what {
	case "numpat":
		r.number(int64(len(counts)))
	case "numsub":
		r.array(2 * len(rest))
		for _, name := range rest {
			r.bytes(name)
			r.number(int64(counts[string(name)]))
		}
	default:
		r.array(len(counts))
		for _, name := range slices.Sorted(maps.Keys(counts)) {
			r.text(name)
		}
	}
	if c.counts(len(r.b)) {
		c.b = append(c.b, r.b...)
	}
}
