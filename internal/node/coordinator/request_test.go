package coordinator_test

import (
	"context"
	"fmt"
	"testing"
	"time"

	"google.golang.org/grpc/codes"

	"github.com/kvasirdb/kvasir/internal/core/topology"
	"github.com/kvasirdb/kvasir/internal/node/coordinator"
	"github.com/kvasirdb/kvasir/internal/transport/kverror"
	kvv1 "github.com/kvasirdb/kvasir/proto/kvasir/kv/v1"
)

// Get and Put do not block, and answer once, whatever the replicas do.
func TestRequestsDoNotBlock(t *testing.T) {
	run(t, 3, nil, func(t *testing.T, c *cluster) {
		n := c.nodes[0]
		n.mustPut("k", "v", "")
		c.set(hanging, 2) // one that was asked is late, and then fails
		n.wantValue("k", "v")
		n.mustPut("k", "x", "")
		c.set(hanging, 2, 3)
		gets, puts := make(chan error, 2), make(chan error, 2)
		began := time.Now()
		limits := coordinator.Limits{Deadline: began.Add(time.Second)}
		n.coord.Coordinator.Get(t.Context(), limits, &kvv1.GetRequest{Key: []byte("k")}, func(_ *kvv1.GetResponse, err error) { gets <- err })
		n.coord.Coordinator.Put(t.Context(), limits, &kvv1.PutRequest{Key: []byte("k")}, func(_ *kvv1.PutResponse, err error) { puts <- err })
		if took := time.Since(began); took > 0 {
			t.Errorf("they blocked for %s", took)
		}
		wantError(t, <-gets, codes.Unavailable, kverror.ReasonReadFailed)
		wantError(t, <-puts, codes.Unavailable, kverror.ReasonOutcomeUnknown)
		if took := time.Since(began); took != time.Second {
			t.Errorf("given up after %s, want 1s", took)
		}
		time.Sleep(time.Minute)
		if len(gets)+len(puts) > 0 {
			t.Error("a request was answered twice")
		}
	})
}

// Requests whose replicas reply and agree have no goroutine of their own.
func TestRequestsWithoutGoroutines(t *testing.T) {
	run(t, 3, nil, func(t *testing.T, c *cluster) {
		n := c.nodes[0]
		n.mustPut("k", "v", "") // which reserves some time
		c.pool.Close()          // using it from now on panics
		c.pool = nil
		n.mustPut("k", "w", "all") // otherwise the get may find a replica without it, and repair that
		n.wantValue("k", "w")
	})
}

// A write does not wait for a replica that goes down between the check and the sending.
func TestLostBeforeItWasAsked(t *testing.T) {
	run(t, 3, nil, func(t *testing.T, c *cluster) {
		n := c.nodes[0]
		n.mustPut("k", "v", "")
		c.set(dying, 3)
		began := time.Now()
		_, err := n.put("k", "w", "all")
		wantError(t, err, codes.Unavailable, kverror.ReasonOutcomeUnknown)
		if took := time.Since(began); took > 100*time.Millisecond {
			t.Errorf("answered after %s", took)
		}
	})
}

// A node that stops waits for the requests that it serves, until its deadline.
func TestDrain(t *testing.T) {
	run(t, 3, nil, func(t *testing.T, c *cluster) {
		n := c.nodes[0]
		n.mustPut("k", "v", "")
		c.set(slowly, 2, 3) // 100 ms
		began, answered := time.Now(), make(chan time.Time, 1)
		go func() {
			n.wantValue("k", "v")
			answered <- time.Now()
		}()
		time.Sleep(time.Millisecond)
		short, cancel := context.WithTimeout(context.Background(), 10*time.Millisecond)
		defer cancel()
		if err := n.coord.Admission.Drain(short); err == nil {
			t.Error("drained while a request was being served")
		}
		if err := n.coord.Admission.Drain(context.Background()); err != nil {
			t.Fatal(err)
		}
		if at := <-answered; at.Sub(began) < 100*time.Millisecond || time.Since(at) > 10*time.Millisecond {
			t.Errorf("answered after %s, drained %s later", at.Sub(began), time.Since(at))
		}
	})
}

// A write that had to wait gets no version once its client may have sent it to another node. It would replace
// what the client has written since.
func TestNoVersionAfterStartBy(t *testing.T) {
	run(t, 3, nil, func(t *testing.T, c *cluster) {
		n := c.nodes[0]
		n.mustPut("k", "v", "")
		c.refreshing = 500 * time.Millisecond
		for i, write := range []func(time.Time) error{
			func(startBy time.Time) error {
				r := &kvv1.PutRequest{Key: []byte("k"), Value: []byte("late"), Epoch: c.state.Topology.Epoch}
				_, err := wait(t.Context(), coordinator.Limits{StartBy: startBy}, r, n.coord.Coordinator.Put)
				return err
			},
			func(startBy time.Time) error {
				_, err := n.coord.Coordinator.Batch(t.Context(), startBy, &kvv1.BatchRequest{Operations: []*kvv1.BatchOperation{{Key: []byte("k"), Value: []byte("late")}}, Epoch: c.state.Topology.Epoch})
				return err
			},
		} {
			ns, _, err := c.state.Topology.NewNamespace(fmt.Sprint("new", i), topology.NamespaceSettings{})
			if err != nil {
				t.Fatal(err)
			}
			c.createNamespace(ns) // its client knows of it, and this node does not
			wantError(t, write(time.Now().Add(400*time.Millisecond)), codes.Unavailable, kverror.ReasonTooLate)
			n.wantValue("k", "v")
		}
	})
}
