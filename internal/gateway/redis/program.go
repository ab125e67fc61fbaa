package redis

import (
	"context"
	"encoding/binary"
	"errors"

	"github.com/kvasirdb/kvasir/client"
	"github.com/kvasirdb/kvasir/internal/core/topology"
	"github.com/kvasirdb/kvasir/internal/core/txn"
	"github.com/kvasirdb/kvasir/internal/core/varint"
	"github.com/kvasirdb/kvasir/internal/gateway/redis/pubsub"
	"github.com/kvasirdb/kvasir/internal/gateway/redis/waiting"
	"github.com/kvasirdb/kvasir/internal/transport/kverror"
	kvv1 "github.com/kvasirdb/kvasir/proto/kvasir/kv/v1"
)

// program is what a step runs. If its keys share a partition, or are one key, it runs within a Paxos round, at the node that has those
// rounds. Otherwise it runs here, as an optimistic transaction.
type program struct {
	commands [][][]byte
	// multi is set for EXEC, which has watches, and replies with an array.
	multi   bool
	watches []watch
	// awaits is set for a command that may block, and woken if it has. Without commands, a program only asks for hints.
	awaits []waiting.Key
	woken  bool
}

func (c *call) asProgram() *program { return &program{commands: [][][]byte{c.args}} }

func (p *program) run(s *step) error {
	s.program = p
	for _, w := range p.watches {
		now, err := s.rows.get(w.key)
		if err != nil && !errors.Is(err, client.ErrNotFound) {
			return err
		}
		if !w.holds(now) {
			s.nullArray()
			return nil
		}
	}
	if p.multi {
		s.array(len(p.commands))
	}
	for _, args := range p.commands {
		def := s.outer.commands.find(args)
		if def == nil { // a node of a later version knows it
			return errNotInRound
		}
		if err := s.do(def, args, &s.reply); err != nil {
			return err
		}
	}
	return nil
}

// fitsRound reports whether a program should run within a round. Reads of declared strings need none.
// REQUIRES: the user has the right to it.
func (c *call) fitsRound(p *program, ns *topology.Namespace, keys [][]byte, writes bool) bool {
	scripts, pages := false, false
	for _, args := range p.commands {
		def := c.commands.find(args)
		pages = pages || def.data != nil
		if scripts = scripts || def.isScript(); !def.isScript() && !def.forScripts() || def.channels && !writes {
			return false // it needs the connection, or other rights
		}
	}
	if _, shared := ns.Partition.OfAll(keys); shared {
		return writes || scripts || pages || len(keys) > txn.MaxKeys
	}
	return writes && len(keys) == 1 && (c.cfg.Topology().Level >= topology.LevelFields || scripts && c.hasTransactions())
}

var errNotInRound = errors.New("the program cannot run within a round")

// inRound runs a program within a round, and returns a step with its result. After errNotInRound, nothing was written.
func (c *call) inRound(ctx context.Context, p *program, ns *topology.Namespace, keys [][]byte, writes bool) (*step, client.Receipt, error) {
	result, receipt, err := c.cfg.Run(ctx, ns, keys, p.encode(c.reply.three), !writes)
	_, shared := ns.Partition.OfAll(keys)
	if e := kverror.AsError(err); err != nil && e.Reason == kverror.ReasonOutcomeUnknown {
		return nil, client.Receipt{}, errors.Join(err, client.ErrOutcomeUnknown)
	} else if err != nil && (shared || ctx.Err() != nil) {
		return nil, client.Receipt{}, err
	} else if result == nil { // the client library may find a node that is better off
		return nil, client.Receipt{}, errNotInRound
	}
	in := varint.Reader{Rest: result}
	outcome, s := in.Number(), &step{outer: c, reply: reply{three: c.reply.three}}
	if s.b = in.Bytes(); outcome == programFailed {
		return nil, client.Receipt{}, refusal("%s", s.b)
	}
	for n := in.Number(); n > 0 && !in.Bad; n-- {
		if s.written = append(s.written, in.Bytes()); !shared {
			s.written = keys
		}
	}
	for s.ready = in.Bytes(); len(in.Rest) > 0; {
		m := heldMessage{&pubsub.Message{NamespaceId: ns.ID, Channel: in.Bytes(), Payload: in.Bytes()}, int(in.Number()) - 1}
		m.CountOnly = c.caller.Use(c.cfg.Topology(), "Publish", c.namespace, m.Channel, topology.Write) != nil // for the audit log, mostly
		s.held = append(s.held, m)
	}
	return s, client.Receipt{N: int(receipt.GetN()), Needed: int(receipt.GetNeeded()), Version: versionOf(receipt)}, nil
}

func versionOf(r *kvv1.Receipt) client.Version {
	return client.Version{Timestamp: r.GetVersion().GetTimestamp(), Incarnation: r.GetVersion().GetIncarnation()}
}

// Programs and their results consist of uvarints, and of words, which are bytes after their length. Records keep results.
//
//	program  flags, count of watches, each: key, has value, timestamp, incarnation, expiry; count of awaited keys, each;
//	         then each command: count, words
//	result   outcome, reply or error; count of written keys, each as a word; step.ready; then each message: channel, payload, 1 + place in the reply
const (
	programRan = iota
	programFailed

	flagThree, flagMulti, flagWoken = 1, 2, 4
)

func flag(set bool, bit uint64) uint64 {
	if set {
		return bit
	}
	return 0
}

func (p *program) encode(three bool) []byte {
	b := binary.AppendUvarint(binary.AppendUvarint(make([]byte, 0, 128), flag(three, flagThree)|flag(p.multi, flagMulti)|flag(p.woken, flagWoken)), uint64(len(p.watches)))
	for _, w := range p.watches {
		b = varint.AppendBytes(b, w.key)
		for _, n := range [...]uint64{flag(w.was.Value != nil, 1), w.was.Receipt.Version.Timestamp, w.was.Receipt.Version.Incarnation, millisOf(w.was.ExpiresAt)} {
			b = binary.AppendUvarint(b, n)
		}
	}
	b = binary.AppendUvarint(b, uint64(len(p.awaits)))
	for _, k := range p.awaits {
		b = binary.AppendUvarint(b, uint64(k))
	}
	for _, args := range p.commands {
		b = binary.AppendUvarint(b, uint64(len(args)))
		for _, a := range args {
			b = varint.AppendBytes(b, a)
		}
	}
	return b
}

func decodeProgram(b []byte) (p program, three, ok bool) {
	in := varint.Reader{Rest: b}
	flags := in.Number()
	for n := in.Number(); n > 0 && !in.Bad; n-- {
		w := watch{key: in.Bytes()}
		if in.Number() != 0 {
			w.was.Value = []byte{}
		}
		w.was.Receipt.Version, w.was.ExpiresAt = client.Version{Timestamp: in.Number(), Incarnation: in.Number()}, timeOf(in.Number())
		p.watches = append(p.watches, w)
	}
	for n := in.Number(); n > 0 && !in.Bad; n-- {
		p.awaits = append(p.awaits, waiting.Key(in.Number()))
	}
	for len(in.Rest) > 0 {
		args := make([][]byte, max(min(in.Number(), uint64(len(b))), 1))
		for i := range args {
			args[i] = in.Bytes()
		}
		p.commands = append(p.commands, args)
	}
	p.multi, p.woken = flags&flagMulti != 0, flags&flagWoken != 0
	return p, flags&flagThree != 0, !in.Bad && flags&^(flagThree|flagMulti|flagWoken) == 0
}
