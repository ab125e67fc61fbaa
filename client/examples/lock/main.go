// Lock shows why the holder of a lock passes on its token: a program that was stopped for too long still believes that it holds the
// lock.
//
// It uses the namespace playground of kvctl dev, which is conditional.
package main

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"log"
	"os"
	"strings"
	"time"

	"github.com/kvasirdb/kvasir/client"
)

// printer is what the lock protects. It refuses everybody who comes after a later holder.
type printer struct{ latest uint64 }

func (p *printer) print(token uint64, text string) {
	if token < p.latest {
		fmt.Println("refused:", text)
		return
	}
	p.latest = token
	fmt.Println("printed:", text)
}

func main() {
	ctx := context.Background()
	c, err := client.New(ctx, strings.Split(cmp.Or(os.Getenv("KVCTL_ENDPOINTS"), "127.0.0.1:7400"), ","), client.WithNamespace("playground"))
	if err != nil {
		log.Fatal(err)
	}
	defer c.Close()

	first, err := c.Lock(ctx, []byte("lock/printer"), time.Second)
	if err != nil {
		log.Fatal(err)
	}
	// The first holder does not renew the lock, as if its machine was suspended. So the second one gets it.
	second, err := c.Lock(ctx, []byte("lock/printer"), 10*time.Second)
	if err != nil {
		log.Fatal(err)
	}
	keeping, stop := context.WithCancel(ctx)
	go func() {
		if err := second.Keep(keeping); err != nil { // it renews the lock until stop
			log.Fatal("the lock is lost: ", err)
		}
	}()

	var p printer
	p.print(second.Token(), "the report of the second program")
	p.print(first.Token(), "the report of the first program")

	stop()
	if err := second.Release(ctx); err != nil {
		log.Fatal(err)
	}
	if err := first.Release(ctx); errors.Is(err, client.ErrConflict) {
		fmt.Println("the first program had lost the lock")
	}
}
