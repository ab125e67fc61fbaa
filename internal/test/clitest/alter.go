package clitest

import (
	"context"
	"fmt"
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
	"github.com/kvasirdb/kvasir/internal/transport/rpc"
	adminv1 "github.com/kvasirdb/kvasir/proto/kvasir/admin/v1"
)

// Alter changes the answers of one type that kvctl gets from now on, or replaces them by an error. It is for states that a
// simulated cluster hardly reaches, such as an older version of the software. Commands for records do not work meanwhile.
func Alter[T proto.Message](c *Cluster, change func(answer T) error) {
	alter(c, func(_ string, answer T) error { return change(answer) })
}

// AlterOf is Alter for the answers of one node. It replaces earlier functions for the type.
func AlterOf[T proto.Message](c *Cluster, node string, change func(answer T) error) {
	own := c.Host(node) + ":7400"
	alter(c, func(address string, answer T) error {
		if address != own {
			return nil
		}
		return change(answer)
	})
}

func alter[T proto.Message](c *Cluster, change func(address string, answer T) error) {
	if c.altered == nil {
		c.altered = map[protoreflect.FullName]func(string, proto.Message) error{}
		c.dial = c.throughStandIns()
	}
	var answer T
	c.altered[answer.ProtoReflect().Descriptor().FullName()] = func(address string, m proto.Message) error { return change(address, m.(T)) }
}

// AlterStatus changes what nodes say about themselves, also through the orchestrators.
func (c *Cluster) AlterStatus(change func(s *adminv1.NodeStatus)) {
	Alter(c, func(r *adminv1.GetNodeStatusResponse) error {
		change(r.GetStatus())
		return nil
	})
	Alter(c, func(r *adminv1.GetClusterStatusResponse) error {
		for _, n := range r.GetNodes() {
			if n.GetStatus() != nil {
				change(n.GetStatus())
			}
		}
		return nil
	})
}

// Unaltered undoes all calls of Alter.
func (c *Cluster) Unaltered() { c.altered, c.dial = nil, As(c.World, sim.Operator) }

// throughStandIns makes kvctl reach each process through a server that passes requests on and alters the answers.
func (c *Cluster) throughStandIns() func(*cli.App) {
	const host = "10.0.3.1"
	direct, own := c.Dialer(sim.Operator), c.Net.Dialer(host)
	var mu sync.Mutex
	standIns := map[string]string{}
	start := func(address string) (string, error) {
		mu.Lock()
		defer mu.Unlock()
		if at := standIns[address]; at != "" {
			return at, nil
		}
		c.standIns++
		at := fmt.Sprintf("%s:%d", host, c.standIns)
		l, err := c.Net.Listen(at)
		if err != nil {
			return "", err
		}
		cc, err := rpc.Transport{Dial: direct}.NewConn(address)
		if err != nil {
			return "", err
		}
		server := rpc.Transport{}.NewServer(grpc.UnknownServiceHandler(func(_ any, s grpc.ServerStream) error { return c.passOn(cc, address, s) }))
		go func() { _ = server.Serve(l) }()
		c.stop = append(c.stop, func() {
			server.Stop()
			cc.Close()
		})
		standIns[address] = at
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

// passOn sends a request to the process at an address, and alters its answer.
func (c *Cluster) passOn(cc *grpc.ClientConn, address string, s grpc.ServerStream) error {
	path, _ := grpc.MethodFromServerStream(s)
	d, err := protoregistry.GlobalFiles.FindDescriptorByName(protoreflect.FullName(strings.ReplaceAll(path[1:], "/", ".")))
	if err != nil {
		return err
	}
	method := d.(protoreflect.MethodDescriptor)
	request, err := protoregistry.GlobalTypes.FindMessageByName(method.Input().FullName())
	if err != nil {
		return err
	}
	response, err := protoregistry.GlobalTypes.FindMessageByName(method.Output().FullName())
	if err != nil {
		return err
	}
	question, answer := request.New().Interface(), response.New().Interface()
	if err := s.RecvMsg(question); err != nil {
		return err
	}
	ctx := s.Context()
	for _, cluster := range metadata.ValueFromIncomingContext(ctx, rpc.MDCluster) {
		ctx = rpc.MeantFor(ctx, cluster)
	}
	if err := cc.Invoke(ctx, path, question, answer); err != nil {
		return err
	}
	if change := c.altered[method.Output().FullName()]; change != nil {
		if err := change(address, answer); err != nil {
			return err
		}
	}
	return s.SendMsg(answer)
}
