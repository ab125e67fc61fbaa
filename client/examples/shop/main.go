// Shop sells lamps to many buyers at once, and never more than there are.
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
	"strconv"
	"strings"
	"sync"
	"sync/atomic"

	"github.com/kvasirdb/kvasir/client"
)

var errSoldOut = errors.New("sold out")

// buy takes a piece out of the stock. Update calls the function again if somebody else was faster.
func buy(ctx context.Context, c *client.Client, stock []byte) error {
	_, err := c.Update(ctx, stock, func(old []byte) ([]byte, error) {
		left, err := strconv.Atoi(string(old))
		if err != nil {
			return nil, err
		}
		if left == 0 {
			return nil, errSoldOut
		}
		return strconv.AppendInt(nil, int64(left-1), 10), nil
	})
	return err
}

func main() {
	ctx := context.Background()
	c, err := client.New(ctx, strings.Split(cmp.Or(os.Getenv("KVCTL_ENDPOINTS"), "127.0.0.1:7400"), ","), client.WithNamespace("playground"))
	if err != nil {
		log.Fatal(err)
	}
	defer c.Close()

	stock := []byte("stock/lamp")
	if _, err := c.Put(ctx, stock, []byte("7")); err != nil {
		log.Fatal(err)
	}
	var buyers sync.WaitGroup
	var sold, late atomic.Int64
	for range 20 {
		buyers.Go(func() {
			switch err := buy(ctx, c, stock); {
			case err == nil:
				sold.Add(1)
			case errors.Is(err, errSoldOut):
				late.Add(1)
			default:
				log.Fatal(err)
			}
		})
	}
	buyers.Wait()
	fmt.Println(sold.Load(), "lamps sold,", late.Load(), "buyers came too late")
}
