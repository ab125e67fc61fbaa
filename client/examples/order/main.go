// Order stores an order with all its lines, or nothing of it.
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

// place needs to read nothing, so it uses Commit. The condition keeps an order from being placed twice.
func place(ctx context.Context, c *client.Client, order, customer string, articles ...string) error {
	ops := []client.Operation{{Key: []byte("order/" + order), Value: []byte(customer), If: client.IfAbsent()}}
	for i, article := range articles {
		ops = append(ops, client.Operation{Key: fmt.Appendf(nil, "order/%s/line/%03d", order, i+1), Value: []byte(article)})
	}
	_, err := c.Commit(ctx, ops)
	return err
}

func main() {
	ctx := context.Background()
	c, err := client.New(ctx, strings.Split(cmp.Or(os.Getenv("KVCTL_ENDPOINTS"), "127.0.0.1:7400"), ","), client.WithNamespace("playground"))
	if err != nil {
		log.Fatal(err)
	}
	defer c.Close()

	order := fmt.Sprint(time.Now().UnixMilli())
	if err := place(ctx, c, order, "zoe", "lamp", "bulb"); err != nil {
		log.Fatal(err)
	}
	if err := place(ctx, c, order, "bob", "sofa", "table", "chair"); errors.Is(err, client.ErrConflict) {
		fmt.Println("the second order has the same number: none of its lines was stored")
	} else {
		log.Fatal("the second order: ", err)
	}
	for line, err := range c.Scan(ctx, client.Range{Prefix: []byte("order/" + order + "/line/")}) {
		if err != nil {
			log.Fatal(err)
		}
		fmt.Printf("%s\n", line.Value)
	}
}
