package redis

import (
	"cmp"
	"context"
	"encoding/binary"

	"github.com/kvasirdb/kvasir/internal/core/caspaxos"
	"github.com/kvasirdb/kvasir/internal/core/topology"
	"github.com/kvasirdb/kvasir/internal/core/varint"
	"github.com/kvasirdb/kvasir/internal/gateway/redis/waiting"
	"github.com/kvasirdb/kvasir/internal/transport/kverror"
	kvv1 "github.com/kvasirdb/kvasir/proto/kvasir/kv/v1"
)

// Interpreter runs programs within the rounds of a node, which needs no port for Redis. Rights were checked where they came from.
type Interpreter struct {
	server   Server
	interest waiting.Interest
}

// NewInterpreter returns an interpreter. It needs Topology, Run, Hub and Scripts.
func NewInterpreter(cfg Config) *Interpreter {
	return &Interpreter{server: Server{cfg: cfg, commands: newTable()}}
}

// Run runs a program that was passed to Config.Run, and returns the result for that.
func (i *Interpreter) Run(ctx context.Context, namespace string, encoded []byte, tx Tx) (_ caspaxos.Verdict, result []byte) {
	p, three, ok := decodeProgram(encoded)
	if !ok {
		return caspaxos.Declined, nil
	}
	rows := &roundRows{tx: tx, interest: &i.interest}
	s := &step{outer: &call{conn: &conn{Server: &i.server, ctx: ctx, namespace: namespace, three: three}}, rows: rows, round: rows, reply: reply{three: three}}
	failure := p.run(s)
	switch err := cmp.Or(rows.err, failure); {
	case err == errNotInRound:
		return caspaxos.Declined, nil
	case err != nil:
		return caspaxos.Aborted, varint.AppendBytes([]byte{programFailed}, []byte(err.Error()))
	}
	if len(s.b) == 0 || s.b[0] == blockedMark {
		for _, k := range p.awaits {
			i.interest.Note(k)
		}
	}
	written := distinct(s.written)
	result = binary.AppendUvarint(varint.AppendBytes([]byte{programRan}, s.b), uint64(len(written)))
	for _, key := range written {
		if !tx.InPartition(key) {
			key = nil // it is the only one
		}
		result = varint.AppendBytes(result, key)
	}
	result = varint.AppendBytes(result, s.ready)
	for _, m := range s.held {
		result = binary.AppendUvarint(varint.AppendBytes(varint.AppendBytes(result, m.Channel), m.Payload), uint64(m.at+1))
	}
	return caspaxos.Applied, result
}

// Serve serves KVService.Redis.
func (i *Interpreter) Serve(ctx context.Context, r *kvv1.RedisRequest) (*kvv1.RedisResponse, error) {
	c := &call{conn: &conn{Server: &i.server, ctx: ctx, namespace: cmp.Or(r.GetNamespace(), topology.DefaultNamespace)}}
	ns := c.cfg.Topology().Namespace(c.namespace)
	if ns == nil {
		return nil, kverror.AsError(topology.ErrNamespaceNotFound(c.namespace))
	}
	if !ns.HasHeads() {
		return nil, refusal("%s", noCollections(ns.Name))
	}
	p := &program{commands: topology.Convert(r.GetCommands(), (*kvv1.RedisCommand).GetWords), multi: true}
	for n, args := range p.commands {
		var def *command
		if len(args) > 0 {
			def = c.commands.find(args)
		}
		if def == nil || !def.namesKeys() || !def.fits(args) || def.writes && !r.GetWrites() {
			return nil, refusal("command %d is unknown, has the wrong number of words, names no keys, or writes without being allowed to", n+1)
		}
	}
	s, _, err := c.inRound(ctx, p, ns, [][]byte{r.GetKey()}, r.GetWrites())
	if err == errNotInRound {
		err = refusal("the commands use another partition, or write and reply with more than 1 MiB: nothing was written")
	}
	if err != nil {
		return nil, kverror.AsError(err)
	}
	s.signalReady()
	return &kvv1.RedisResponse{Reply: s.b}, nil
}
