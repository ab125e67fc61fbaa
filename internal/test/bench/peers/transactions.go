package main

import (
	"context"
	"math/rand/v2"
	"slices"
	"strconv"

	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/kvasirdb/kvasir/client"
	"github.com/kvasirdb/kvasir/internal/cli/bench/ycsb"
)

// transactions is a store that can write several keys at one moment.
type transactions interface {
	ycsb.Store
	// writeAll writes a value to keys on the condition that each has a record.
	writeAll(ctx context.Context, keys [][]byte, value []byte) error
	// transfer reads two accounts and moves 1 from the first to the second, again until nobody else was faster.
	transfer(ctx context.Context, from, to []byte) error
}

// accounts is between how many accounts workload m moves money.
const accounts = 10

// storeFor returns the store of a workload with conditions.
func storeFor(workload string, t transactions, records int) ycsb.Store {
	switch workload {
	case "t2", "t10":
		n, _ := strconv.Atoi(workload[1:])
		return writing{t, func(ctx context.Context, key, value []byte) error {
			keys := [][]byte{key}
			for len(keys) < min(n, records) {
				if other := ycsb.Key(rand.Int64N(int64(records))); !slices.ContainsFunc(keys, func(k []byte) bool { return slices.Equal(k, other) }) {
					keys = append(keys, other)
				}
			}
			return t.writeAll(ctx, keys, value)
		}}
	case "m":
		return writing{t, func(ctx context.Context, _, _ []byte) error {
			pair := rand.Perm(accounts)
			return t.transfer(ctx, []byte("account"+strconv.Itoa(pair[0])), []byte("account"+strconv.Itoa(pair[1])))
		}}
	}
	return t
}

// writing is a store with another way to write.
type writing struct {
	ycsb.Store
	write func(ctx context.Context, key, value []byte) error
}

func (w writing) Write(ctx context.Context, key, value []byte) error { return w.write(ctx, key, value) }

// plus adds to the balance of an account, which is 0 at first.
func plus(balance []byte, amount int) []byte {
	n, _ := strconv.Atoi(string(balance))
	return []byte(strconv.Itoa(n + amount))
}

type kvasirTransactions struct {
	ycsb.Store
	client    *client.Client
	namespace client.CallOption
}

func (s kvasirTransactions) writeAll(ctx context.Context, keys [][]byte, value []byte) error {
	var ops []client.Operation
	for _, key := range keys {
		ops = append(ops, client.Operation{Key: key, Value: value, If: client.IfPresent()})
	}
	_, err := s.client.Commit(ctx, ops, s.namespace)
	return err
}

func (s kvasirTransactions) transfer(ctx context.Context, from, to []byte) error {
	return s.client.Transaction(ctx, func(tx *client.Transaction) error {
		values, err := tx.GetAll(ctx, from, to)
		if err == nil {
			tx.Put(from, plus(values[0].Value, -1))
			tx.Put(to, plus(values[1].Value, 1))
		}
		return err
	}, s.namespace)
}

type etcdTransactions struct{ etcdStore }

func (s etcdTransactions) Write(ctx context.Context, key, value []byte) error {
	return s.writeAll(ctx, [][]byte{key}, value)
}

func (s etcdTransactions) writeAll(ctx context.Context, keys [][]byte, value []byte) error {
	var conditions []clientv3.Cmp
	var puts []clientv3.Op
	for _, key := range keys {
		conditions, puts = append(conditions, clientv3.Compare(clientv3.CreateRevision(string(key)), ">", 0)), append(puts, clientv3.OpPut(string(key), string(value)))
	}
	r, err := s.client.Txn(ctx).If(conditions...).Then(puts...).Commit()
	if err == nil && !r.Succeeded {
		return ycsb.ErrNotFound
	}
	return err
}

// transfer gets the present values with each refusal, as etcd's own STM does.
func (s etcdTransactions) transfer(ctx context.Context, from, to []byte) error {
	keys := []string{string(from), string(to)}
	reads := []clientv3.Op{clientv3.OpGet(keys[0]), clientv3.OpGet(keys[1])}
	r, err := s.client.Txn(ctx).Then(reads...).Commit()
	for err == nil {
		var conditions []clientv3.Cmp
		var puts []clientv3.Op
		for i, key := range keys {
			revision, balance := int64(0), []byte(nil)
			for _, kv := range r.Responses[i].GetResponseRange().Kvs {
				revision, balance = kv.ModRevision, kv.Value
			}
			conditions, puts = append(conditions, clientv3.Compare(clientv3.ModRevision(key), "=", revision)), append(puts, clientv3.OpPut(key, string(plus(balance, 2*i-1))))
		}
		if r, err = s.client.Txn(ctx).If(conditions...).Then(puts...).Else(reads...).Commit(); err == nil && r.Succeeded {
			break
		}
	}
	return err
}
