package sim_test

import (
	"context"
	"errors"
	"fmt"
	"os"
	"strconv"
	"testing"
	"time"

	"github.com/kvasirdb/kvasir/client"
	"github.com/kvasirdb/kvasir/internal/test/harness/resp"
	"github.com/kvasirdb/kvasir/internal/test/sim"
)

// store is a client that knows nothing of the others. "" stands for no value.
type store interface {
	set(key, value string) error
	get(key string) (string, error)
	Close() error
}

type bound struct{ *client.Client }

func (b bound) set(key, value string) (err error) {
	if value == "" {
		_, err = b.Delete(context.Background(), []byte(key))
		return err
	}
	_, err = b.Put(context.Background(), []byte(key), []byte(value))
	return err
}

func (b bound) get(key string) (string, error) {
	v, err := b.Get(context.Background(), []byte(key))
	if errors.Is(err, client.ErrNotFound) {
		err = nil
	}
	return string(v.Value), err
}

type redis struct{ *resp.Conn }

func (r redis) set(key, value string) error {
	command := []string{"SET", key, value}
	if value == "" {
		command = []string{"DEL", key}
	}
	reply, err := r.Do(command...)
	if err == nil && reply[0] == '-' {
		err = errors.New(reply)
	}
	return err
}

func (r redis) get(key string) (string, error) {
	reply, err := r.Do("GET", key)
	if err != nil || reply == "$-1\r\n" {
		return "", err
	}
	var size int
	var value string
	_, err = fmt.Sscanf(reply, "$%d\r\n%s", &size, &value)
	return value, err
}

// Two clients that know nothing of each other write a key, one after the other. The second write stays, however far the
// clocks of the nodes are apart (LaterWritesStay). KVASIR_PAIRS is the number of pairs of each kind.
func TestPairsOfWrites(t *testing.T) {
	pairs := 50
	if n, err := strconv.Atoi(os.Getenv("KVASIR_PAIRS")); err == nil {
		pairs = n
	}
	for i, apart := range []time.Duration{0, 20 * time.Millisecond, 100 * time.Millisecond, 200 * time.Millisecond} {
		t.Run(apart.String(), func(t *testing.T) {
			world(t, sim.Config{Seed: uint64(300 + i), Nodes: 5, Orchestrators: 1, Redis: true}, func(t *testing.T, w *sim.World) {
				w.SetClock("node1", apart/2)
				w.SetClock("node2", -apart/2)
				for kind, clients := range map[string][2]store{
					"Go":    {bound{w.ClientOf("node1")}, bound{w.ClientOf("node2")}},
					"Redis": {redis{w.Redis("node1")}, redis{w.Redis("node2")}},
				} {
					defer clients[0].Close()
					defer clients[1].Close()
					lost := 0
					for n := range pairs {
						key, second := fmt.Sprint(kind, n), fmt.Sprint("second", n)
						if n%3 == 0 {
							second = ""
						}
						err := errors.Join(clients[0].set(key, "first"), clients[1].set(key, second))
						got, getErr := clients[1].get(key)
						if err = errors.Join(err, getErr); err != nil {
							t.Fatalf("%s, pair %d: %v", kind, n, err)
						}
						if got != second {
							lost++
						}
					}
					if lost > 0 {
						t.Errorf("%s: %d of %d second writes are lost", kind, lost, pairs)
					}
				}
			})
		})
	}
}
