package e2e

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"os"
	"testing"
	"time"

	"google.golang.org/grpc"

	"github.com/kvasirdb/kvasir/client"
	"github.com/kvasirdb/kvasir/internal/tools/devcluster"
	"github.com/kvasirdb/kvasir/internal/transport/rpc"
	kvv1 "github.com/kvasirdb/kvasir/proto/kvasir/kv/v1"
)

const (
	// silentBound is what a node may take while clients do not read, with default settings and
	// caches that hold little. Most of it is garbage, of which there may be as much as is in use.
	silentBound = 400 << 20
	// restBound is what it may hold a minute later.
	restBound = 150 << 20
	// silentPatience is when their connections have been closed, too, on a machine that is not busy.
	silentPatience = 25 * time.Second
)

// silence is a way to ask for much and to read none of it.
type silence struct {
	what string
	call func(i int) *kvv1.SessionCall
}

func largeGet(i int) *kvv1.SessionCall {
	return &kvv1.SessionCall{Request: &kvv1.SessionCall_Get{Get: &kvv1.GetRequest{Key: largeKey(i)}}}
}

func largeKey(i int) []byte { return fmt.Appendf(nil, "large%02d", i%16) }

func largeScan(int) *kvv1.SessionCall {
	return &kvv1.SessionCall{Request: &kvv1.SessionCall_Scan{Scan: &kvv1.ScanRequest{Prefix: []byte("large")}}}
}

// Clients that ask for gigabytes and read nothing take little memory, harm nobody, and are ended.
// Once they are gone their memory is the system's again.
func TestE2ESilentClients(t *testing.T) {
	besideOthers(t)
	r := start(t, 3, 1)
	c := r.client()
	for i := range 16 {
		err := serve(func(ctx context.Context) error {
			_, err := c.Put(ctx, largeKey(i), bytes.Repeat([]byte{byte(i)}, 1<<20))
			return err
		})
		if err != nil {
			t.Fatal(err)
		}
	}
	var nodes []int
	for _, p := range r.status() {
		if p.Role == devcluster.RoleData {
			nodes = append(nodes, p.PID)
		}
	}
	address := r.endpoints()[0]
	silences := []silence{{"gets", largeGet}}
	if full {
		silences = append(silences, silence{"scans", largeScan})
	}
	for _, s := range silences {
		for _, sessions := range scale([]int{20}, []int{1, 20}) {
			r.silent(fmt.Sprintf("%d sessions of %s", sessions, s.what), c, nodes, func(ctx context.Context) {
				for range sessions {
					go s.ask(ctx, r.dial(address))
				}
			})
		}
	}
	if full {
		r.silent("20 callers of unary gets", c, nodes, func(ctx context.Context) {
			for range 20 {
				cc := r.dial(address, grpc.WithInitialWindowSize(64<<10))
				for i := range 500 {
					go askUnary(ctx, cc, i)
				}
			}
		})
	}
}

// serve makes requests of the client that reads its replies. In a full run they must succeed at once. A short run repeats them,
// because the flood and the other tests together can stop nodes for seconds, and the others rightly take those for down.
// TestSilentClientsHarmNobody in package sim demands success at once in virtual time, which no load disturbs.
func serve(requests func(context.Context) error) error {
	if full {
		return requests(context.Background())
	}
	var err error
	_ = insist(func(ctx context.Context) error { // it returns nil or err
		err = requests(ctx)
		if errors.Is(err, client.ErrUnavailable) || errors.Is(err, client.ErrTimeout) || errors.Is(err, client.ErrOverloaded) || errors.Is(err, client.ErrOutcomeUnknown) {
			return err
		}
		return nil // no load explains other errors
	})
	return err
}

// endedClients returns how many clients the log of the first node names because they did not read.
func (r *rig) endedClients() int {
	r.t.Helper()
	log, err := os.ReadFile(r.cluster.LogPath("node1"))
	if err != nil {
		r.t.Fatal(err)
	}
	return bytes.Count(log, []byte("does not read its replies"))
}

// dial connects to a node as a client in another language would.
func (r *rig) dial(address string, opts ...grpc.DialOption) *grpc.ClientConn {
	r.t.Helper()
	cc, err := rpc.Transport{Dial: rpc.NetDialer}.NewConn(address, opts...)
	if err != nil {
		r.t.Fatal(err)
	}
	r.t.Cleanup(func() { cc.Close() })
	return cc
}

// silentCalls is how many replies a client asks for: gigabytes. A flood of requests without end is
// another matter, for it takes processors to read them.
const silentCalls = 3000

// ask sends calls, and reads nothing.
func (s silence) ask(ctx context.Context, cc *grpc.ClientConn) {
	stream, err := kvv1.NewKVServiceClient(cc).Session(ctx, grpc.WaitForReady(true))
	for i := 0; err == nil && i < silentCalls; i++ {
		c := s.call(i)
		c.Id = uint64(i)
		err = stream.Send(&kvv1.SessionRequest{Calls: []*kvv1.SessionCall{c}})
	}
}

// askUnary makes a unary call, and does not read the reply.
func askUnary(ctx context.Context, cc *grpc.ClientConn, i int) {
	stream, err := cc.NewStream(ctx, &grpc.StreamDesc{}, kvv1.KVService_Get_FullMethodName, grpc.WaitForReady(true))
	if err == nil && stream.SendMsg(&kvv1.GetRequest{Key: largeKey(i)}) == nil {
		_ = stream.CloseSend()
	}
}

// silent has clients ask and not read until they are ended, and checks what the nodes take and
// that another client is served.
func (r *rig) silent(what string, c *client.Client, nodes []int, ask func(context.Context)) {
	r.t.Helper()
	before, ended := resident(nodes), r.endedClients()
	ctx, cancel := context.WithCancel(context.Background())
	defer cancel()
	ask(ctx)
	most, served, failed := before, 0, 0
	var slowest time.Duration
	// A client is silent only once its buffers are full, which takes longer on a busy machine.
	for first := time.Now(); r.endedClients() == ended || time.Since(first) < scale(0, silentPatience); time.Sleep(50 * time.Millisecond) {
		if time.Since(first) > 2*time.Minute {
			r.t.Fatalf("no log names the clients of %s", what)
		}
		begun := time.Now()
		key := fmt.Appendf(nil, "small%d", served)
		err := serve(func(ctx context.Context) error {
			_, err := c.Put(ctx, key, []byte("v"))
			if err == nil {
				_, err = c.Get(ctx, key)
			}
			if err == nil {
				_, err = c.Get(ctx, largeKey(served))
			}
			return err
		})
		if served++; err != nil {
			failed++
			r.t.Logf("beside %s: %v", what, err)
		}
		slowest = max(slowest, time.Since(begun))
		most = max(most, resident(nodes))
	}
	r.t.Logf("beside %s the largest node took %d MiB, %d before; a put and two gets took %s at most, %d times", what, most>>20, before>>20, slowest, served)
	if failed > 0 {
		r.t.Errorf("beside %s %d of %d requests of another client failed", what, failed, served)
	}
	if most > silentBound {
		r.t.Errorf("beside %s a node took %d MiB, want at most %d", what, most>>20, silentBound>>20)
	}
	if !full {
		return
	}
	cancel()
	r.eventually(time.Minute, func() string {
		if now := resident(nodes); now > restBound {
			return fmt.Sprintf("after %s have gone a node still holds %d MiB", what, now>>20)
		}
		return ""
	})
}
