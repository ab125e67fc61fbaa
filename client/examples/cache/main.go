// Cache keeps all prices in memory. Looking one up takes no request, and a change by any program arrives within milliseconds.
//
// It uses the namespace playground of kvctl dev, which has a feed.
package main

import (
	"cmp"
	"context"
	"fmt"
	"log"
	"os"
	"strings"

	"github.com/kvasirdb/kvasir/client"
)

func main() {
	ctx := context.Background()
	c, err := client.New(ctx, strings.Split(cmp.Or(os.Getenv("KVCTL_ENDPOINTS"), "127.0.0.1:7400"), ","), client.WithNamespace("playground"))
	if err != nil {
		log.Fatal(err)
	}
	defer c.Close()
	lamp, bulb := []byte("price/lamp"), []byte("price/bulb")
	must(c.Put(ctx, lamp, []byte("30")))
	must(c.Put(ctx, bulb, []byte("2")))

	// The mirror has all prices when this returns. It stays right when nodes fail, and after the program was cut off for a long time.
	prices, err := c.Mirror(ctx, client.Range{Prefix: []byte("price/")})
	if err != nil {
		log.Fatal(err)
	}
	defer prices.Close()
	for price := range prices.All() {
		fmt.Printf("%s is %s\n", price.Key, price.Value)
	}

	// Another program could do this.
	must(c.Put(ctx, lamp, []byte("25")))
	must(c.Delete(ctx, bulb))

	// A cache needs no loop. This one waits for both changes.
	for range prices.Changes(ctx) {
		price, _ := prices.Get(lamp)
		if _, sold := prices.Get(bulb); !sold && string(price.Value) == "25" {
			fmt.Println("the lamp now costs 25, and the bulb is gone")
			return
		}
	}
	log.Fatal(prices.Err()) // for example, the feed was turned off
}

func must(_ client.Receipt, err error) {
	if err != nil {
		log.Fatal(err)
	}
}
