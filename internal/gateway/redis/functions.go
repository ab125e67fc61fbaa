package redis

import (
	"bytes"
	"context"
	"slices"
	"strings"
	"time"

	"github.com/kvasirdb/kvasir/internal/core/topology"
	"github.com/kvasirdb/kvasir/internal/redis/engine"
	"github.com/kvasirdb/kvasir/internal/redis/function"
	kvv1 "github.com/kvasirdb/kvasir/proto/kvasir/kv/v1"
)

// This file has what FUNCTION and FCALL need besides the engine: permissions, and the wait for other nodes.

func newFunctionCache(cfg *Config) *function.Cache {
	return function.NewCache(function.Config{
		Scripts: cfg.Scripts.Cache,
		NamespaceID: func(name string) uint32 {
			if ns := cfg.Topology().Namespace(name); ns != nil {
				return ns.ID
			}
			return 0
		},
		Get: func(ctx context.Context, namespace string, key []byte) ([]byte, error) {
			found, err := cfg.Get(ctx, &kvv1.GetRequest{Namespace: namespace, Key: key, Raw: true})
			return found.GetValue(), err
		},
	})
}

// serveLibraries returns the reply to FUNCTION, FCALL or FCALL_RO.
func (c *call) serveLibraries() any {
	if !c.conditional() {
		return c.noTransactions()
	}
	if c.def.Has(engine.Script) {
		c.script = strings.ToValidUTF8(string(c.args[1][:min(len(c.args[1]), 128)]), "?")
	}
	// Only the node that runs a function knows its present flags. So where a write would be refused, the function is first tried as one
	// with no-writes. If it lacks that flag, the second try gets the refusal.
	if c.def.Name == "fcall" && !c.mayWrite() {
		r, err := c.executeWithLibraries(c.program(slices.Concat([][]byte{[]byte("fcall_ro")}, c.args[1:])))
		if !bytes.Equal(r.Reply, writeFlagReply) {
			return c.replyOf(r, err)
		}
	}
	return c.replyOf(c.executeWithLibraries(c.program(c.args)))
}

var writeFlagReply = engine.AppendReply(nil, engine.Error(engine.ErrWriteFlag), false)

func (c *conn) mayWrite() bool {
	t := c.cfg.Topology()
	ns := t.Namespace(c.namespace)
	return ns != nil && ns.Writable() && c.caller.WouldBeAllowed(t, c.namespace, topology.Write)
}

// executeWithLibraries is execute for a program that may use the libraries of functions.
func (c *call) executeWithLibraries(p *engine.Program) (r engine.Result, err error) {
	f := p.Footprint()
	if !f.Any.Has(engine.Libraries) || c.withinPartition(nil) {
		return c.execute(p, f)
	}
	if len(f.Keys) == 0 { // execute takes such a program for one that uses no records, and checks no permission
		done, refused := c.allowed(func() *kvv1.SessionCall { return c.request(p, f) })
		if refused != nil {
			return r, refused
		}
		defer func() { done(err) }()
	}
	r, err = c.execute(p, f)
	if err == nil && slices.ContainsFunc(p.Commands, changesLibraries) {
		c.endTurn()
		time.Sleep(function.Propagation)
	}
	return r, err
}

func changesLibraries(args [][]byte) bool {
	def := engine.Find(args)
	return def.Name == "function" && def.TraitsOf(args).Has(engine.Writes)
}
