// Transfer moves money between two accounts from many goroutines. None is made or lost, and no account is overdrawn.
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

	"github.com/kvasirdb/kvasir/client"
)

var errTooLittle = errors.New("too little money")

// transfer reads both accounts and writes both. Transaction calls the function again if somebody else was faster.
func transfer(ctx context.Context, c *client.Client, from, to []byte, amount int) error {
	return c.Transaction(ctx, func(tx *client.Transaction) error {
		accounts, err := tx.GetAll(ctx, from, to)
		if err != nil {
			return err
		}
		has, err := strconv.Atoi(string(accounts[0].Value))
		gets, err2 := strconv.Atoi(string(accounts[1].Value))
		if err := cmp.Or(err, err2); err != nil {
			return err
		}
		if has < amount {
			return errTooLittle
		}
		tx.Put(from, []byte(strconv.Itoa(has-amount)))
		tx.Put(to, []byte(strconv.Itoa(gets+amount)))
		return nil
	})
}

func main() {
	ctx := context.Background()
	c, err := client.New(ctx, strings.Split(cmp.Or(os.Getenv("KVCTL_ENDPOINTS"), "127.0.0.1:7400"), ","), client.WithNamespace("playground"))
	if err != nil {
		log.Fatal(err)
	}
	defer c.Close()

	zoe, bob := []byte("account/zoe"), []byte("account/bob")
	if _, err := c.Commit(ctx, []client.Operation{{Key: zoe, Value: []byte("100")}, {Key: bob, Value: []byte("0")}}); err != nil {
		log.Fatal(err)
	}
	var transfers sync.WaitGroup
	for range 5 {
		transfers.Go(func() {
			if err := transfer(ctx, c, zoe, bob, 30); err != nil && !errors.Is(err, errTooLittle) {
				log.Fatal(err)
			}
		})
	}
	transfers.Wait()
	accounts, err := c.GetAll(ctx, [][]byte{zoe, bob})
	if err != nil {
		log.Fatal(err)
	}
	fmt.Printf("zoe has %s, bob has %s\n", accounts[0].Value, accounts[1].Value)
}
