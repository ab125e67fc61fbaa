// Package clientopt has the structures that the options of package client fill in, and the options that only Kvasir's own servers and
// tools use. Pass these options wherever a client.Option or a client.CallOption is expected. The package sends no requests.
package clientopt

import (
	"context"
	"crypto/tls"
	"log/slog"
	"time"

	"github.com/kvasirdb/kvasir/internal/transport/rpc"
	"github.com/kvasirdb/kvasir/internal/transport/secure"
)

// Client is the configuration of a client. V is client.Value, which this package cannot import.
type Client[V any] struct {
	Namespace   string
	Timeout     time.Duration
	RetryWindow time.Duration
	TLS         *tls.Config
	TLSFiles    secure.TLSFiles
	Login       secure.Login
	Dial        rpc.Dialer
	Wall        func() int64
	Region      string
	Own         rpc.OwnNode
	Reader      *Reader[V]
	Observer    Observer
	Logger      *slog.Logger
}

// OwnNode makes the node in the same process coordinate gets and plain writes, which saves a message. After a failure, and for all other
// requests, the client acts as it does everywhere. client.New fills in the reader, unless that is nil.
func OwnNode[V any](node rpc.OwnNode, reader *Reader[V]) func(*Client[V]) {
	return func(c *Client[V]) { c.Own, c.Reader = node, reader }
}

// Reader reads from the own node of a client: see OwnNode.
type Reader[V any] struct {
	// GetEach reads several keys at once, without a goroutine for each, and calls got with the results that Client.Get would have. It leaves
	// out keys whose read has failed or is late, and values that keep refuses. The caller reads those with Client.Get, which retries.
	// keep gets the size of each value when that arrives, from any goroutine, and possibly after GetEach has returned.
	GetEach func(ctx context.Context, namespace string, keys [][]byte, keep func(bytes int) bool, got func(i int, v V, err error))
}
