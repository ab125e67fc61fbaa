// Signup gives a unique name to an account. There is never a name without its account, nor an account without a name.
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

	"github.com/kvasirdb/kvasir/client"
)

// signUp stores the name and the account together, if both are free.
func signUp(ctx context.Context, c *client.Client, name, account string) error {
	_, err := c.Commit(ctx, []client.Operation{
		{Key: []byte("name/" + name), Value: []byte(account), If: client.IfAbsent()},
		{Key: []byte("user/" + account), Value: []byte(name), If: client.IfAbsent()},
	})
	if e, ok := errors.AsType[*client.Error](err); ok && errors.Is(err, client.ErrConflict) {
		if e.Present == nil { // it was deleted after the refusal
			fmt.Printf("%s was taken a moment ago: try again\n", e.Key)
			return nil
		}
		fmt.Printf("%s is taken: it has %s\n", e.Key, e.Present.Value)
		return nil
	}
	return err
}

func main() {
	ctx := context.Background()
	c, err := client.New(ctx, strings.Split(cmp.Or(os.Getenv("KVCTL_ENDPOINTS"), "127.0.0.1:7400"), ","), client.WithNamespace("playground"))
	if err != nil {
		log.Fatal(err)
	}
	defer c.Close()

	for _, account := range []string{"4711", "4712"} {
		if err := signUp(ctx, c, "zoe", account); err != nil {
			log.Fatal(err)
		}
	}
	if _, err := c.Get(ctx, []byte("user/4712")); errors.Is(err, client.ErrNotFound) {
		fmt.Println("user/4712 was not stored")
	}
}
