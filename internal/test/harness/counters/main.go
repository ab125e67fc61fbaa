// Command counters is an application of the Go client, for tests that run it inside a container network. It counts keys up, reads them,
// and repeats nothing. Each line of its input sets the number of reads for each write, and is answered with a report in JSON.
//
//	counters AUTHORITY TOKEN ENDPOINT...
package main

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"log"
	"math/rand/v2"
	"os"
	"strconv"
	"sync"
	"sync/atomic"
	"time"

	"github.com/kvasirdb/kvasir/client"
)

const writers, keys = 4, 500

// report covers the time since the last one, and a read of every key.
type report struct {
	Succeeded       int
	Failed, Missing []string
}

type counters struct {
	client       *client.Client
	reads        atomic.Int64
	acknowledged [keys]atomic.Int64
	mu           struct {
		sync.Mutex
		report
	}
}

func main() {
	cl, err := client.New(context.Background(), os.Args[3:], client.WithTLSFiles("", "", os.Args[1]), client.WithToken(os.Args[2]))
	if err != nil {
		log.Fatal(err)
	}
	c := &counters{client: cl}
	for writer := range writers {
		go c.run(writer)
	}
	for reads := int64(0); ; c.reads.Store(reads) {
		if _, err := fmt.Scan(&reads); err != nil {
			return
		}
		for key := range keys {
			c.read(key)
		}
		c.mu.Lock()
		taken := c.mu.report
		c.mu.report = report{}
		c.mu.Unlock()
		if err := json.NewEncoder(os.Stdout).Encode(taken); err != nil {
			log.Fatal(err)
		}
	}
}

func (c *counters) run(writer int) {
	for now := range time.Tick(100 * time.Millisecond) {
		key := writer + writers*rand.IntN(keys/writers)
		if _, err := c.client.Put(context.Background(), fmt.Append(nil, "counter", key), fmt.Append(nil, now.UnixMilli())); c.note(err) {
			c.acknowledged[key].Store(now.UnixMilli())
		}
		var reading sync.WaitGroup
		for range max(1, c.reads.Load()) {
			reading.Go(func() { c.read(rand.IntN(keys)) })
		}
		reading.Wait()
	}
}

func (c *counters) read(key int) {
	least := c.acknowledged[key].Load()
	v, err := c.client.Get(context.Background(), fmt.Append(nil, "counter", key))
	if errors.Is(err, client.ErrNotFound) {
		err = nil
	}
	if n, _ := strconv.ParseInt(string(v.Value), 10, 64); c.note(err) && n < least {
		c.mu.Lock()
		defer c.mu.Unlock()
		c.mu.Missing = append(c.mu.Missing, fmt.Sprintf("counter%d is %d, and %d was acknowledged", key, n, least))
	}
}

// note counts a request, and reports whether it has succeeded.
func (c *counters) note(err error) bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	if err != nil {
		c.mu.Failed = append(c.mu.Failed, time.Now().Format("15:04:05.000 ")+err.Error())
		return false
	}
	c.mu.Succeeded++
	return true
}
