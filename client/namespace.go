package client

import (
	"context"
	"errors"
	"math/rand/v2"
	"strings"
	"time"

	"google.golang.org/grpc/codes"
	"google.golang.org/protobuf/proto"

	"github.com/kvasirdb/kvasir/internal/client/clientopt"
	"github.com/kvasirdb/kvasir/internal/core/topology"
	"github.com/kvasirdb/kvasir/internal/transport/kverror"
	"github.com/kvasirdb/kvasir/internal/transport/rpc"
	adminv1 "github.com/kvasirdb/kvasir/proto/kvasir/admin/v1"
)

// NamespaceSettings are the settings of a new namespace. They have the names of the flags of kvctl namespace create, and a zero field
// stands for the default. kvctl namespace set changes these and all other settings later.
//
// A namespace of the kind redis, in which all features work, is
//
//	client.NamespaceSettings{Conditional: true, Partition: "none", Feed: 10 * time.Minute}
type NamespaceSettings struct {
	// Conditional allows conditions, increments, locks and transactions.
	Conditional bool
	// Partition says which keys are stored together: "key", "tag", "none", a rule such as "prefix:/:2", or a number of shards as in "shards:8".
	Partition string
	// Feed is how long changes are kept for watches.
	Feed time.Duration
	// TTL is the time to live of values that are put without one.
	TTL time.Duration
	// N is the number of replicas.
	N int
}

func (s NamespaceSettings) proto() (*adminv1.NamespaceSettings, error) {
	var set topology.NamespaceSettings
	if e := checkTTL(s.TTL); e != nil {
		return nil, e
	}
	if s.Feed < 0 || s.N < 0 {
		return nil, invalid("settings", "Feed is %s and N is %d: neither can be negative", s.Feed, s.N)
	}
	if s.Conditional {
		set.Conditional = &s.Conditional
	}
	if s.Partition != "" {
		set.Partition = &s.Partition
	}
	if s.Feed != 0 {
		set.Feed = &s.Feed
	}
	if s.TTL != 0 && s.TTL != Never {
		set.TTL = &s.TTL
	}
	if s.N != 0 {
		set.N = &s.N
	}
	return set.Proto(), nil
}

// CreateNamespace creates a namespace, which can be used at once. If there is one with the name, whatever its settings are, the error is
// ErrNamespaceExists, even for a user who may not create namespaces. After ErrOutcomeUnknown, call CreateNamespace again.
func (c *Client) CreateNamespace(ctx context.Context, name string, settings NamespaceSettings) error {
	if name != "" && strings.Trim(name, "0123456789") == "" {
		return invalid("name", "a namespace named %s could hide the database of Redis clients with that number: create it with kvctl, which checks that", name)
	}
	wire, err := settings.proto()
	if err != nil {
		return err
	}
	call := clientopt.Operation{Method: "CreateNamespace", Namespace: name}
	request := &adminv1.CreateNamespaceRequest{Name: name, Settings: wire}
	err = c.changeCluster(ctx, call, adminv1.ControlService_CreateNamespace_FullMethodName, request, &adminv1.CreateNamespaceResponse{})
	// In production, an operator has often created the namespace, and the application may only read and write it.
	if errors.Is(err, ErrNotAllowed) && c.view.Load().topology.Namespace(name) != nil {
		return publicError(kverror.AsError(topology.ErrNamespaceExists(name)), "", false)
	}
	return err
}

// DropNamespace deletes a namespace with all its records, for good. If there is none with the name, the error is ErrNamespaceNotFound.
func (c *Client) DropNamespace(ctx context.Context, name string) error {
	if name == "" { // in other requests, that stands for the namespace default
		return invalid("name", "the name of the namespace is empty")
	}
	call := clientopt.Operation{Method: "DropNamespace", Namespace: name}
	request := &adminv1.DropNamespaceRequest{Name: name}
	return c.changeCluster(ctx, call, adminv1.ControlService_DropNamespace_FullMethodName, request, &adminv1.DropNamespaceResponse{})
}

// changeCluster sends a request for the leader of the orchestrators to one node after the other, until one has forwarded it.
func (c *Client) changeCluster(ctx context.Context, call clientopt.Operation, method string, request, response proto.Message) (err error) {
	if c.run.Err() != nil {
		return ErrClosed
	}
	ctx, cancel := c.withDeadline(ctx)
	defer cancel()
	ctx, observed := c.observe(ctx, call)
	defer func() { observed.ended("", err) }()
	first, pause := rand.IntN(1<<16), minBackoff
	for turn := 0; ; turn++ {
		addresses := c.watchable(first)
		address := addresses[turn%len(addresses)]
		known := c.view.Load().topology
		e := kverror.AsError(c.transport.AskOrchestrator(rpc.MeantFor(ctx, known.ClusterID), address, method, request, response))
		if e == nil {
			if t, err := c.topologies.Fetch(ctx, address, known); err == nil { // otherwise the watch of the topology brings the change
				c.advance(t, nil)
			}
			return nil
		}
		past := failures{cause: e, address: address, maybeDone: e.Reason == kverror.ReasonOutcomeUnknown}
		mayRetry := e.Code == codes.Unavailable && e.NothingDone()
		if !mayRetry && ctx.Err() == nil {
			return past.error()
		}
		if !sleep(ctx, past.backoff(pause)) {
			return past.timedOut(ctx)
		}
		pause = min(2*pause, maxBackoff)
		c.noteRetry(ctx, call, address, e)
	}
}
