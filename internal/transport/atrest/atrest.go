// Package atrest manages the encryption of one process's data directory: it watches the source of the keys, and serves
// adminv1.EncryptionService. The files themselves are the matter of package cryptfs.
package atrest

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"sync"
	"time"

	"github.com/cockroachdb/pebble/v2/vfs"
	"google.golang.org/grpc/codes"

	"github.com/kvasirdb/kvasir/internal/sys/chans"
	"github.com/kvasirdb/kvasir/internal/sys/cryptfs"
	"github.com/kvasirdb/kvasir/internal/sys/masterkey"
	"github.com/kvasirdb/kvasir/internal/transport/kverror"
	adminv1 "github.com/kvasirdb/kvasir/proto/kvasir/admin/v1"
)

const (
	// checkInterval is the time between two checks of the source, and recheckInterval the same after a check has failed.
	checkInterval   = time.Hour
	recheckInterval = time.Minute
)

// Config describes a process and its data directory.
type Config struct {
	Name string
	FS   vfs.FS
	Dir  string
	// Keyring is nil if the directory is not encrypted.
	Keyring *cryptfs.Keyring
	// Keys are those with which the directory was opened. ReadKeys reads their source again.
	Keys     masterkey.Keys
	ReadKeys func(context.Context) (masterkey.Keys, error)
	// Rewrite replaces the stale tables. It is nil for a process that does so when it starts.
	Rewrite func(context.Context) error
	// PlainBackups is adminv1.EncryptionStatus.PlainBackups.
	PlainBackups bool
	Logger       *slog.Logger
}

// Keeper keeps the keys of a process. It is safe for concurrent use.
type Keeper struct {
	adminv1.UnimplementedEncryptionServiceServer
	cfg Config
	// rewriteWanted wakes Run.
	rewriteWanted chan struct{}
	mu            struct {
		sync.Mutex
		// keys is what the source gave last. sourceErr and keyFileErr are the results of the last check.
		keys                  masterkey.Keys
		sourceErr, keyFileErr error
		rewriting             bool
		rewriteErr            error
	}
}

// New returns a keeper. Run must be called.
func New(cfg Config) *Keeper {
	k := &Keeper{cfg: cfg, rewriteWanted: make(chan struct{}, 1)}
	k.mu.keys = cfg.Keys
	return k
}

// Run checks the keys regularly, and rewrites files when that is requested, until ctx ends.
func (k *Keeper) Run(ctx context.Context) {
	if k.cfg.Keyring == nil {
		return
	}
	var rewrites sync.WaitGroup
	defer rewrites.Wait()
	rewrites.Go(func() {
		for chans.Await(ctx, k.rewriteWanted) {
			k.rewrite(ctx)
		}
	})
	k.fixKeyFiles()
	checked := time.Now()
	for chans.Await(ctx, time.After(recheckInterval)) {
		if k.Status().GetProblem() == "" && time.Since(checked) < checkInterval {
			continue
		}
		k.check(ctx)
		checked = time.Now()
		if problem := k.Status().GetProblem(); problem != "" && ctx.Err() == nil {
			k.cfg.Logger.Error("this process might not start again, because of its encryption key", "reason", problem)
		}
	}
}

func (k *Keeper) check(ctx context.Context) {
	_, _ = k.readSource(ctx) // Status has the error
	k.fixKeyFiles()
}

func (k *Keeper) readSource(ctx context.Context) (masterkey.Keys, error) {
	keys, err := k.cfg.ReadKeys(ctx)
	if ctx.Err() != nil {
		return nil, ctx.Err() // a caller that gives up says nothing about the source
	}
	k.mu.Lock()
	defer k.mu.Unlock()
	k.mu.sourceErr = err
	if err == nil {
		k.mu.keys = keys
	}
	return keys, err
}

func (k *Keeper) fixKeyFiles() {
	err := k.cfg.Keyring.FixKeyFiles()
	k.mu.Lock()
	defer k.mu.Unlock()
	k.mu.keyFileErr = err
}

// Status returns what the last check has found, or nil if the directory is not encrypted. It does no I/O.
func (k *Keeper) Status() *adminv1.EncryptionStatus {
	if k.cfg.Keyring == nil {
		return nil
	}
	k.mu.Lock()
	defer k.mu.Unlock()
	s := &adminv1.EncryptionStatus{Key: k.cfg.Keyring.Master(), FirstKey: k.mu.keys[0].ID(), PlainBackups: k.cfg.PlainBackups}
	_, hasKey := k.mu.keys.Find(s.Key)
	switch {
	case k.mu.sourceErr != nil:
		s.Problem = k.mu.sourceErr.Error()
	case !hasKey:
		s.Problem = fmt.Sprintf("it needs key %s, which the key's source no longer has: put that key back, or run kvctl encryption rotate", s.Key)
	case k.mu.keyFileErr != nil:
		s.Problem = k.mu.keyFileErr.Error()
	}
	return s
}

// GetEncryption implements adminv1.EncryptionServiceServer.
func (k *Keeper) GetEncryption(ctx context.Context, r *adminv1.GetEncryptionRequest) (*adminv1.GetEncryptionResponse, error) {
	if k.cfg.Keyring != nil && !r.GetFilesOnly() {
		k.check(ctx)
	}
	resp := &adminv1.GetEncryptionResponse{Status: k.Status()}
	k.mu.Lock()
	resp.Rewriting = k.mu.rewriting // before the survey, which must not be older than the end of a rewrite
	if k.mu.rewriteErr != nil {
		resp.RewriteFailure = k.mu.rewriteErr.Error()
	}
	k.mu.Unlock()
	usage, err := cryptfs.Survey(k.cfg.FS, k.cfg.Dir, k.cfg.Keyring)
	if err != nil {
		return nil, k.refusal("cannot read its files", err)
	}
	resp.PlainBytes, resp.OldBytes, resp.CurrentBytes = usage.PlainBytes, usage.OldBytes, usage.CurrentBytes
	resp.RestartBytes, resp.AsideBytes = usage.LogBytes, usage.AsideBytes
	if k.cfg.Rewrite == nil {
		resp.RestartBytes = usage.PlainBytes + usage.OldBytes - usage.AsideBytes
	}
	return resp, nil
}

var errNoKey = errors.New("set encryption.key_file or encryption.key_command, and restart it")

func (k *Keeper) refusal(what string, cause error) error {
	return kverror.Errorf(codes.FailedPrecondition, kverror.ReasonEncryption, "%s %s: %s", k.cfg.Name, what, cause)
}

// RotateKey implements adminv1.EncryptionServiceServer. The source need not have the former key, because the process has the store keys.
func (k *Keeper) RotateKey(ctx context.Context, _ *adminv1.RotateKeyRequest) (*adminv1.RotateKeyResponse, error) {
	if k.cfg.Keyring == nil {
		return nil, k.refusal("has no key", errNoKey)
	}
	keys, err := k.readSource(ctx)
	if err == nil {
		err = k.cfg.Keyring.Rotate(keys[0])
	}
	k.fixKeyFiles()
	if err != nil {
		return nil, k.refusal("still needs key "+k.cfg.Keyring.Master(), err)
	}
	k.cfg.Logger.Info("rotated the encryption keys", "key_id", keys[0].ID())
	return &adminv1.RotateKeyResponse{Key: keys[0].ID()}, nil
}

// RewriteFiles implements adminv1.EncryptionServiceServer.
func (k *Keeper) RewriteFiles(context.Context, *adminv1.RewriteFilesRequest) (*adminv1.RewriteFilesResponse, error) {
	if k.cfg.Keyring == nil {
		return nil, k.refusal("has no key", errNoKey)
	}
	k.mu.Lock()
	defer k.mu.Unlock()
	if k.cfg.Rewrite != nil && !k.mu.rewriting {
		k.mu.rewriting, k.mu.rewriteErr = true, nil
		chans.Signal(k.rewriteWanted)
	}
	return &adminv1.RewriteFilesResponse{}, nil
}

func (k *Keeper) rewrite(ctx context.Context) {
	err := k.cfg.Rewrite(ctx)
	if err == nil {
		k.cfg.Logger.Info("all tables are encrypted with the current key")
	} else if ctx.Err() == nil {
		k.cfg.Logger.Error("cannot rewrite the tables that are plain or have an old key", "err", err)
	}
	k.mu.Lock()
	defer k.mu.Unlock()
	k.mu.rewriting, k.mu.rewriteErr = false, err
}
