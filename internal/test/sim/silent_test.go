package sim_test

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"sync"
	"testing"
	"time"

	"github.com/kvasirdb/kvasir/client"
	"github.com/kvasirdb/kvasir/internal/test/sim"
	kvv1 "github.com/kvasirdb/kvasir/proto/kvasir/kv/v1"
)

// While clients ask a node for much and read nothing, the node serves another client, and no node takes another one for down.
// TestE2ESilentClients cannot demand that on a busy machine, where processes stand still for seconds.
func TestSilentClientsHarmNobody(t *testing.T) {
	world(t, sim.Config{Seed: 41, Nodes: 3, Orchestrators: 1}, func(t *testing.T, w *sim.World) {
		c := w.Client(client.WithPatience(0))
		defer c.Close()
		flooded := w.ClientOf("node1")
		defer flooded.Close()
		large := []byte("large")
		put(t, c, string(large), string(bytes.Repeat([]byte{1}, 1<<20)), client.W("all"))

		var asking sync.WaitGroup
		defer asking.Wait()
		ctx, cancel := context.WithCancel(t.Context())
		defer cancel()
		for range 20 {
			session, err := kvv1.NewKVServiceClient(w.Conn("node1")).Session(ctx)
			if err != nil {
				t.Fatal(err)
			}
			asking.Go(func() {
				for id := uint64(0); err == nil && id < 300; id++ {
					call := &kvv1.SessionCall{Id: id, Request: &kvv1.SessionCall_Get{Get: &kvv1.GetRequest{Key: large}}}
					err = session.Send(&kvv1.SessionRequest{Calls: []*kvv1.SessionCall{call}})
				}
			})
		}
		for i := range 15 {
			for name, c := range map[string]*client.Client{"all nodes": c, "node1": flooded} {
				ctx, cancel := context.WithTimeout(ctx, 2*time.Second) // far less than it takes to end the silent clients
				_, putErr := c.Put(ctx, fmt.Append(nil, "small", i), nil, client.W("all"))
				_, getErr := c.Get(ctx, large)
				cancel()
				if err := errors.Join(putErr, getErr); err != nil {
					t.Errorf("after %d s, a client of %s: %v", i, name, err)
				}
			}
			time.Sleep(time.Second)
		}
	})
}
