// Command goclient uses the cluster client of go-redis: see the type library in ../libraries_test.go. It is a module of its own, so that
// Kvasir does not depend on go-redis.
//
// usage: goclient PORT...
package main

import (
	"bufio"
	"context"
	"fmt"
	"os"
	"strings"
	"sync"

	"github.com/redis/go-redis/v9"
)

func main() {
	var addresses []string
	for _, port := range os.Args[1:] {
		addresses = append(addresses, "127.0.0.1:"+port)
	}
	client := redis.NewUniversalClient(&redis.UniversalOptions{Addrs: addresses}).(*redis.ClusterClient)
	for lines := bufio.NewScanner(os.Stdin); lines.Scan(); {
		words := strings.Fields(lines.Text())
		if found, err := serve(context.Background(), client, words[0], words[1:]); err != nil {
			fmt.Println("error:", err)
		} else {
			fmt.Println(strings.Join(found, " "))
		}
	}
}

func serve(ctx context.Context, client *redis.ClusterClient, request string, keys []string) (found []string, err error) {
	if request == "scan" {
		return scan(ctx, client, keys[0])
	}
	for _, key := range keys {
		value := key
		if request == "set" {
			err = client.Set(ctx, key, value, 0).Err()
		} else {
			value, err = client.Get(ctx, key).Result()
		}
		if err != nil {
			return nil, err
		}
		found = append(found, value)
	}
	return found, nil
}

func scan(ctx context.Context, client *redis.ClusterClient, pattern string) (found []string, err error) {
	var mu sync.Mutex
	err = client.ForEachMaster(ctx, func(ctx context.Context, master *redis.Client) error {
		keys := master.Scan(ctx, 0, pattern, 100).Iterator()
		for keys.Next(ctx) {
			mu.Lock()
			found = append(found, keys.Val())
			mu.Unlock()
		}
		return keys.Err()
	})
	return found, err
}
