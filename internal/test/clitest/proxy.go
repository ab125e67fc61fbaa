package clitest

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"strings"
	"sync"

	"google.golang.org/grpc"
	"google.golang.org/grpc/metadata"
	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/reflect/protoreflect"
	"google.golang.org/protobuf/reflect/protoregistry"

	"github.com/kvasirdb/kvasir/internal/cli"
	"github.com/kvasirdb/kvasir/internal/test/sim"
	"github.com/kvasirdb/kvasir/internal/transport/kverror"
	"github.com/kvasirdb/kvasir/internal/transport/rpc"
	kvv1 "github.com/kvasirdb/kvasir/proto/kvasir/kv/v1"
)

// throughProxies makes kvctl reach each process through a proxy, which shows requests and answers to the hooks.
func (c *Cluster) throughProxies() func(*cli.App) {
	const host = "10.0.3.1"
	direct, own := c.Dialer(sim.Operator), c.Net.Dialer(host)
	var mu sync.Mutex
	proxies := map[string]string{}
	start := func(address string) (string, error) {
		mu.Lock()
		defer mu.Unlock()
		if at := proxies[address]; at != "" {
			return at, nil
		}
		c.proxies++
		at := fmt.Sprintf("%s:%d", host, c.proxies)
		l, err := c.Net.Listen(at)
		if err != nil {
			return "", err
		}
		cc, err := rpc.Transport{Dial: direct}.NewConn(address)
		if err != nil {
			return "", err
		}
		server := rpc.Transport{}.NewServer(grpc.UnknownServiceHandler(func(_ any, s grpc.ServerStream) error { return c.forward(cc, address, s) }))
		go func() { _ = server.Serve(l) }()
		c.stop = append(c.stop, func() {
			server.Stop()
			cc.Close()
		})
		proxies[address] = at
		return at, nil
	}
	return func(a *cli.App) {
		a.Dial = func(ctx context.Context, address string) (net.Conn, error) {
			conn, err := direct(ctx, address)
			if err != nil {
				return nil, err
			}
			conn.Close()
			at, err := start(address)
			if err != nil {
				return nil, err
			}
			return own(ctx, at)
		}
	}
}

// forward relays one gRPC call or stream between kvctl and the process at an address.
func (c *Cluster) forward(cc *grpc.ClientConn, address string, down grpc.ServerStream) error {
	path, _ := grpc.MethodFromServerStream(down)
	request, response, err := typesOf(path)
	if err != nil {
		return err
	}
	ctx, cancel := context.WithCancelCause(down.Context())
	defer cancel(nil)
	// Without rpc.MDFrames, the calls of a session stay on the stream, where the proxy sees them.
	for _, key := range []string{rpc.MDCluster, rpc.MDCallBytes} {
		for _, value := range metadata.ValueFromIncomingContext(ctx, key) {
			ctx = metadata.AppendToOutgoingContext(ctx, key, value)
		}
	}
	up, err := cc.NewStream(ctx, &grpc.StreamDesc{ClientStreams: true, ServerStreams: true}, path)
	if err != nil {
		return err
	}
	r := &relay{hook: func(m proto.Message) error { return c.hooks.call(address, m) }, up: up, down: down, toUp: serialized(up.SendMsg), toDown: serialized(down.SendMsg)}
	go func() {
		if err := r.requests(request); err != nil {
			cancel(err)
		}
	}()
	err = r.answers(response)
	if ctx.Err() != nil {
		return context.Cause(ctx)
	}
	return err
}

// typesOf returns the message types of a gRPC method.
func typesOf(path string) (request, response protoreflect.MessageType, _ error) {
	d, err := protoregistry.GlobalFiles.FindDescriptorByName(protoreflect.FullName(strings.ReplaceAll(path[1:], "/", ".")))
	if err != nil {
		return nil, nil, err
	}
	method := d.(protoreflect.MethodDescriptor)
	if request, err = protoregistry.GlobalTypes.FindMessageByName(method.Input().FullName()); err != nil {
		return nil, nil, err
	}
	response, err = protoregistry.GlobalTypes.FindMessageByName(method.Output().FullName())
	return request, response, err
}

// serialized makes send safe for concurrent use. It uses a channel, because virtual time stands still while a goroutine waits for a mutex.
func serialized(send func(any) error) func(any) error {
	busy := make(chan struct{}, 1)
	return func(m any) error {
		busy <- struct{}{}
		defer func() { <-busy }()
		return send(m)
	}
}

// relay joins the stream of kvctl (down) to that of a process (up). Errors of sending are ignored: the receiver of that stream gets the reason.
type relay struct {
	hook         func(proto.Message) error
	up           grpc.ClientStream
	down         grpc.ServerStream
	toUp, toDown func(any) error
}

// requests forwards what kvctl sends. The calls of a session are independent, so a hook that delays one does not delay the others.
func (r *relay) requests(of protoreflect.MessageType) error {
	var calls sync.WaitGroup
	for {
		m := of.New().Interface()
		if err := r.down.RecvMsg(m); errors.Is(err, io.EOF) {
			calls.Wait()
			return r.up.CloseSend()
		} else if err != nil {
			return err
		}
		if frame, ok := m.(*kvv1.SessionRequest); ok {
			for _, call := range frame.GetCalls() {
				calls.Go(func() { r.call(call) })
			}
			continue
		}
		if err := r.hook(m); err != nil {
			return err
		}
		_ = r.toUp(m)
	}
}

// call forwards a call of a session, unless a hook refuses it.
func (r *relay) call(call *kvv1.SessionCall) {
	if err := r.hookOneof(call, "request"); err != nil {
		_ = r.toDown(&kvv1.SessionResponse{Replies: []*kvv1.SessionReply{{Id: call.GetId(), Error: kverror.AsError(err).Proto()}}})
		return
	}
	_ = r.toUp(&kvv1.SessionRequest{Calls: []*kvv1.SessionCall{call}})
}

// answers forwards what the process sends, and returns its status.
func (r *relay) answers(of protoreflect.MessageType) error {
	if greeting, _ := r.up.Header(); greeting != nil { // RecvMsg returns the error
		if err := r.down.SendHeader(greeting); err != nil {
			return err
		}
	}
	for {
		m := of.New().Interface()
		if err := r.up.RecvMsg(m); errors.Is(err, io.EOF) {
			return nil
		} else if err != nil {
			return err
		}
		if frame, ok := m.(*kvv1.SessionResponse); ok {
			for _, reply := range frame.GetReplies() {
				if err := r.hookOneof(reply, "response"); err != nil {
					reply.Response, reply.Error = nil, kverror.AsError(err).Proto()
				}
			}
		} else if err := r.hook(m); err != nil {
			return err
		}
		_ = r.toDown(m)
	}
}

// hookOneof calls the hook for the message in a oneof of m, if there is one.
func (r *relay) hookOneof(m proto.Message, oneof protoreflect.Name) error {
	fields := m.ProtoReflect()
	if set := fields.WhichOneof(fields.Descriptor().Oneofs().ByName(oneof)); set != nil && set.Message() != nil {
		return r.hook(fields.Get(set).Message().Interface())
	}
	return nil
}
