package ycsb

import (
	"context"
	"errors"

	"github.com/kvasirdb/kvasir/client"
)

// Store is a store to measure. Its methods are safe for concurrent use, and do not keep the slices that they get.
type Store interface {
	// Read returns ErrNotFound if there is no such record.
	Read(ctx context.Context, key []byte) error
	Write(ctx context.Context, key, value []byte) error
	// Scan reads up to limit records in key order.
	Scan(ctx context.Context, start []byte, limit int) error
	// Load writes many records.
	Load(ctx context.Context, keys, values [][]byte) error
}

// ErrNotFound is returned by a read that finds no record.
var ErrNotFound = errors.New("not found")

// Kvasir returns a cluster as a store. It uses the client library.
func Kvasir(c *client.Client, opts ...client.CallOption) Store { return kvasir{c, opts, opts} }

// Conditional is like Kvasir, but writes of single records only succeed if there is a record already.
func Conditional(c *client.Client, opts ...client.CallOption) Store {
	return kvasir{c, opts, append(opts[:len(opts):len(opts)], client.IfPresent())}
}

type kvasir struct {
	client *client.Client
	// opts are those of all calls but Write, which has its own.
	opts, write []client.CallOption
}

func (k kvasir) Read(ctx context.Context, key []byte) error {
	_, err := k.client.Get(ctx, key, k.opts...)
	if errors.Is(err, client.ErrNotFound) {
		return ErrNotFound
	}
	return err
}

func (k kvasir) Write(ctx context.Context, key, value []byte) error {
	_, err := k.client.Put(ctx, key, value, k.write...)
	return err
}

func (k kvasir) Scan(ctx context.Context, start []byte, limit int) error {
	for _, err := range k.client.Scan(ctx, client.Range{Start: start, Limit: limit}, k.opts...) {
		if err != nil {
			return err
		}
	}
	return nil
}

func (k kvasir) Load(ctx context.Context, keys, values [][]byte) error {
	if len(keys) == 1 { // a value may be larger than a batch
		_, err := k.client.Put(ctx, keys[0], values[0], k.opts...)
		return err
	}
	ops := make([]client.Operation, len(keys))
	for i := range keys {
		ops[i] = client.Operation{Key: keys[i], Value: values[i]}
	}
	results, err := k.client.Batch(ctx, ops, k.opts...)
	for i := 0; i < len(results) && err == nil; i++ {
		err = results[i].Err
	}
	return err
}
