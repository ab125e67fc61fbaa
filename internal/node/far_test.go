package node_test

import (
	"context"
	"net"
	"testing"
	"time"

	"github.com/kvasirdb/kvasir/client"
	"github.com/kvasirdb/kvasir/internal/test/harness/pki"
	"github.com/kvasirdb/kvasir/internal/test/harness/slow"
	"github.com/kvasirdb/kvasir/internal/transport/rpc"
)

// oneWay is how long bytes take from the client to the cluster, and back.
const oneWay = 400 * time.Millisecond

// dialFar connects as over a long line: connecting takes a round trip, and every byte arrives late by the same time.
func dialFar(ctx context.Context, address string) (net.Conn, error) {
	select {
	case <-ctx.Done():
		return nil, ctx.Err()
	case <-time.After(2 * oneWay):
	}
	out, err := rpc.NetDialer(ctx, address)
	if err != nil {
		return nil, err
	}
	near, far := net.Pipe()
	go carryLate(out, far)
	go carryLate(far, out)
	return near, nil
}

// carryLate passes on what it reads, and in the end closes both connections.
func carryLate(to, from net.Conn) {
	type chunk struct {
		due   time.Time
		bytes []byte
	}
	chunks := make(chan chunk, 1024)
	go func() {
		defer close(chunks)
		for {
			buf := make([]byte, 64<<10)
			n, err := from.Read(buf)
			chunks <- chunk{time.Now().Add(oneWay), buf[:n]}
			if err != nil {
				return
			}
		}
	}()
	for c := range chunks {
		time.Sleep(time.Until(c.due))
		if _, err := to.Write(c.bytes); err != nil {
			break
		}
	}
	to.Close()
	from.Close()
	for range chunks { // the reader ends
	}
}

// Opening a connection with TLS takes several round trips, and a write must begin at the node within a limited time.
func TestClientThatIsFarAway(t *testing.T) {
	slow.Test(t)
	t.Parallel()
	authority := pki.NewAuthority(t, "authority")
	files := pki.Write(t, authority.Issue(t), authority)
	c := startSecureCluster(t, files, 1)
	ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
	defer cancel()
	eventually(ctx, t, "put from nearby", func() error { return c.put(ctx, files) })

	far, err := client.New(ctx, []string{c.address}, client.WithTLSFiles(files.Cert, files.Key, files.CA), client.WithDialer(dialFar))
	if err != nil {
		t.Fatal(err)
	}
	defer far.Close()
	for range 3 {
		if _, err := far.Put(ctx, []byte("k"), []byte("far"), client.WithoutRetries()); err != nil {
			t.Errorf("put: %v", err)
		}
		if r, err := far.Get(ctx, []byte("k")); err != nil || string(r.Value) != "far" {
			t.Errorf("get: %q, %v", r.Value, err)
		}
	}
}
