package main

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"net"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"
	"time"

	goredis "github.com/redis/go-redis/v9"

	"github.com/kvasirdb/kvasir/client"
	"github.com/kvasirdb/kvasir/internal/core/topology"
	"github.com/kvasirdb/kvasir/internal/test/harness/loopback"
)

// fault is what happens to Redis' primary, or to the node that runs the rounds.
type fault string

const (
	killed   fault = "killed"
	paused   fault = "paused"
	replaced fault = "replaced"

	faultLasts = 6 * time.Second
)

// failing is a store for job queues.
type failing interface {
	prepare(context.Context) error
	// route returns the addresses that a new connection should try.
	route(context.Context) []string
	suffer(context.Context, fault) error
}

func pause(ctx context.Context, pid int) error {
	return errors.Join(syscall.Kill(pid, syscall.SIGSTOP), rest(ctx, faultLasts), syscall.Kill(pid, syscall.SIGCONT))
}

func (k *kvasir) prepare(ctx context.Context) error {
	return errors.Join(k.command(ctx, "namespace", "create", "redis", "--redis", "--database-0"), rest(ctx, time.Second))
}

func (k *kvasir) route(context.Context) []string {
	return topology.Convert(rand.Perm(replicas+1), func(node int) string { return address(k.redisPort(node)) })
}

func (k *kvasir) suffer(ctx context.Context, f fault) error {
	r, err := k.client.Put(ctx, []byte("probe"), nil, client.Namespace("redis"))
	if err != nil {
		return err
	}
	node := r.Coordinator
	switch f {
	case paused:
		return pause(ctx, k.procs[slices.IndexFunc(k.procs, func(s server) bool { return s.name == node })].pid)
	case killed:
		return errors.Join(k.kvctl(ctx, "kill", node), rest(ctx, faultLasts), k.kvctl(ctx, "start", node), k.readProcesses())
	}
	spare, err := k.add(ctx, strings.Replace(node, "node", "z", 1))
	k.endpoint, k.procs = address(k.port+10*replicas), slices.DeleteFunc(k.procs, func(s server) bool { return s.name == node })
	return errors.Join(err, k.kvctl(ctx, "kill", node), rest(ctx, faultLasts), k.command(ctx, "node", "replace", node, spare, "--yes", "--wait"))
}

// prepare starts three Sentinels, which give a primary up after 2 s.
func (r *redisPrimary) prepare(ctx context.Context) error {
	r.sentinelPort = loopback.Base(nil, replicas)
	for i := range replicas {
		name := fmt.Sprint("sentinel", i+1)
		settings := fmt.Appendf(nil, "bind 127.0.0.1\nport %d\nsentinel monitor jobs 127.0.0.1 %d 2\nsentinel down-after-milliseconds jobs 2000\nsentinel failover-timeout jobs 5000\n", r.sentinelPort+i, r.port)
		if err := errors.Join(os.WriteFile(filepath.Join(r.dir, name), settings, 0o600), r.launch(r.dir, name, redisServer, name, "--sentinel")); err != nil {
			return err
		}
	}
	return rest(ctx, 3*time.Second) // until they know each other
}

func (r *redisPrimary) route(ctx context.Context) []string {
	sentinel := goredis.NewSentinelClient(&goredis.Options{Addr: address(r.sentinelPort)})
	defer sentinel.Close()
	return []string{strings.Join(sentinel.GetMasterAddrByName(ctx, "jobs").Val(), ":")}
}

func (r *redisPrimary) suffer(ctx context.Context, f fault) error {
	_, port, _ := net.SplitHostPort(r.route(ctx)[0])
	i := slices.IndexFunc(r.procs, func(p *proc) bool { return strings.Contains(p.cmd.String(), "--port "+port+" ") })
	if i < 0 {
		return errors.New("the Sentinels name no primary")
	}
	p := r.procs[i]
	if f == paused {
		return pause(ctx, p.cmd.Process.Pid)
	}
	err := errors.Join(p.cmd.Process.Kill(), rest(ctx, faultLasts))
	if r.procs = slices.Delete(r.procs, i, i+1); f == replaced {
		err = errors.Join(err, os.RemoveAll(filepath.Join(r.dir, p.name)), os.Mkdir(filepath.Join(r.dir, p.name), 0o700))
	}
	host, primary, _ := net.SplitHostPort(r.route(ctx)[0])
	if primary == port { // there was no failover
		host, primary = "no", "one"
	}
	return errors.Join(err, r.launch(r.dir, p.name, redisServer, append(p.cmd.Args[1:], "--replicaof", host, primary)...))
}

// balancer is a TCP load balancer. It counts the connections that a server has ended while it owed a reply.
type balancer struct{ cutOff atomic.Int64 }

func (b *balancer) start(ctx context.Context, running *sync.WaitGroup, route func(context.Context) []string) (port string, _ error) {
	l, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		return "", err
	}
	context.AfterFunc(ctx, func() { l.Close() })
	running.Go(func() {
		for conn, err := l.Accept(); err == nil; conn, err = l.Accept() {
			running.Go(func() {
				defer conn.Close()
				for _, address := range route(ctx) {
					if server, err := net.Dial("tcp", address); err == nil {
						b.relay(running, conn, server)
						return
					}
				}
			})
		}
	})
	_, port, err = net.SplitHostPort(l.Addr().String())
	return port, err
}

func (b *balancer) relay(running *sync.WaitGroup, client, server net.Conn) {
	var owed atomic.Bool
	pass := func(from, to net.Conn) (err error) {
		for buf, n := make([]byte, 16<<10), 0; err == nil; {
			if n, err = from.Read(buf); err == nil {
				owed.Store(from == client)
				_, err = to.Write(buf[:n])
			}
		}
		return err
	}
	running.Go(func() {
		defer server.Close()
		_ = pass(client, server)
	})
	if err := pass(server, client); owed.Load() && !errors.Is(err, net.ErrClosed) {
		b.cutOff.Add(1)
	}
}
