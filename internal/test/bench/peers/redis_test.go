package main

import (
	"context"
	"errors"
	"os"
	"testing"
	"time"

	goredis "github.com/redis/go-redis/v9"
)

// TestGoRedis uses a node of Kvasir as programs use Redis with go-redis, in version 3 of the protocol. make test-redis runs it.
func TestGoRedis(t *testing.T) {
	address := os.Getenv("KVASIR_REDIS_ADDRESS")
	if address == "" {
		t.Skip("make test-redis runs it")
	}
	ctx, cancel := context.WithTimeout(t.Context(), 30*time.Second)
	defer cancel()
	r := goredis.NewClient(&goredis.Options{Addr: address, DB: 1})
	defer r.Close()
	check := func(what string, got, want any, err error) {
		t.Helper()
		if err != nil || got != want {
			t.Errorf("%s: %v, %v; want %v", what, got, err, want)
		}
	}
	status, err := r.Set(ctx, "go:a", "x", time.Hour).Result()
	check("set", status, "OK", err)
	value, err := r.Get(ctx, "go:a").Result()
	check("get", value, "x", err)
	if _, err := r.Get(ctx, "go:none").Result(); !errors.Is(err, goredis.Nil) {
		t.Errorf("get of a key without a value: %v", err)
	}
	left, err := r.TTL(ctx, "go:a").Result()
	check("ttl", left, time.Hour, err)
	n, err := r.Incr(ctx, "go:n").Result()
	check("incr", n, int64(1), err)
	sum, err := r.IncrByFloat(ctx, "go:f", 1.5).Result()
	check("incrbyfloat", sum, 1.5, err)
	taken, err := r.SetNX(ctx, "go:lock", "me", time.Minute).Result()
	check("lock", taken, true, err)
	taken, err = r.SetNX(ctx, "go:lock", "you", time.Minute).Result()
	check("second lock", taken, false, err)
	results, err := r.Pipelined(ctx, func(p goredis.Pipeliner) error {
		p.Set(ctx, "go:b", 1, 0)
		p.IncrBy(ctx, "go:b", 2)
		p.Get(ctx, "go:b")
		return nil
	})
	check("pipeline", results[2].(*goredis.StringCmd).Val(), "3", err)
	found := 0
	for scan := r.Scan(ctx, 0, "go:*", 2).Iterator(); scan.Next(ctx); {
		found++
	}
	check("scan", found, 5, nil)
	err = r.Watch(ctx, func(tx *goredis.Tx) error {
		_, err := tx.TxPipelined(ctx, func(p goredis.Pipeliner) error {
			p.Set(ctx, "go:from", 70, 0)
			return p.IncrBy(ctx, "go:to", 30).Err()
		})
		return err
	}, "go:from", "go:to")
	check("transaction", r.Get(ctx, "go:to").Val(), "30", err)
	both, err := goredis.NewScript("return redis.call('get', KEYS[1]) + redis.call('get', KEYS[2])").Run(ctx, r, []string{"go:from", "go:to"}).Int()
	check("script", both, 100, err)
	listener := r.Subscribe(ctx, "go:news")
	defer listener.Close()
	_, err = listener.Receive(ctx)
	check("subscribe", r.Publish(ctx, "go:news", "x").Val(), int64(1), errors.Join(err, listener.Ping(ctx)))
	message, err := listener.ReceiveMessage(ctx)
	check("message", message != nil && message.Payload == "x", true, err)
}
