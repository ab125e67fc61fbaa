package main

import (
	"context"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strconv"
	"strings"

	"github.com/redis/go-redis/v9"

	"github.com/kvasirdb/kvasir/internal/cli/bench/ycsb"
	"github.com/kvasirdb/kvasir/internal/test/harness/loopback"
)

// redisCluster is a Redis Cluster in which each master has two replicas, and every server syncs its log before it replies. A master does not
// wait for its replicas. The processes of node i are i, i+nodes and i+2*nodes.
type redisCluster struct {
	place
	fleet
	nodes     int
	addresses []string
}

func (r *redisCluster) start(ctx context.Context) error {
	servers := replicas * r.nodes
	first := loopback.Base(nil, 2*servers)
	for i := range servers {
		name := fmt.Sprint("redis", i+1)
		dir := filepath.Join(r.dir, name)
		if err := os.Mkdir(dir, 0o700); err != nil {
			return err
		}
		r.addresses = append(r.addresses, address(first+i))
		err := r.launch(r.dir, name, redisServer, "--bind", "127.0.0.1", "--port", strconv.Itoa(first+i), "--dir", dir, "--save", "",
			"--cluster-enabled", "yes", "--cluster-port", strconv.Itoa(first+servers+i), "--appendonly", "yes", "--appendfsync", "always", "--repl-diskless-sync-delay", "0")
		if err != nil {
			return err
		}
	}
	if err := r.awaitAll(ctx, "cluster_state", "cluster", "info"); err != nil {
		return err
	}
	args := append([]string{"--cluster", "create"}, r.addresses...)
	if out, err := exec.CommandContext(ctx, "redis-cli", append(args, "--cluster-replicas", strconv.Itoa(replicas-1), "--cluster-yes")...).CombinedOutput(); err != nil {
		return fmt.Errorf("redis-cli --cluster create: %w\n%s", err, lastLines(string(out)))
	}
	return r.awaitAll(ctx, "cluster_state:ok", "cluster", "info")
}

// awaitAll returns when the reply of each server to a command has some text.
func (r *redisCluster) awaitAll(ctx context.Context, text string, command ...any) (err error) {
	for _, a := range r.addresses {
		c := redis.NewClient(&redis.Options{Addr: a})
		err = errors.Join(err, r.ready(ctx, func(ctx context.Context) error {
			reply, err := c.Do(ctx, command...).Text()
			if err == nil && !strings.Contains(reply, text) {
				return fmt.Errorf("%s does not say %s", a, text)
			}
			return err
		}), c.Close())
	}
	return err
}

func (*redisCluster) stores() []ycsb.Store { return nil }
