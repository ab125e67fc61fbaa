// Package client is the Go client of Kvasir.
//
//	c, err := client.New(ctx, []string{"127.0.0.1:7400", "127.0.0.1:7410"})
//	if err != nil {
//		return err
//	}
//	defer c.Close()
//	receipt, err := c.Put(ctx, []byte("greeting"), []byte("hello"))
//	value, err := c.Get(ctx, []byte("greeting"))
//
// One endpoint that answers is enough: a Client learns all nodes of the cluster from it, and follows
// later changes. It sends each request straight to a replica of the key, the same one while that is fast, and
// to another node when that one does not answer. Make one Client for the whole program.
//
// # Quorums
//
// A write is acknowledged when W replicas have it on disk, and a read asks R replicas. Both have a
// default in each namespace, and a call can name others with the options [W] and [R]: W("40%") waits
// for two of five replicas, and the other three get the write in the background. The [Receipt] of a
// call says how many replicas answered and how strong the result is.
//
// # Writes that depend on what is stored
//
// In a namespace of the kind --redis or --conditional (see kvctl namespace set), a write can have a condition: [IfAbsent],
// [IfPresent] or [IfVersion]. [Client.Increment] counts, [Client.Update] changes a value, and [Client.Lock] is a lock with
// a fencing token. Reads are linearizable there.
//
// # Changes
//
// In a namespace with a feed (kvctl namespace set NAME --feed 24h), [Client.Mirror] keeps a copy of some keys in memory, and
// [Client.Watch] delivers each change and continues where an earlier watch stopped.
//
// # Other packages
//
// Package table has typed tables with secondary indexes. Package kvasirtest runs a Kvasir in the process of a test. Package kvasirotel
// gives calls OpenTelemetry spans and metrics.
//
// # Errors
//
// Compare errors with the variables of this package, such as [ErrNotFound], by errors.Is. Most errors
// also are an [Error], which has a reason and details for programs.
//
// ErrOutcomeUnknown needs thought: the write may or may not have taken effect, and later reads may
// or may not see it.
//
// # Retries
//
// A Client sends a request again when the first attempt certainly had no effect. If the attempt may
// have had an effect, the write still takes effect only once. In conditional namespaces the cluster
// recognizes a repeated write. In plain ones it reads the key first, and does not replace what
// somebody else has written meanwhile: the error is then ErrOutcomeUnknown.
//
// Retries use exponential backoff with jitter, and a retry budget keeps them from flooding a
// cluster in trouble. A slow get is hedged: the client also sends it to a second node.
package client
