package bench_test

import (
	"bufio"
	"bytes"
	"errors"
	"fmt"
	"io"
	"math/rand/v2"
	"net"
	"net/http"
	"os"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/kvasirdb/kvasir/client"
	"github.com/kvasirdb/kvasir/internal/test/harness/resp"
)

const (
	doorKeys   = 10_000
	doorRounds = 3
)

// door opens what one caller needs, and returns a function that gets a key or puts it.
type door func() func(put bool, key string) error

// TestDoors measures gets and puts by gRPC, the protocol of Redis and HTTP, in turn on one cluster. KVASIR_DOORS is how long each
// measurement takes. Each figure is the median of three rounds.
func TestDoors(t *testing.T) {
	length, err := time.ParseDuration(os.Getenv("KVASIR_DOORS"))
	if err != nil {
		t.Skip("make bench NAME=doors runs it")
	}
	c, value := startCluster(t, t.TempDir(), 3), bytes.Repeat([]byte("x"), 1024)
	pids := c.pids()
	names, doors := []string{"gRPC", "Redis", "HTTP"}, []door{
		grpcDoor(t, c.nodes[0].ClientAddr, value), redisDoor(t, c.nodes[0].RedisAddr, value), httpDoor(t, c.nodes[0].HTTPAddr, value),
	}
	for fill, i := doors[0](), 0; i < doorKeys; i++ {
		if err := fill(true, fmt.Sprint("key", i)); err != nil {
			t.Fatal(err)
		}
	}
	w := &tables{}
	defer t.Log(w)
	fmt.Fprintln(w, "operation\tcallers\tdoor\tper second\tp50, ms\tCPU of the nodes, µs\tp50 / gRPC\tCPU / gRPC\t")
	for _, operation := range []string{"get", "put"} {
		for _, callers := range []int{1, 64} {
			rounds := make([][3][]float64, len(doors)) // rate, p50 and CPU
			for range doorRounds {
				for i, open := range doors {
					before := cpuOf(t, pids)
					times := loadDoor(t, open, operation == "put", callers, length)
					n := float64(len(times))
					for j, figure := range []float64{n / length.Seconds(), median(times), float64((cpuOf(t, pids) - before).Microseconds()) / n} {
						rounds[i][j] = append(rounds[i][j], figure)
					}
				}
			}
			for i, r := range rounds {
				fmt.Fprintf(w, "%s\t%d\t%s\t%.0f\t%.2f\t%.0f\t%.2f\t%.2f\t\n", operation, callers, names[i],
					median(r[0]), median(r[1]), median(r[2]), median(r[1])/median(rounds[0][1]), median(r[2])/median(rounds[0][2]))
			}
		}
	}
}

// loadDoor returns how long each request took, in milliseconds.
func loadDoor(t *testing.T, open door, put bool, callers int, length time.Duration) []float64 {
	times := make([][]float64, callers)
	var wg sync.WaitGroup
	end := time.Now().Add(length)
	for i := range callers {
		do := open()
		wg.Go(func() {
			for began := time.Now(); began.Before(end); began = time.Now() {
				if err := do(put, fmt.Sprint("key", rand.IntN(doorKeys))); err != nil {
					t.Error(err)
					return
				}
				times[i] = append(times[i], time.Since(began).Seconds()*1000)
			}
		})
	}
	if wg.Wait(); t.Failed() {
		t.FailNow()
	}
	return slices.Concat(times...)
}

func grpcDoor(t *testing.T, address string, value []byte) door {
	db, err := client.New(t.Context(), []string{address})
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { db.Close() })
	return func() func(bool, string) error {
		return func(put bool, key string) (err error) {
			if put {
				_, err = db.Put(t.Context(), []byte(key), value)
			} else {
				_, err = db.Get(t.Context(), []byte(key))
			}
			return err
		}
	}
}

func dial(t *testing.T, address string) net.Conn {
	conn, err := net.Dial("tcp", address)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { conn.Close() })
	return conn
}

func redisDoor(t *testing.T, address string, value []byte) door {
	return func() func(bool, string) error {
		conn := resp.New(dial(t, address))
		return func(put bool, key string) error {
			command := []string{"get", key}
			if put {
				command = []string{"set", key, string(value)}
			}
			if err := conn.Send(resp.Encode(command...)); err != nil {
				return err
			}
			reply, err := conn.Receive()
			if strings.HasPrefix(reply, "-") {
				return errors.New(reply)
			}
			return err
		}
	}
}

// httpDoor has a connection for each caller and no goroutines, as redisDoor. The callers share the processors with the nodes.
func httpDoor(t *testing.T, address string, value []byte) door {
	return func() func(bool, string) error {
		conn := dial(t, address)
		in := bufio.NewReader(conn)
		return func(put bool, key string) error {
			method, body := "GET", value[:0]
			if put {
				method, body = "PUT", value
			}
			if _, err := fmt.Fprintf(conn, "%s /v1/kv/default/%s HTTP/1.1\r\nHost: %s\r\nContent-Length: %d\r\n\r\n%s", method, key, address, len(body), body); err != nil {
				return err
			}
			reply, err := http.ReadResponse(in, nil)
			if err != nil {
				return err
			}
			if _, err = io.Copy(io.Discard, reply.Body); reply.StatusCode != http.StatusOK {
				return errors.New(reply.Status)
			}
			return err
		}
	}
}
