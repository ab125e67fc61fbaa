// Command goclients uses a Go library in Sentinel mode: see the type library in ../libraries_test.go. It is a module of its own, so that
// Kvasir does not depend on the libraries.
//
// usage: goclients LIBRARY master|replica PORT...
package main

import (
	"bufio"
	"context"
	"fmt"
	"log"
	"net"
	"os"
	"time"

	"github.com/FZambia/sentinel"
	redis8 "github.com/go-redis/redis/v8"
	redigo "github.com/gomodule/redigo/redis"
	"github.com/mediocregopher/radix/v4"
	"github.com/redis/go-redis/v9"
	"github.com/redis/rueidis"
	"github.com/valkey-io/valkey-go"
	redis5 "gopkg.in/redis.v5"
)

const (
	masterName = "mymaster"
	timeout    = time.Second
)

// client sets a key at the master, or gets it from a replica.
type client struct {
	set, get func(ctx context.Context, key string) (string, error)
}

var libraries = map[string]func(sentinels []string, replica bool) (client, error){
	"go-redis": goRedis, "go-redis-cluster": goRedisCluster, "go-redis-8": goRedis8, "go-redis-5": goRedis5,
	"rueidis": withRueidis, "valkey-go": withValkey, "radix": withRadix, "redigo": withRedigo,
}

func main() {
	var sentinels []string
	for _, port := range os.Args[3:] {
		sentinels = append(sentinels, net.JoinHostPort("127.0.0.1", port))
	}
	replica := os.Args[2] == "replica"
	c, err := libraries[os.Args[1]](sentinels, replica)
	if err != nil {
		log.Fatal(err)
	}
	request := c.set
	if replica {
		request = c.get
	}
	for keys := bufio.NewScanner(os.Stdin); keys.Scan(); {
		if reply, err := request(context.Background(), keys.Text()); err != nil {
			fmt.Printf("%q\n", err)
		} else {
			fmt.Println(reply)
		}
	}
}

// failoverOptions has the options that the manual recommends. go-redis keeps the Sentinel that answers first, so it gets only the master's,
// which is the worst case, and discovers the others.
func failoverOptions(sentinels []string, replica bool) *redis.FailoverOptions {
	return &redis.FailoverOptions{MasterName: masterName, SentinelAddrs: sentinels[:1], ReplicaOnly: replica, ReadTimeout: timeout, MaxRetries: -1}
}

func goRedis(sentinels []string, replica bool) (client, error) {
	c := redis.NewFailoverClient(failoverOptions(sentinels, replica))
	return client{
		set: func(ctx context.Context, key string) (string, error) { return c.Set(ctx, key, 1, 0).Result() },
		get: func(ctx context.Context, key string) (string, error) { return c.Get(ctx, key).Result() },
	}, nil
}

// goRedisCluster reloads the state after an error. If its Sentinel fails with the master, the library would do that only once a minute.
func goRedisCluster(sentinels []string, replica bool) (client, error) {
	c := redis.NewFailoverClusterClient(failoverOptions(sentinels, replica))
	result := func(ctx context.Context, reply string, err error) (string, error) {
		if err != nil {
			c.ReloadState(ctx)
		}
		return reply, err
	}
	return client{
		set: func(ctx context.Context, key string) (string, error) {
			reply, err := c.Set(ctx, key, 1, 0).Result()
			return result(ctx, reply, err)
		},
		get: func(ctx context.Context, key string) (string, error) {
			reply, err := c.Get(ctx, key).Result()
			return result(ctx, reply, err)
		},
	}, nil
}

func goRedis8(sentinels []string, replica bool) (client, error) {
	c := redis8.NewFailoverClient(&redis8.FailoverOptions{
		MasterName: masterName, SentinelAddrs: sentinels, SlaveOnly: replica, ReadTimeout: timeout, MaxRetries: -1,
	})
	return client{
		set: func(ctx context.Context, key string) (string, error) { return c.Set(ctx, key, 1, 0).Result() },
		get: func(ctx context.Context, key string) (string, error) { return c.Get(ctx, key).Result() },
	}, nil
}

func goRedis5(sentinels []string, _ bool) (client, error) {
	c := redis5.NewFailoverClient(&redis5.FailoverOptions{MasterName: masterName, SentinelAddrs: sentinels, ReadTimeout: timeout})
	return client{set: func(_ context.Context, key string) (string, error) { return c.Set(key, 1, 0).Result() }}, nil
}

// withRueidis sets KeepAlive, without which the library does not ping its Sentinel, and never notices that it hangs.
func withRueidis(sentinels []string, replica bool) (client, error) {
	dialer := net.Dialer{Timeout: timeout, KeepAlive: timeout}
	c, err := rueidis.NewClient(rueidis.ClientOption{
		InitAddress: sentinels, ReplicaOnly: replica, Dialer: dialer, ConnWriteTimeout: timeout,
		Sentinel: rueidis.SentinelOption{MasterSet: masterName, Dialer: dialer},
	})
	return client{
		set: func(ctx context.Context, key string) (string, error) {
			return c.Do(ctx, c.B().Set().Key(key).Value("1").Build()).ToString()
		},
		get: func(ctx context.Context, key string) (string, error) {
			return c.Do(ctx, c.B().Get().Key(key).Build()).ToString()
		},
	}, err
}

func withValkey(sentinels []string, replica bool) (client, error) {
	dialer := net.Dialer{Timeout: timeout, KeepAlive: timeout}
	c, err := valkey.NewClient(valkey.ClientOption{
		InitAddress: sentinels, ReplicaOnly: replica, Dialer: dialer, ConnWriteTimeout: timeout,
		Sentinel: valkey.SentinelOption{MasterSet: masterName, Dialer: dialer},
	})
	return client{
		set: func(ctx context.Context, key string) (string, error) {
			return c.Do(ctx, c.B().Set().Key(key).Value("1").Build()).ToString()
		},
		get: func(ctx context.Context, key string) (string, error) {
			return c.Do(ctx, c.B().Get().Key(key).Build()).ToString()
		},
	}, err
}

// dialAndGreet lets radix pass over a hung Sentinel. It picks one at random, and tends to pick the same one again.
func dialAndGreet(ctx context.Context, network, address string) (radix.Conn, error) {
	ctx, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()
	return radix.Dialer{Protocol: "2"}.Dial(ctx, network, address) // it sends HELLO
}

// withRadix shares no connections. On a shared one, a request ignores its deadline while an earlier request waits for a hung server.
func withRadix(sentinels []string, _ bool) (client, error) {
	config := radix.SentinelConfig{PoolConfig: radix.PoolConfig{PingInterval: -1}, SentinelDialer: radix.Dialer{CustomConn: dialAndGreet}}
	c, err := config.New(context.Background(), masterName, sentinels)
	send := func(ctx context.Context, do func(context.Context, radix.Action) error, command string, args ...string) (reply string, err error) {
		ctx, cancel := context.WithTimeout(ctx, timeout)
		defer cancel()
		err = do(ctx, radix.WithConn("", func(ctx context.Context, conn radix.Conn) error {
			return conn.Do(ctx, radix.Cmd(&reply, command, args...))
		}))
		return reply, err
	}
	return client{
		set: func(ctx context.Context, key string) (string, error) { return send(ctx, c.Do, "SET", key, "1") },
		get: func(ctx context.Context, key string) (string, error) { return send(ctx, c.DoSecondary, "GET", key) },
	}, err
}

func withRedigo(sentinels []string, replica bool) (client, error) {
	dial := func(address string) (redigo.Conn, error) {
		return redigo.Dial("tcp", address, redigo.DialConnectTimeout(timeout), redigo.DialReadTimeout(timeout))
	}
	s := &sentinel.Sentinel{Addrs: sentinels, MasterName: masterName, Dial: dial}
	find := s.MasterAddr
	if replica {
		find = func() (string, error) {
			replicas, err := s.Slaves()
			if len(replicas) == 0 {
				return "", fmt.Errorf("no replica: %w", err)
			}
			return replicas[0].Addr(), nil
		}
	}
	pool := &redigo.Pool{MaxIdle: 1, Dial: func() (redigo.Conn, error) {
		address, err := find()
		if err != nil {
			return nil, err
		}
		return dial(address)
	}}
	send := func(command string, args ...any) (string, error) {
		conn := pool.Get()
		defer conn.Close()
		return redigo.String(conn.Do(command, args...))
	}
	return client{
		set: func(_ context.Context, key string) (string, error) { return send("SET", key, 1) },
		get: func(_ context.Context, key string) (string, error) { return send("GET", key) },
	}, nil
}
