package chaos

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"sync"
	"sync/atomic"
	"time"

	"github.com/kvasirdb/kvasir/client"
	"github.com/kvasirdb/kvasir/internal/transport/kverror"
	adminv1 "github.com/kvasirdb/kvasir/proto/kvasir/admin/v1"
	kvv1 "github.com/kvasirdb/kvasir/proto/kvasir/kv/v1"
)

// Faults that clients bring about. Each has a namespace of its own, which is dropped as
// the fault ends, so that its records take no space from the others.
const (
	// silentSessions are opened to one node by clients that never read a reply.
	silentSessions = 4
	silentValue    = 1 << 20
	// largeWriters write values of largeValue bytes at the same time, one each.
	largeWriters = 12
	largeValue   = 4 << 20
	// fillValue is the size of the values that fill the disks.
	fillValue = 900 << 10
	// roomPatience is how long the disks may take to have room again once the namespace
	// that filled them is dropped.
	roomPatience = time.Minute
)

// allowLarge raises the limits for writeLarge.
func (w *world) allowLarge(ctx context.Context) error {
	_, err := w.nodes[0].control.UpdateSettings(ctx, &adminv1.UpdateSettingsRequest{Values: map[string]string{
		"max_value_bytes": fmt.Sprint(largeValue), "max_batch_bytes": fmt.Sprint(4 * largeValue),
	}})
	return err
}

// open makes a namespace and a client for it.
func (w *world) open(name string, n uint32) (*client.Client, error) {
	ctx, cancel := context.WithTimeout(context.Background(), 10*time.Second)
	defer cancel()
	control := w.nodes[0].control
	if _, err := control.CreateNamespace(ctx, &adminv1.CreateNamespaceRequest{Name: name, Settings: &adminv1.NamespaceSettings{N: &n}}); err != nil {
		return nil, err
	}
	return w.client(ctx, client.WithNamespace(name), client.WithTimeout(10*time.Second))
}

func (w *world) drop(name string) error {
	ctx, cancel := context.WithTimeout(context.Background(), 10*time.Second)
	defer cancel()
	_, err := w.nodes[0].control.DropNamespace(ctx, &adminv1.DropNamespaceRequest{Name: name})
	return err
}

// randomBytes returns what no compression makes smaller.
func randomBytes(rng *rand.Rand, size int) []byte {
	b := make([]byte, size)
	for i := range b {
		b[i] = byte(rng.Uint32())
	}
	return b
}

// neverRead opens sessions to a node that ask for a large value again and again, and take
// no reply.
func neverRead(w *world, rng *rand.Rand) (string, func() error, error) {
	const namespace = "silent"
	m := one(rng, w.nodes)
	c, err := w.open(namespace, 3)
	if err != nil {
		return "", nil, err
	}
	defer c.Close()
	if _, err := c.Put(context.Background(), []byte("large"), randomBytes(rng, silentValue)); err != nil {
		return "", nil, err
	}
	cc, err := w.connect(m)
	if err != nil {
		return "", nil, err
	}
	ctx, cancel := context.WithCancel(context.Background())
	var asking sync.WaitGroup
	var asked atomic.Int64
	for range silentSessions {
		asking.Go(func() {
			for ctx.Err() == nil { // the node may end such a session; this client comes back
				asked.Add(askOnly(ctx, kvv1.NewKVServiceClient(cc), namespace))
				time.Sleep(100 * time.Millisecond)
			}
		})
	}
	return fmt.Sprintf("%d sessions to %s", silentSessions, m.name), func() error {
		cancel()
		asking.Wait()
		if asked.Load() == 0 {
			w.log.wrong("the clients that never read could not ask either")
		}
		return errors.Join(cc.Close(), w.drop(namespace))
	}, nil
}

// askOnly sends gets until the session or ctx ends, and returns how many.
func askOnly(ctx context.Context, kv kvv1.KVServiceClient, namespace string) (asked int64) {
	stream, err := kv.Session(ctx)
	if err != nil {
		return 0
	}
	get := &kvv1.GetRequest{Namespace: namespace, Key: []byte("large")}
	for id := uint64(1); ; id++ {
		call := &kvv1.SessionCall{Id: id, TimeoutMs: 10_000, Request: &kvv1.SessionCall_Get{Get: get}}
		if stream.Send(&kvv1.SessionRequest{Calls: []*kvv1.SessionCall{call}}) != nil {
			return asked
		}
		asked++
		time.Sleep(time.Millisecond) // it is the replies that are to be many
	}
}

// writeLarge writes large values at the same time, and reads back those that were
// acknowledged.
func writeLarge(w *world, rng *rand.Rand) (string, func() error, error) {
	const namespace = "large"
	c, err := w.open(namespace, 3)
	if err != nil {
		return "", nil, err
	}
	value := randomBytes(rng, largeValue)
	var writing sync.WaitGroup
	var acknowledged [largeWriters]bool
	for i := range largeWriters {
		writing.Go(func() {
			_, err := c.Put(context.Background(), fmt.Appendf(nil, "film/%d", i), value)
			acknowledged[i] = err == nil
			if err != nil && !errors.Is(err, client.ErrOverloaded) && !errors.Is(err, client.ErrTimeout) {
				w.log.wrong("a large value was refused, and not for its size in bytes or time: %v", err)
			}
		})
	}
	return fmt.Sprintf("%d values of %d MiB", largeWriters, largeValue>>20), func() error {
		writing.Wait()
		n := 0
		for i, ok := range acknowledged {
			if !ok {
				continue
			}
			n++
			if v, err := c.Get(context.Background(), fmt.Appendf(nil, "film/%d", i)); err != nil || !bytes.Equal(v.Value, value) {
				w.log.wrong("large value %d was acknowledged; a read gives %d bytes and the error %v", i, len(v.Value), err)
			}
		}
		if n == 0 {
			w.log.wrong("none of %d large values was written", largeWriters)
		}
		return errors.Join(c.Close(), w.drop(namespace))
	}, nil
}

// fillByRecords fills all disks with the records of one namespace. Dropping it makes room,
// and the nodes take writes again without a restart. Deletes are taken all the while.
func fillByRecords(w *world, rng *rand.Rand) (string, func() error, error) {
	const namespace = "logs"
	c, err := w.open(namespace, nodeCount)
	if err != nil {
		return "", nil, err
	}
	value, ctx := randomBytes(rng, fillValue), context.Background()
	written, refusal := 0, (*client.Error)(nil)
	for ; refusal == nil || refusal.Reason != kverror.ReasonDiskFull; written++ {
		if written > nodeCount*diskBytes/fillValue {
			return "", nil, fmt.Errorf("%d values did not fill the disks, and the last error was: %v", written, refusal)
		}
		_, err := c.Put(ctx, fmt.Appendf(nil, "log/%d", written), value)
		errors.As(err, &refusal)
	}
	if _, err := c.Delete(ctx, []byte("log/0")); err != nil {
		w.log.wrong("the disks are full (%v), and a delete is refused: %v", refusal, err)
	}
	return fmt.Sprintf("%d values, until %q", written, refusal), func() error {
		if err := errors.Join(c.Close(), w.drop(namespace)); err != nil {
			return err
		}
		return w.takesWrites(roomPatience)
	}, nil
}

// takesWrites waits until all replicas of a key take writes.
func (w *world) takesWrites(patience time.Duration) error {
	c, err := w.open("probe", nodeCount)
	if err != nil {
		return err
	}
	defer c.Close()
	began := time.Now()
	why := until(context.Background(), patience, func(ctx context.Context) string {
		if _, err := c.Put(ctx, []byte("k"), []byte("v"), client.W("all")); err != nil {
			return err.Error()
		}
		return ""
	})
	if why != "" {
		return fmt.Errorf("writes are still refused %s after the records were dropped: %s", patience, why)
	}
	w.log.say("          writes were taken again %.1f s after the records were dropped", time.Since(began).Seconds())
	return w.drop("probe")
}
