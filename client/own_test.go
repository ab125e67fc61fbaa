package client_test

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"slices"
	"testing"
	"time"

	"google.golang.org/grpc/codes"

	"github.com/kvasirdb/kvasir/client"
	"github.com/kvasirdb/kvasir/internal/client/clientopt"
	"github.com/kvasirdb/kvasir/internal/test/sim"
	"github.com/kvasirdb/kvasir/internal/transport/kverror"
	"github.com/kvasirdb/kvasir/internal/transport/rpc"
	kvv1 "github.com/kvasirdb/kvasir/proto/kvasir/kv/v1"
)

// A client within a node asks that node first, without a link, and others if it fails.
func TestOwnNode(t *testing.T) {
	world(t, sim.Config{Seed: 1, Nodes: 3, Orchestrators: 1}, func(t *testing.T, w *sim.World) {
		asked := 0
		own := rpc.OwnNode{Address: w.Endpoints()[0], Wall: wallClock, Serve: func(_ context.Context, _ *kvv1.SessionCall, reply func(*kvv1.SessionReply)) {
			asked++
			reply(&kvv1.SessionReply{Error: kverror.Errorf(codes.Unavailable, kverror.ReasonOutcomeUnknown, "write outcome unknown").Proto()})
		}}
		c := w.Client(clientopt.OwnNode[client.Value](own, nil))
		defer c.Close()
		for i, key := range []string{"a", "b", "c"} {
			if _, err := c.Put(t.Context(), []byte(key), []byte("v")); err != nil || asked != i+1 {
				t.Fatalf("put %d: %v, and the own node was asked %d times", i+1, err, asked)
			}
		}
		if v, err := c.Get(t.Context(), []byte("a")); err != nil || string(v.Value) != "v" || asked != 4 {
			t.Errorf("get: %q, %v, and the own node was asked %d times, want 4", v.Value, err, asked)
		}
		if _, err := c.Put(t.Context(), []byte("large"), make([]byte, rpc.LargeBytes+1)); err != nil || asked != 5 {
			t.Errorf("a large put: %v, and the own node was asked %d times, want 5", err, asked)
		}
	})
}

// A write with a time to start by goes to the own node with that time, however large it is, and to no other node.
func TestStartBy(t *testing.T) {
	world(t, sim.Config{Seed: 1, Nodes: 3, Orchestrators: 1}, func(t *testing.T, w *sim.World) {
		var limits []uint64
		own := rpc.OwnNode{Address: w.Endpoints()[0], Wall: wallClock, Started: time.Now(), Serve: func(_ context.Context, call *kvv1.SessionCall, reply func(*kvv1.SessionReply)) {
			limits = append(limits, call.GetStartByMs())
			reply(&kvv1.SessionReply{Error: kverror.Errorf(codes.Unavailable, kverror.ReasonOutcomeUnknown, "write outcome unknown").Proto()})
		}}
		c := w.Client(clientopt.OwnNode[client.Value](own, nil))
		defer c.Close()
		by := clientopt.StartBy(own.Started.Add(time.Minute))
		_, put := c.Put(t.Context(), []byte("k"), make([]byte, rpc.LargeBytes+1), by)
		_, deleted := c.Delete(t.Context(), []byte("other"), by)
		if !errors.Is(put, client.ErrOutcomeUnknown) || !errors.Is(deleted, client.ErrOutcomeUnknown) || !slices.Equal(limits, []uint64{60_000, 60_000}) {
			t.Errorf("put: %v; delete: %v; the own node got the limits %d", put, deleted, limits)
		}
		other := w.Client()
		defer other.Close()
		if _, err := other.Get(t.Context(), []byte("k")); !errors.Is(err, client.ErrNotFound) {
			t.Errorf("another node has written the key: %v", err)
		}
	})
}

// Of several keys, the caller gets those that the own node has read in time.
func TestGetEach(t *testing.T) {
	world(t, sim.Config{Seed: 1, Nodes: 3, Orchestrators: 1}, func(t *testing.T, w *sim.World) {
		own := rpc.OwnNode{Address: w.Endpoints()[0], Wall: wallClock, Serve: func(_ context.Context, call *kvv1.SessionCall, reply func(*kvv1.SessionReply)) {
			switch key := call.GetGet().GetKey(); string(key) {
			case "late":
			case "failed":
				reply(&kvv1.SessionReply{Error: kverror.Errorf(codes.Unavailable, kverror.ReasonReadFailed, "no").Proto()})
			default:
				reply(&kvv1.SessionReply{Response: &kvv1.SessionReply_Get{Get: &kvv1.GetResponse{Found: string(key) != "absent", Value: key}}})
			}
		}}
		var reader clientopt.Reader[client.Value]
		c := w.Client(clientopt.OwnNode(own, &reader))
		defer c.Close()
		var got []string
		reader.GetEach(t.Context(), "default", bytes.Fields([]byte("late a failed absent b")), func(int) bool { return true }, func(i int, v client.Value, err error) {
			got = append(got, fmt.Sprint(i, " ", string(v.Value), " ", errors.Is(err, client.ErrNotFound)))
		})
		if want := []string{"1 a false", "3 absent true", "4 b false"}; !slices.Equal(got, want) {
			t.Errorf("got %q, want %q", got, want)
		}
	})
}

func wallClock() int64 { return time.Now().UnixMilli() }
