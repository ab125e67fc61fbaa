package sim

import (
	"context"
	"fmt"
	"math/rand/v2"
	"net"
	"time"

	"github.com/kvasirdb/kvasir/client"
	"github.com/kvasirdb/kvasir/internal/test/invariant"
)

// loseReply lets a write to a plain namespace take effect, and loses its reply. Another client mostly reads the key and writes it, before
// the first client repeats its write. That repeat must not undo the later write.
func (f *faults) loseReply(rng *rand.Rand) {
	dial := f.r.w.Dialer(clientName(0))
	loss := NewReplyLoss(dial)
	writer := f.newUser("forgetful", rng, loss.Dial)
	if writer == nil {
		return
	}
	defer writer.c.Close()
	other := f.newUser("attentive", rng, dial)
	if other == nil {
		return
	}
	defer other.c.Close()

	space := f.r.spaces()[0]
	place := Place{space.Name, "replies/" + writer.name}
	writer.get(space, place) // so that it is connected
	write := &Op{Client: writer.name, Kind: OpPut, Place: place, Value: writer.value(), Retried: true, Note: "retried"}
	inBatch := rng.IntN(2) == 0
	f.note("lost reply", "of a put of %s; in a batch: %t", place, inBatch)
	loss.Begin()
	returned := make(chan struct{})
	go func() {
		defer close(returned)
		writer.repeatedPut(write, space, inBatch)
	}()
	time.Sleep(100 * time.Millisecond)
	seen := other.strongGet(place)
	var later *Op
	if seen.Found == write.Value && rng.IntN(4) != 0 {
		later = other.overwrite(place, oneOf(rng, OpPut, OpDelete))
	}
	loss.End()
	<-returned
	if later == nil || later.Outcome != OK {
		return
	}
	// A coordinator writes once more by itself if it meets a later version. That is no repeat of the client.
	last := other.strongGet(place)
	if last.Found == write.Value && last.Receipt.Version.Incarnation != seen.Receipt.Version.Incarnation {
		f.r.checker.h.violate(invariant.LaterWritesStay, "%s has undone %s, which began after %s", write, later, seen)
	}
}

// newUser returns a client that makes its operations for a fault, or nil if it reaches no node.
func (f *faults) newUser(name string, rng *rand.Rand, dial func(context.Context, string) (net.Conn, error)) *user {
	ctx, cancel := context.WithTimeout(context.Background(), opTimeout)
	defer cancel()
	c, err := client.New(ctx, f.r.w.Endpoints(), client.WithDialer(dial))
	if err != nil {
		return nil
	}
	return &user{
		workload: &workload{checker: f.r.checker, faults: f, r: f.r}, name: fmt.Sprintf("%s-%x", name, rng.Uint32()), c: c,
		rng: rand.New(rand.NewPCG(rng.Uint64(), 0)), last: map[Place]client.Version{},
	}
}

// repeatedPut makes a put that the client may repeat.
func (u *user) repeatedPut(op *Op, s Space, inBatch bool) {
	u.checker.Invoke(op)
	ctx, cancel := u.context()
	defer cancel()
	if !inBatch {
		receipt, err := u.c.Put(ctx, []byte(op.Key), []byte(op.Value), client.Namespace(s.Name))
		u.wrote(op, receipt, err)
		return
	}
	receipt := client.Receipt{N: s.N, Needed: 1}
	results, err := u.c.Batch(ctx, []client.Operation{{Key: []byte(op.Key), Value: []byte(op.Value)}}, client.Namespace(s.Name))
	if err == nil {
		receipt.Version, err = results[0].Version, results[0].Err
	}
	u.wrote(op, receipt, err)
}

func (u *user) strongGet(p Place) *Op {
	op := &Op{Client: u.name, Kind: OpGet, Place: p, Quorum: "R=quorum"}
	read(u.checker, u.c, op, []client.CallOption{client.Namespace(p.Namespace), client.R("quorum")})
	return op
}

// overwrite puts or deletes a key with one attempt, on a majority of its replicas.
func (u *user) overwrite(p Place, kind Kind) *Op {
	op := &Op{Client: u.name, Kind: kind, Place: p, Quorum: "W=quorum"}
	opts := []client.CallOption{client.Namespace(p.Namespace), client.W("quorum"), client.WithoutRetries()}
	ctx, cancel := u.context()
	defer cancel()
	if kind == OpDelete {
		u.checker.Invoke(op)
		receipt, err := u.c.Delete(ctx, []byte(p.Key), opts...)
		u.wrote(op, receipt, err)
		return op
	}
	op.Value = u.value()
	u.checker.Invoke(op)
	receipt, err := u.c.Put(ctx, []byte(p.Key), []byte(op.Value), opts...)
	u.wrote(op, receipt, err)
	return op
}
