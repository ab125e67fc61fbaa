// Counter counts visits from several places at once, and loses none.
//
// It uses the namespace playground of kvctl dev, which is conditional.
package main

import (
	"cmp"
	"context"
	"fmt"
	"log"
	"os"
	"strings"
	"sync"

	"github.com/kvasirdb/kvasir/client"
)

func main() {
	ctx := context.Background()
	c, err := client.New(ctx, strings.Split(cmp.Or(os.Getenv("KVCTL_ENDPOINTS"), "127.0.0.1:7400"), ","), client.WithNamespace("playground"))
	if err != nil {
		log.Fatal(err)
	}
	defer c.Close()

	visits := []byte("visits")
	if _, err := c.Delete(ctx, visits); err != nil {
		log.Fatal(err)
	}
	var visitors sync.WaitGroup
	for range 10 {
		visitors.Go(func() {
			for range 5 {
				if _, err := c.Increment(ctx, visits, 1); err != nil {
					log.Fatal(err)
				}
			}
		})
	}
	visitors.Wait()
	total, err := c.Increment(ctx, visits, 0)
	if err != nil {
		log.Fatal(err)
	}
	fmt.Println(total.Value, "visits")
}
