package main

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"net/http"

	goredis "github.com/redis/go-redis/v9"
)

// portStore reads and writes single records of the default namespace, at a port of one node.
type portStore struct {
	noScan
	read  func(ctx context.Context, key []byte) error
	write func(ctx context.Context, key, value []byte) error
	close func()
}

func (s portStore) Read(ctx context.Context, key []byte) error { return s.read(ctx, key) }

func (s portStore) Write(ctx context.Context, key, value []byte) error {
	return s.write(ctx, key, value)
}

func (portStore) Load(context.Context, [][]byte, [][]byte) error { return errors.ErrUnsupported }

// redisPortStore has a connection for each caller.
func redisPortStore(k *kvasir, node int) portStore {
	useDefault := func(ctx context.Context, conn *goredis.Conn) error { return conn.Do(ctx, "select", "default").Err() }
	c := goredis.NewClient(&goredis.Options{Addr: address(k.redisPort(node)), PoolSize: threadsPerNode, ReadTimeout: opTimeout, OnConnect: useDefault})
	return portStore{
		read:  redisStore{client: c}.Read,
		write: func(ctx context.Context, key, value []byte) error { return c.Set(ctx, string(key), value, 0).Err() },
		close: func() { c.Close() },
	}
}

// httpPortStore has a connection for each caller.
func httpPortStore(k *kvasir, node int) portStore {
	transport := &http.Transport{MaxIdleConnsPerHost: threadsPerNode, DisableCompression: true}
	send := func(ctx context.Context, method string, key, value []byte) error {
		req, err := http.NewRequestWithContext(ctx, method, fmt.Sprintf("http://%s/v1/kv/default/%s", address(k.redisPort(node)+1), key), bytes.NewReader(value))
		if err != nil {
			return err
		}
		resp, err := transport.RoundTrip(req)
		if err != nil {
			return err
		}
		defer resp.Body.Close()
		if _, err = io.Copy(io.Discard, resp.Body); resp.StatusCode != http.StatusOK {
			return errors.New(resp.Status)
		}
		return err
	}
	return portStore{
		read:  func(ctx context.Context, key []byte) error { return send(ctx, http.MethodGet, key, nil) },
		write: func(ctx context.Context, key, value []byte) error { return send(ctx, http.MethodPut, key, value) },
		close: transport.CloseIdleConnections,
	}
}
