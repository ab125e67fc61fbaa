package main

import (
	"context"
	"errors"
	"fmt"
	"path/filepath"
	"strings"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"
	"go.uber.org/zap"

	"github.com/kvasirdb/kvasir/internal/cli/bench/ycsb"
	"github.com/kvasirdb/kvasir/internal/test/harness/loopback"
)

var etcdKind = kind{
	name: "etcd",
	guarantees: guarantees{
		Write: "synced to the logs of 2 of 3 members (Raft)",
		Read:  "linearizable",
	},
	version: func(p place) (string, error) { return moduleVersion(filepath.Join(p.peers, "etcd")) },
	create:  func(p place) system { return &etcd{place: p, fleet: fleet{limit: p.limit}} },
}

// etcd is three members with default settings, except two. The quota is higher, because a long run could fill the
// default with old revisions. HTTP has a port of its own, as etcd recommends for production.
type etcd struct {
	place
	fleet
	distance  distance
	client    *clientv3.Client
	endpoints []string
}

func (e *etcd) start(ctx context.Context) error {
	port := loopback.Base(nil, 3*replicas)
	var members []string
	url := func(i int) string { return "http://" + address(port+i) } // first for clients, then for peers, then for HTTP
	var advertised [replicas]string
	for i := range replicas {
		far, err := e.distance.reach(port + replicas + i)
		if err != nil {
			return err
		}
		advertised[i] = "http://" + address(far)
		members = append(members, fmt.Sprintf("etcd%d=%s", i+1, advertised[i]))
		e.endpoints = append(e.endpoints, address(port+i))
	}
	for i := range replicas {
		name := fmt.Sprintf("etcd%d", i+1)
		err := e.launch(e.dir, name, filepath.Join(e.peers, "etcd"),
			"--name", name, "--data-dir", filepath.Join(e.dir, name),
			"--listen-client-urls", url(i), "--advertise-client-urls", url(i), "--listen-client-http-urls", url(2*replicas+i),
			"--listen-peer-urls", url(replicas+i), "--initial-advertise-peer-urls", advertised[i],
			"--initial-cluster", strings.Join(members, ","), "--initial-cluster-token", filepath.Base(e.dir),
			"--quota-backend-bytes", fmt.Sprint(8<<30), "--log-level", "warn")
		if err != nil {
			return err
		}
	}
	var err error
	e.client, err = clientv3.New(clientv3.Config{Endpoints: e.endpoints, DialTimeout: 5 * time.Second, Logger: zap.NewNop()})
	if err != nil {
		return fmt.Errorf("client: %w", err)
	}
	return e.ready(ctx, func(ctx context.Context) error {
		for _, endpoint := range e.endpoints {
			if status, err := e.client.Status(ctx, endpoint); err != nil {
				return err
			} else if status.Leader == 0 {
				return fmt.Errorf("%s does not know a leader", endpoint)
			}
		}
		_, err := e.client.Get(ctx, "user")
		return err
	})
}

func (e *etcd) stores() []ycsb.Store { return []ycsb.Store{etcdStore{e.client}} }

func (e *etcd) stop() error {
	if e.client != nil {
		e.client.Close()
	}
	e.distance.close()
	return e.fleet.stop()
}

// leader returns the number of the member that leads, counted from 0.
func (e *etcd) leader(ctx context.Context) (int, error) {
	for i, endpoint := range e.endpoints {
		status, err := e.client.Status(ctx, endpoint)
		if err != nil || status.Leader == status.Header.MemberId {
			return i, err
		}
	}
	return 0, errors.New("no member of etcd is the leader")
}

// use has the client ask only some members.
func (e *etcd) use(endpoints ...string) (err error) {
	e.client.Close()
	e.client, err = clientv3.New(clientv3.Config{Endpoints: endpoints, DialTimeout: 5 * time.Second, Logger: zap.NewNop()})
	return err
}

// useLeader has the client ask only the leader, which saves a round trip.
func (e *etcd) useLeader(ctx context.Context) error {
	leader, err := e.leader(ctx)
	if err != nil {
		return err
	}
	return e.use(e.endpoints[leader])
}

type etcdStore struct{ client *clientv3.Client }

func (s etcdStore) Read(ctx context.Context, key []byte) error {
	res, err := s.client.Get(ctx, string(key))
	if err == nil && len(res.Kvs) == 0 {
		return ycsb.ErrNotFound
	}
	return err
}

func (s etcdStore) Write(ctx context.Context, key, value []byte) error {
	_, err := s.client.Put(ctx, string(key), string(value))
	return err
}

func (s etcdStore) Scan(ctx context.Context, start []byte, limit int) error {
	_, err := s.client.Get(ctx, string(start), clientv3.WithFromKey(), clientv3.WithLimit(int64(limit)))
	return err
}

func (s etcdStore) Load(ctx context.Context, keys, values [][]byte) error {
	ctx, cancel := context.WithTimeout(ctx, 30*time.Second) // the client would wait for dead servers without end
	defer cancel()
	const most = 100 // a transaction has 128 at most
	for len(keys) > 0 {
		var ops []clientv3.Op
		n := min(most, len(keys))
		for i := range n {
			ops = append(ops, clientv3.OpPut(string(keys[i]), string(values[i])))
		}
		if _, err := s.client.Txn(ctx).Then(ops...).Commit(); err != nil {
			return err
		}
		keys, values = keys[n:], values[n:]
	}
	return nil
}

// conditional returns a store whose writes are transactions.
func (e *etcd) conditional(context.Context) (transactions, error) {
	return etcdTransactions{etcdStore{e.client}}, nil
}
