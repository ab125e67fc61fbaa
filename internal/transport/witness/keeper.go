package witness

import (
	"cmp"
	"context"
	"log/slog"
	"maps"
	"sync"
	"time"

	"github.com/cockroachdb/pebble/v2/vfs"
	"google.golang.org/grpc/codes"

	"github.com/kvasirdb/kvasir/internal/transport/kverror"
	adminv1 "github.com/kvasirdb/kvasir/proto/kvasir/admin/v1"
)

const (
	// writePause is the least time between two writes of the notes.
	writePause = 50 * time.Millisecond
	// retryAfter is how long a failing disk is left alone. The notes in memory stay valid.
	retryAfter = 5 * time.Second
	// maxLag is how much further than its note a directory may have got, when the process that has the note confirms
	// it. A node that is in contact reports its position at least that often while it writes.
	maxLag = 2 * time.Second
)

// KeeperConfig is the configuration of a Keeper. All fields are required.
type KeeperConfig struct {
	FS  vfs.FS
	Dir string
	// Cluster returns the identity of the cluster, or "" if it is not known yet.
	Cluster func() string
	// Removed reports whether a node was removed from the cluster, so that its note can go.
	Removed func(incarnation uint64) bool
	Logger  *slog.Logger
}

// Keeper keeps notes about the directories of nodes and answers from them. It implements PositionService.
type Keeper struct {
	adminv1.UnimplementedPositionServiceServer
	cfg     KeeperConfig
	file    *noteFile
	changed chan struct{} // signalled when there is something to write
	mu      struct {
		sync.Mutex
		notes map[uint64]Position
		// heard are the nodes whose notes are from this run of the process. While the process did not run, it may have
		// missed later positions of the others.
		heard map[uint64]bool
	}
}

// OpenKeeper reads the notes in a directory. Run must be called.
func OpenKeeper(cfg KeeperConfig) (*Keeper, error) {
	k := &Keeper{cfg: cfg, changed: make(chan struct{}, 1)}
	k.mu.heard = map[uint64]bool{}
	var err error
	k.file, k.mu.notes, err = openNotes(cfg.FS, cfg.Dir)
	return k, err
}

// Compare implements PositionService.
func (k *Keeper) Compare(_ context.Context, r *adminv1.CompareRequest) (*adminv1.CompareResponse, error) {
	if c := k.cfg.Cluster(); c != r.GetClusterId() {
		return nil, kverror.Errorf(codes.FailedPrecondition, kverror.ReasonWrongPeer, "this is cluster %s, not %s", c, r.GetClusterId())
	}
	node, found, now := r.GetIncarnation(), FromProto(r.GetFound()), FromProto(r.GetNow())
	k.mu.Lock()
	defer k.mu.Unlock()
	if why := k.objection(node, found, cmp.Or(r.GetBootId(), now.BootID)); why != "" {
		return &adminv1.CompareResponse{Objection: why}, nil
	}
	noted, known := k.mu.notes[node]
	if r.GetNow() == nil {
		// A node that has voted may be unknown here since the notes were lost, with the disk of this process. Only one that has
		// not is new, or was upgraded from a version that did not report its position.
		lag := time.Duration(found.Reserved.Millis()-noted.Reserved.Millis()) * time.Millisecond
		return &adminv1.CompareResponse{Confirmed: !known && found.BootID == "" || k.mu.heard[node] && lag <= maxLag, Unknown: !known}, nil
	}
	k.mu.heard[node] = true
	if now != noted {
		k.mu.notes[node] = now
		k.markDirty()
	}
	return &adminv1.CompareResponse{Confirmed: true}, nil
}

// Objection returns why the directory of a node is an old copy, or "". found is its position when the node last voted, as
// it was found at the start that bootID identifies.
func (k *Keeper) Objection(node uint64, found Position, bootID string) string {
	k.mu.Lock()
	defer k.mu.Unlock()
	return k.objection(node, found, bootID)
}

// REQUIRES: k.mu is held.
func (k *Keeper) objection(node uint64, found Position, bootID string) string {
	noted, known := k.mu.notes[node]
	if !known || bootID != "" && bootID == noted.BootID {
		return "" // the note is from after this start
	}
	return found.Behind(noted)
}

// Run writes the notes to disk whenever they have changed, until ctx ends. An error of the disk does no more harm than
// that the notes may be missing after the next start.
func (k *Keeper) Run(ctx context.Context) {
	defer k.file.close()
	defer k.writeLast()
	for failing := false; ; {
		select {
		case <-ctx.Done():
			return
		case <-k.changed:
		}
		pause := writePause
		err := k.file.write(k.notes())
		if err != nil {
			pause = retryAfter
			k.markDirty()
		}
		if err != nil && !failing {
			k.cfg.Logger.Warn("cannot write down how far other nodes have written: after a restart this process may not recognise old copies of their data directories", "err", err)
		}
		failing = err != nil
		select {
		case <-ctx.Done():
			return
		case <-time.After(pause):
		}
	}
}

// writeLast writes what has changed when the process stops.
func (k *Keeper) writeLast() {
	select {
	case <-k.changed:
		_ = k.file.write(k.notes()) // as in Run, an error does little harm
	default:
	}
}

// markDirty has Run write the notes. It does not block.
func (k *Keeper) markDirty() {
	select {
	case k.changed <- struct{}{}:
	default:
	}
}

// notes returns the notes, without those of removed nodes.
func (k *Keeper) notes() map[uint64]Position {
	k.mu.Lock()
	defer k.mu.Unlock()
	maps.DeleteFunc(k.mu.notes, func(node uint64, _ Position) bool { return k.cfg.Removed(node) })
	return maps.Clone(k.mu.notes)
}
