package copier

import (
	"bufio"
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"strconv"
	"time"

	"google.golang.org/grpc/codes"
	"google.golang.org/protobuf/encoding/protodelim"
	"google.golang.org/protobuf/proto"

	"github.com/kvasirdb/kvasir/client"
	"github.com/kvasirdb/kvasir/internal/core/hlc"
	"github.com/kvasirdb/kvasir/internal/core/metamorphic"
	"github.com/kvasirdb/kvasir/internal/core/mutant"
	"github.com/kvasirdb/kvasir/internal/core/topology"
	"github.com/kvasirdb/kvasir/internal/transport/kverror"
	adminv1 "github.com/kvasirdb/kvasir/proto/kvasir/admin/v1"
	kvv1 "github.com/kvasirdb/kvasir/proto/kvasir/kv/v1"
)

// redoLog keeps the changes up to the next watermark in the standby's own cluster before any of them is applied (rule 10). Its head changes
// by compare-and-swap, and names the chunks of one batch. These take turns in two sets of keys, so that the next batch overwrites none.
type redoLog struct {
	*copier
	head    *adminv1.RedoLog
	version client.Version
	// The next batch has so many chunks, and then a tail. turn chooses its keys.
	chunks uint32
	tail   bytes.Buffer
	turn   int
}

// maxChunkBytes also bounds the speed of a standby, because each chunk takes a write and a read. With much less than the small value, a
// standby in the simulation would need more time than it has for the writes around a switch.
var maxChunkBytes = metamorphic.Limit("copier.maxChunkBytes", 256<<10, 2<<10)

var inLinks = client.Namespace(topology.LinksNamespace)

func chunkKey(prefix string, i uint32) []byte {
	return strconv.AppendUint([]byte(prefix), uint64(i), 10)
}

// currentWithin is how far behind a standby may be while its tombstones are certified. That is less than a certificate is.
const currentWithin = 20 * time.Second

// MayCertify reports whether a namespace gets no more records that are older than a GC certificate from now. Only a standby that is not
// conditional stores records under the timestamps that they had.
// REQUIRES: the namespace is not being filled to replace another one.
func (s *Service) MayCertify(ctx context.Context, ns *topology.Namespace) bool {
	if !ns.IsCopy() || ns.Conditional {
		return true
	}
	links, head := s.Topology().Namespace(topology.LinksNamespace), &adminv1.RedoLog{}
	if links == nil {
		return false
	}
	rec, err := s.Coordinator.Current(ctx, links, topology.RedoLogKey(ns.ID), kvv1.Fallback_FALLBACK_UNSPECIFIED)
	return err == nil && proto.Unmarshal(rec.Payload, head) == nil && hlc.Timestamp(head.GetApplied()).Millis() > s.Clock.Now()-currentWithin.Milliseconds()
}

// open takes the log over from earlier copiers, and applies its batch.
func (l *redoLog) open(ctx context.Context) error {
	v, err := l.own.Get(ctx, topology.RedoLogKey(l.target.ID), inLinks)
	if l.head = (&adminv1.RedoLog{}); err == nil {
		l.version, err = v.Receipt.Version, proto.Unmarshal(v.Value, l.head)
	}
	if err != nil && !errors.Is(err, client.ErrNotFound) {
		return err
	}
	if l.head.GetTerm() > l.term {
		return errLogTaken
	}
	if l.head.GetCheckpoint() != nil {
		l.at = l.head.GetCheckpoint()
	}
	l.head.Term = l.term
	if err := l.write(ctx, l.head); err != nil {
		return err
	}
	if err := l.view.open(ctx); err != nil {
		return err
	}
	if !mutant.On("standby-log-not-replayed") {
		if err := l.replay(ctx); err != nil {
			return err
		}
	}
	if err := l.commit(ctx, l.at.GetWatermark(), l.head.GetAheadMs()); err != nil {
		return err
	}
	if err := l.view.rest(ctx); err != nil {
		return err
	}
	for r, err := range l.own.Scan(ctx, client.Range{Prefix: append(topology.RedoLogKey(l.target.ID), '/'), End: l.prefixOfTerm(), KeysOnly: true}, inLinks) {
		if err == nil {
			_, err = l.own.Delete(ctx, r.Key, inLinks)
		}
		if err != nil {
			return err
		}
	}
	return nil
}

// prefixOfTerm precedes the keys of this copier's chunks, and follows those of earlier ones.
func (l *redoLog) prefixOfTerm() []byte {
	return fmt.Appendf(topology.RedoLogKey(l.target.ID), "/%016x/", l.term)
}

func (l *redoLog) chunkPrefix() string { return fmt.Sprintf("%s%d/", l.prefixOfTerm(), l.turn) }

var errLogTaken = kverror.Errorf(codes.Aborted, kverror.ReasonNamespaceChanged, "another copier has taken the redo log over")

func (l *redoLog) write(ctx context.Context, head *adminv1.RedoLog) error {
	encoded, err := proto.Marshal(head)
	if err != nil {
		return err
	}
	l.head = head
	l.version, err = l.swap(ctx, topology.RedoLogKey(l.target.ID), l.version, encoded)
	return err
}

// swap replaces a record of topology.LinksNamespace that has a version, or that is absent if the version is zero. It returns the new one.
func (c *copier) swap(ctx context.Context, key []byte, version client.Version, value []byte) (client.Version, error) {
	when := client.IfAbsent()
	if version != (client.Version{}) {
		when = client.IfVersion(version)
	}
	receipt, err := c.own.Put(ctx, key, value, inLinks, when) // after an unknown outcome, the next term finds out
	if errors.Is(err, client.ErrConflict) {
		return version, errLogTaken
	}
	return receipt.Version, err
}

// add adds a step to the next batch.
func (l *redoLog) add(ctx context.Context, records []*copied) error {
	if len(records) == 0 {
		return nil
	}
	if _, err := protodelim.MarshalTo(&l.tail, &adminv1.CopiedRecords{Records: records}); err != nil {
		return err
	}
	for size := min(maxChunkBytes, l.Topology().Settings.MaxValueBytes/2); l.tail.Len() > size; l.chunks++ {
		chunk := l.tail.Next(size)
		if err := l.insist(ctx, func(ctx context.Context) error {
			_, err := l.own.Put(ctx, chunkKey(l.chunkPrefix(), l.chunks), chunk, inLinks)
			return err
		}); err != nil {
			return err
		}
	}
	return nil
}

// isEmpty reports whether the next batch has no changes.
func (l *redoLog) isEmpty() bool { return l.chunks == 0 && l.tail.Len() == 0 }

// commit makes the next batch the one of the log, with the copier's checkpoint. The target has all changes up to applied.
func (l *redoLog) commit(ctx context.Context, applied uint64, aheadMs int64) error {
	head := &adminv1.RedoLog{
		Term: l.term, Checkpoint: l.at, Applied: applied, ChunkPrefix: l.chunkPrefix(), Chunks: l.chunks, Tail: bytes.Clone(l.tail.Bytes()), AheadMs: aheadMs,
	}
	l.chunks, l.tail, l.turn = 0, bytes.Buffer{}, 1-l.turn
	return l.write(ctx, head)
}

// replay applies the batch of the log.
func (l *redoLog) replay(ctx context.Context) error {
	batch := bufio.NewReader(io.MultiReader(&chunkReader{ctx: ctx, redoLog: l}, bytes.NewReader(l.head.GetTail())))
	for {
		step := &adminv1.CopiedRecords{}
		err := protodelim.UnmarshalOptions{MaxSize: -1}.UnmarshalFrom(batch, step)
		if err == io.EOF {
			return nil
		} else if err == nil {
			err = l.apply(ctx, step.GetRecords(), false)
		}
		if err != nil {
			return err
		}
	}
}

// chunkReader reads the chunks of the log's batch.
type chunkReader struct {
	ctx context.Context
	*redoLog
	next uint32
	rest []byte
}

func (r *chunkReader) Read(into []byte) (int, error) {
	for len(r.rest) == 0 {
		if r.next == r.head.GetChunks() {
			return 0, io.EOF
		}
		v, err := r.own.Get(r.ctx, chunkKey(r.head.GetChunkPrefix(), r.next), inLinks)
		if errors.Is(err, client.ErrNotFound) {
			return 0, fmt.Errorf("%w: a part of the redo log is lost", client.ErrTokenTooOld)
		} else if err != nil {
			return 0, err
		}
		r.rest, r.next = v.Value, r.next+1
	}
	n := copy(into, r.rest)
	r.rest = r.rest[n:]
	return n, nil
}
