package node

import (
	"context"
	"net"
	"sync"
	"sync/atomic"
	"time"

	"github.com/kvasirdb/kvasir/client"
	"github.com/kvasirdb/kvasir/internal/redis"
	"github.com/kvasirdb/kvasir/internal/rpc"
	"github.com/kvasirdb/kvasir/internal/topology"
	replicav1 "github.com/kvasirdb/kvasir/proto/kvasir/replica/v1"
)

// redisDoor is the port for clients of Redis. The zero value is a node that has none.
type redisDoor struct {
	listener net.Listener
	server   atomic.Pointer[redis.Server]
	end      context.CancelFunc
	serving  sync.WaitGroup
}

func (d *redisDoor) listen(cfg *Config) (err error) {
	if cfg.RedisListen != "" {
		d.listener, err = cfg.Seams.Listen(cfg.RedisListen)
	}
	return err
}

// stop returns when the commands that have begun are answered.
func (d *redisDoor) stop() {
	if d.end != nil {
		d.end()
		d.serving.Wait()
	}
	if d.listener != nil {
		d.listener.Close() // closed already where a server had it
	}
}

// startRedis serves clients of Redis. It is a client of the cluster itself, since that finds out what became of a write
// when a node fails. This node coordinates most of its requests.
func (n *Node) startRedis() {
	if n.redis.listener == nil {
		return
	}
	server := redis.New(redis.Config{
		Connect: func(ctx context.Context) (*client.Client, error) {
			files := n.cfg.TLS
			options := []client.Option{client.WithTLSFiles(files.Cert, files.Key, files.CA), client.WithDialer(n.cfg.Seams.Dial)}
			if n.cfg.role() == topology.Data {
				serve := kvService{Coordinator: n.coordinator, node: n}.serveOwn
				options = append(options, client.WithinNode(rpc.OwnNode{Incarnation: n.id.Incarnation, Address: n.cfg.Advertise, Serve: serve}))
			}
			return client.New(ctx, []string{n.cfg.Advertise}, options...)
		},
		Topology: n.fence.Topology, RaiseLevel: n.raiseLevel, Ask: n.askForCursor, Hub: n.hub, Guard: n.guard, Transport: n.transport, Pool: n.pool, Logger: n.cfg.Logger, Metrics: n.registry,
		Software: n.cfg.Software, Grace: n.cfg.DrainTimeout,
	})
	n.redis.server.Store(server)
	ctx, cancel := context.WithCancel(context.Background())
	n.redis.end = cancel
	n.redis.serving.Go(func() {
		if err := server.Serve(ctx, n.redis.listener); err != nil {
			n.cfg.Fatal(err)
		}
	})
}

// cursor returns the key for a cursor that this node has given, or nil.
func (d *redisDoor) cursor(cursor uint64) []byte {
	if s := d.server.Load(); s != nil {
		return s.Cursor(cursor)
	}
	return nil
}

// cursorPatience is how long the other nodes may take to say whose cursor it is.
const cursorPatience = time.Second

// askForCursor asks all other nodes for the key of a cursor, because a load balancer sends each command of a scan to another
// node. It returns nil if none of them has given the cursor.
func (n *Node) askForCursor(ctx context.Context, cursor uint64) []byte {
	ctx, cancel := context.WithTimeout(ctx, cursorPatience)
	defer cancel()
	deadline, _ := ctx.Deadline()
	t := n.fence.Topology()
	keys := make(chan []byte, len(t.Nodes))
	asked := 0
	for i := range t.Nodes {
		if id := t.Nodes[i].Incarnation; id != n.id.Incarnation && n.peers.Alive(id) {
			call := &replicav1.Call{Epoch: t.Epoch, Operation: &replicav1.Call_Cursor{Cursor: &replicav1.Cursor{Cursor: cursor}}}
			if n.peers.Go(id, call, deadline, func(r *replicav1.Reply, _ error) { keys <- r.GetCursor().GetKey() }) == nil {
				asked++
			}
		}
	}
	for range asked {
		select {
		case key := <-keys:
			if len(key) > 0 {
				return key
			}
		case <-ctx.Done():
			return nil
		}
	}
	return nil
}
