package access

import (
	"context"

	"github.com/kvasirdb/kvasir/internal/core/topology"
	"github.com/kvasirdb/kvasir/internal/transport/rpc"
	"github.com/kvasirdb/kvasir/internal/transport/secure"
	kvv1 "github.com/kvasirdb/kvasir/proto/kvasir/kv/v1"
)

// Enter returns the caller of a connection that has come through an rpc.Gateway, given what the client has shown besides its
// certificate. ctx ends with the connection. The error says why the client does not get in. What it may do is checked by Begin.
func (g *Guard) Enter(ctx context.Context, login secure.Login) (*Caller, error) {
	t := g.cfg.Topology()
	c := g.identify(ctx, func() secure.Peer { return rpc.PeerOf(ctx) }, login)
	if err := g.check(c, t, need{callers: knownUsers}, use{method: "Login"}); err != nil {
		return nil, err
	}
	g.noteLogin(ctx, c, t)
	g.cacheCaller(ctx, c)
	return c, nil
}

// Greet is Enter for a client that has shown nothing yet, and returns nil if that is not enough. It counts no refusal: a login may follow.
func (g *Guard) Greet(ctx context.Context) *Caller {
	t := g.cfg.Topology()
	if c := g.identify(ctx, func() secure.Peer { return rpc.PeerOf(ctx) }, secure.Login{}); c.enforced(t) && c.allowed(t, need{callers: knownUsers}, "") != nil {
		return nil
	}
	c, _ := g.Enter(ctx, secure.Login{}) // the next one has the error
	return c
}

// cacheCaller remembers the caller of a connection until that ends, or until the client shows something else.
func (g *Guard) cacheCaller(ctx context.Context, c *Caller) {
	g.mu.Lock()
	defer g.mu.Unlock()
	if g.mu.visitors[ctx] == nil {
		context.AfterFunc(ctx, func() {
			g.mu.Lock()
			defer g.mu.Unlock()
			delete(g.mu.visitors, ctx)
		})
	}
	g.mu.visitors[ctx] = c
}

// Home returns the namespace for a caller who names none. It stays if it is the user's own, else it is database 0.
func (c *Caller) Home(t *topology.Topology) (namespace string, own bool) {
	s := c.authorization(t)
	if s.err != nil || s.rights == nil {
		return t.Database0(), false
	}
	return t.Home(s.who.User), t.HomeID(s.who.User) != 0
}

// Uses reports whether the caller may read or write any records of a namespace.
func (c *Caller) Uses(t *topology.Topology, namespace string) bool {
	return !c.enforced(t) || c.rights(t, namespace)&(topology.Read|topology.Write) != 0
}

// Use returns why the caller may not use a right for something that is no call of a session, such as a channel or a watch, or nil.
// Audit logs note the name as they note a key.
func (c *Caller) Use(t *topology.Topology, method, namespace string, name []byte, want topology.Rights) error {
	if c.Free(t) {
		return nil
	}
	done, err := c.begin(t, method, &kvv1.GetRequest{Namespace: namespace, Key: name}, want)
	if done != nil {
		done(nil)
	}
	return err
}

// Keeps returns why the caller may no longer continue what it has begun with a right, or nil. It notes only a refusal.
func (c *Caller) Keeps(t *topology.Topology, method, namespace string, want topology.Rights) error {
	if !c.enforced(t) {
		return nil
	}
	return c.guard.check(c, t, need{callers: withRight, right: want}, use{method: method, namespace: namespace})
}
