// Outcome makes a payment that happens once, even if the answer is lost and the program does not know whether it was made.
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

// pay adds to a balance. The client library repeats a request by itself, until ctx ends. If the outcome is unknown even then, the same
// payment can be made again, also by another program: its identifier and the time of the first attempt make it count once.
func pay(ctx context.Context, c *client.Client, account string, amount int64, payment string, first time.Time) (int64, error) {
	balance, err := c.Increment(ctx, []byte("balance/"+account), amount, client.RequestID(payment, first))
	return balance.Value, err
}

func main() {
	ctx := context.Background()
	c, err := client.New(ctx, strings.Split(cmp.Or(os.Getenv("KVCTL_ENDPOINTS"), "127.0.0.1:7400"), ","), client.WithNamespace("playground"))
	if err != nil {
		log.Fatal(err)
	}
	defer c.Close()
	if _, err := c.Delete(ctx, []byte("balance/ann")); err != nil {
		log.Fatal(err)
	}

	first := time.Now()
	for attempt := 1; ; attempt++ {
		balance, err := pay(ctx, c, "ann", 50, "payment-4711", first)
		if attempt == 1 && err == nil {
			err = client.ErrOutcomeUnknown // as if the answer was lost
		}
		if errors.Is(err, client.ErrOutcomeUnknown) {
			fmt.Println("the outcome is unknown: again")
			continue
		}
		if err != nil {
			log.Fatal(err)
		}
		fmt.Println("the balance is", balance)
		return
	}
}
