package access

import (
	"context"
	"path"
	"sync"
	"time"

	"google.golang.org/grpc"

	"github.com/kvasirdb/kvasir/internal/core/topology"
)

// openStream is a stream that a guard has let through. It ends when its caller may no longer use it, or when the caller's
// token expires.
type openStream struct {
	grpc.ServerStream
	ctx    context.Context
	end    context.CancelCauseFunc
	guard  *Guard
	caller *Caller
	need   need
	method string

	mu struct {
		sync.Mutex
		// request names the namespace that the stream is about. It is nil before it has come.
		request any
		// expiry ends the stream, and is nil if nothing expires.
		expiry *time.Timer
		closed bool
	}
}

// Stream is an interceptor of the server.
func (g *Guard) Stream(srv any, ss grpc.ServerStream, info *grpc.StreamServerInfo, next grpc.StreamHandler) error {
	s := &openStream{ServerStream: ss, guard: g, need: needs[info.FullMethod], method: path.Base(info.FullMethod)}
	s.caller = g.caller(ss.Context(), info.FullMethod)
	s.ctx, s.end = context.WithCancelCause(context.WithValue(ss.Context(), callerKey{}, s.caller))
	defer s.end(nil)
	t := g.track(s)
	defer g.untrack(s)
	s.recheck(t)
	if s.ctx.Err() != nil {
		return context.Cause(s.ctx)
	}
	g.noteLogin(s.ctx, s.caller, t)
	err := next(srv, s)
	if s.need.callers == withRight && s.request() != nil {
		if u := s.use(); notedRights(t, u.namespace)&s.need.right != 0 {
			g.noteUse(s.caller, u, s.need.right, err)
		}
	}
	if s.ctx.Err() != nil && ss.Context().Err() == nil {
		return context.Cause(s.ctx) // the guard has ended the stream
	}
	return s.caller.worded(err)
}

// track adds a stream to those that follow changes, and returns the topology to check it by.
func (g *Guard) track(s *openStream) *topology.Topology {
	g.mu.Lock()
	defer g.mu.Unlock()
	g.mu.streams[s] = struct{}{}
	return g.cfg.Topology()
}

func (g *Guard) untrack(s *openStream) {
	g.mu.Lock()
	delete(g.mu.streams, s)
	g.mu.Unlock()
	s.mu.Lock()
	defer s.mu.Unlock()
	s.mu.closed = true
	if s.mu.expiry != nil {
		s.mu.expiry.Stop()
	}
}

// Context implements grpc.ServerStream.
func (s *openStream) Context() context.Context { return s.ctx }

// RecvMsg implements grpc.ServerStream.
func (s *openStream) RecvMsg(m any) error {
	if err := s.ServerStream.RecvMsg(m); err != nil || s.need.callers != withRight {
		return err
	}
	s.mu.Lock()
	s.mu.request = m
	s.mu.Unlock()
	t := s.guard.cfg.Topology()
	if epoch := s.use().epoch(); t != nil && epoch > t.Epoch && s.guard.cfg.Refresh != nil {
		_ = s.guard.cfg.Refresh(s.ctx, epoch) // recheck says what is missing
		t = s.guard.cfg.Topology()
	}
	s.recheck(t)
	return context.Cause(s.ctx)
}

func (s *openStream) request() any {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.mu.request
}

func (s *openStream) use() use {
	request := s.request()
	return use{s.method, s.need.namespaceIn(request), request}
}

// recheck ends the stream if the caller may not use it by a topology.
func (s *openStream) recheck(t *topology.Topology) {
	n, u := s.need, s.use()
	if n.callers == withRight && u.request == nil {
		n = need{callers: knownUsers} // what the caller asks for is not known yet
	}
	if err := s.guard.check(s.caller, t, n, u); err != nil {
		s.end(err)
		return
	}
	expires := s.caller.authorization(t).expires
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.mu.expiry != nil {
		s.mu.expiry.Stop()
		s.mu.expiry = nil
	}
	if !expires.IsZero() && !s.mu.closed {
		s.mu.expiry = time.AfterFunc(time.Until(expires), func() { s.recheck(s.guard.cfg.Topology()) })
	}
}
