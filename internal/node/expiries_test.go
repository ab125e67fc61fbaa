package node_test

import (
	"context"
	"log/slog"
	"sync/atomic"
	"testing"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials/insecure"

	"github.com/kvasirdb/kvasir/client"
	"github.com/kvasirdb/kvasir/internal/control/orchestrator"
	"github.com/kvasirdb/kvasir/internal/node"
	"github.com/kvasirdb/kvasir/internal/test/harness/loopback"
	"github.com/kvasirdb/kvasir/internal/test/harness/slow"
	adminv1 "github.com/kvasirdb/kvasir/proto/kvasir/admin/v1"
)

// The tests of applications move the clock of a node forward, and do not wait for their values to expire.
func TestExpiriesFollowTheClockOfTheNode(t *testing.T) {
	slow.Test(t)
	ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
	defer cancel()
	var ahead atomic.Int64
	address := startWithClock(ctx, t, func() int64 { return time.Now().UnixMilli() + ahead.Load() })
	conn, err := grpc.NewClient(address, grpc.WithTransportCredentials(insecure.NewCredentials()))
	if err != nil {
		t.Fatal(err)
	}
	defer conn.Close()
	eventually(ctx, t, "a namespace", func() error {
		_, err := adminv1.NewControlServiceClient(conn).CreateNamespace(ctx, &adminv1.CreateNamespaceRequest{Name: "pay", Settings: &adminv1.NamespaceSettings{
			N: new(uint32(1)), Conditional: new(true), Partition: new("prefix:/:2"), FeedMs: new(uint64((24 * time.Hour).Milliseconds())),
		}})
		return err
	})
	c, err := client.New(ctx, []string{address}, client.WithNamespace("pay"))
	if err != nil {
		t.Fatal(err)
	}
	defer c.Close()
	for key, ttl := range map[string]time.Duration{"hold/a/1": 30 * time.Minute, "hold/b/1": 90 * time.Minute} {
		eventually(ctx, t, "a hold", func() error {
			_, err := c.Put(ctx, []byte(key), []byte("5"), client.TTL(ttl))
			return err
		})
	}
	var token []byte
	// watch returns the first key that expires. It moves the clock once it has begun, or before if it resumes.
	watch := func() (expired string) {
		moved := time.Time{}
		move := func() {
			if moved.IsZero() {
				moved = time.Now()
				ahead.Add(time.Hour.Milliseconds())
			}
		}
		if token != nil {
			move()
		}
		for change, err := range c.Watch(ctx, client.Range{Prefix: []byte("hold/")}, client.From(token), client.Expiries()) {
			switch {
			case err != nil:
				t.Fatal(err)
			case change.Kind == client.Expired:
				expired += string(change.Key)
				t.Logf("%s has expired after %s", change.Key, time.Since(moved))
			case change.Kind == client.Watermark && expired != "":
				token = change.Token
				return expired
			case change.Kind == client.Watermark:
				move()
			}
		}
		return expired
	}
	for _, want := range []string{"hold/a/1", "hold/b/1"} {
		if got := watch(); got != want {
			t.Errorf("%q has expired, want %q", got, want)
		}
	}
}

// startWithClock starts a cluster of one node, and returns its address.
func startWithClock(ctx context.Context, t *testing.T, wall func() int64) string {
	a, logger, fatal := loopback.Addresses(t, 7), slog.New(slog.DiscardHandler), func(err error) { t.Error(err) }
	control := orchestrator.Defaults()
	control.Name, control.DataDir, control.Logger, control.Fatal = "orch", t.TempDir(), logger, fatal
	control.Listen, control.AdminListen, control.GossipListen, control.RaftListen = a[0], a[1], a[2], a[3]
	control.Peers = []orchestrator.Peer{{Name: "orch", Address: a[0], AdminAddress: a[1], GossipAddress: a[2], RaftAddress: a[3]}}
	control.Bootstrap.FoundingNodes, control.Bootstrap.Vnodes, control.Bootstrap.Access = 1, 16, "off"
	control.ElectionTimeout = 200 * time.Millisecond
	o, err := orchestrator.Start(control)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(o.Stop)
	cfg := node.Defaults()
	cfg.Name, cfg.DataDir, cfg.Orchestrators, cfg.Logger, cfg.Fatal = "node", t.TempDir(), a[:1], logger, fatal
	cfg.Listen, cfg.AdminListen, cfg.GossipListen, cfg.Seams.WallClock = a[4], a[5], a[6], wall
	n, err := node.Start(ctx, cfg)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(n.Stop)
	return a[4]
}
