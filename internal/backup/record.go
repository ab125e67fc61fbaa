// Package backup makes incremental, content-addressed backups of namespaces in a directory or an S3-compatible store,
// archives their changes for point-in-time recovery, and restores them. It knows records by key and not by node, so a backup
// fits any cluster. DESIGN.md explains the files.
package backup

import (
	"context"
	"errors"
	"iter"

	"github.com/kvasirdb/kvasir/internal/core/record"
)

// Record is a value under its key.
type Record struct {
	Key, Value []byte
	Version    record.Version
	// ExpiresAt is in milliseconds since 1970, or 0.
	ExpiresAt int64
	// step is that of a Plan: the number of the part that the record was read from, unless it was sorted afterwards.
	step int
}

func (r *Record) size() int64 { return int64(len(r.Key) + len(r.Value)) }

// ErrDropped is the error of a Source for a namespace that was dropped or renamed during the backup.
var ErrDropped = errors.New("the namespace was dropped or renamed during the backup")

// Source returns the records of a namespace in the order of their keys. It must not reuse their memory.
type Source func(ctx context.Context, namespace string) iter.Seq2[Record, error]
