package atrest

import (
	"context"
	"fmt"

	"github.com/cockroachdb/pebble/v2/vfs"
	"google.golang.org/grpc/codes"

	"github.com/kvasirdb/kvasir/internal/sys/cryptfs"
	"github.com/kvasirdb/kvasir/internal/sys/masterkey"
	"github.com/kvasirdb/kvasir/internal/transport/kverror"
)

// KeysFor reads the keys for a data directory. If that fails, the error names the key that the directory needs.
func KeysFor(ctx context.Context, disk vfs.FS, dir string, read func(context.Context) (masterkey.Keys, error)) (masterkey.Keys, error) {
	keys, err := read(ctx)
	if err == nil {
		return keys, nil
	}
	if needed := cryptfs.NeededKey(disk, dir); needed != "" {
		return nil, fmt.Errorf("%s needs key %s: %w", dir, needed, err)
	}
	return nil, err
}

// CheckStart returns why a process could not open its data directory with the keys of a source, or nil. It changes nothing.
func CheckStart(ctx context.Context, source masterkey.Source, dir string) error {
	keys, err := KeysFor(ctx, vfs.Default, dir, source.Read)
	if err != nil {
		return err
	}
	return cryptfs.Check(vfs.Default, dir, keys)
}

// Unencrypted returns the refusal of a process without a key by a cluster that requires encryption.
func Unencrypted(kind, name string) error {
	return kverror.Errorf(codes.FailedPrecondition, kverror.ReasonEncryption,
		"the cluster has the setting require_encryption, and %s %s has no key: set its encryption.key_file or encryption.key_command", kind, name)
}
