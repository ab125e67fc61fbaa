// Package snapshot takes consistent snapshots of conditional namespaces, and keeps this node's images of them. The rules are in package
// core/snapshot, whose DESIGN.md explains the protocol. It does not read snapshots for clients: the coordinator and the reports do.
package snapshot

import (
	"context"
	"fmt"
	"maps"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	"google.golang.org/grpc/codes"

	"github.com/kvasirdb/kvasir/internal/core/hlc"
	"github.com/kvasirdb/kvasir/internal/core/record"
	"github.com/kvasirdb/kvasir/internal/core/snapshot"
	"github.com/kvasirdb/kvasir/internal/core/topology"
	"github.com/kvasirdb/kvasir/internal/node/storage"
	"github.com/kvasirdb/kvasir/internal/transport/kverror"
	replicav1 "github.com/kvasirdb/kvasir/proto/kvasir/replica/v1"
)

const (
	// firstKeep is how long an image is kept after its capture, and again after its publication, unless it is asked for.
	firstKeep = 10 * time.Second
	maxImages = 1024
	// maxParents bounds the proposals that an image notes until it is published.
	maxParents = 1 << 17
	// diskShare: a store may grow by this fraction of its disk while it keeps an image.
	diskShare = 10
)

// Clock is the hybrid logical clock of a node.
type Clock interface {
	Now() int64
	Last() hlc.Timestamp
	CheckAhead(hlc.Timestamp) error
	ObserveTimestamp(hlc.Timestamp) error
}

// ImagesConfig is the configuration of Images. All fields are required.
type ImagesConfig struct {
	Self     uint64
	Store    *storage.Store
	Clock    Clock
	Topology func() *topology.Topology
	// Refresh fetches a topology of at least this epoch from a peer, or from any node if peer is 0.
	Refresh func(ctx context.Context, epoch, peer uint64) error
	// Refuse returns why the node must not serve, or nil.
	Refuse func() error
	// OverlayBytes bounds the overlays of all images.
	OverlayBytes int
	Metrics      prometheus.Registerer
}

// Images has the images of a node. It is safe for concurrent use.
type Images struct {
	replicav1.UnimplementedImageServiceServer
	cfg ImagesConfig
	// unpublished counts such images. While there is none, writes need not take the mutex.
	unpublished atomic.Int64
	// backfilled is set once the list of pending keys is complete.
	backfilled atomic.Bool
	mu         struct {
		sync.Mutex
		// capturing has the images that are not published, and byID all.
		capturing, byID map[uint64]*Image
		byTimestamp     map[hlc.Timestamp]*Image
		overlayBytes    int
		// evicted is when the last image was closed for the sake of the disk.
		evicted time.Time
		closed  bool
	}
}

// Image is this node's part of a snapshot.
type Image struct {
	*storage.Image
	store *storage.Store
	// request is that of the capture. quarantines and writes are the store's counters at that time.
	request             *replicav1.CaptureRequest
	quarantines, writes uint64
	pending             [][]byte
	// released is closed at the end of the hold.
	released chan struct{}

	// Images.mu guards the other fields.
	holds        bool
	holdTimer    *time.Timer
	parents      snapshot.Parents
	overlayBytes int
	published    *replicav1.PublishRequest
	until        time.Time
	// maxStoreBytes is the size of the store at which the image is closed, or 0 before the first sweep.
	maxStoreBytes uint64
}

// NewImages returns the images of a node, of which there are none. Close must be called.
func NewImages(cfg ImagesConfig) *Images {
	s := &Images{cfg: cfg}
	_, unmarked := cfg.Store.Meta(metaBackfilled)
	s.backfilled.Store(unmarked == nil)
	s.mu.capturing, s.mu.byID, s.mu.byTimestamp = map[uint64]*Image{}, map[uint64]*Image{}, map[hlc.Timestamp]*Image{}
	cfg.Metrics.MustRegister(prometheus.NewGaugeFunc(prometheus.GaugeOpts{
		Namespace: "kvasir", Subsystem: "snapshot", Name: "open", Help: "Snapshots of which this node keeps a part.",
	}, func() float64 { return float64(len(s.all())) }), prometheus.NewGaugeFunc(prometheus.GaugeOpts{
		Namespace: "kvasir", Subsystem: "snapshot", Name: "pending_keys", Help: "Keys whose last write is not known to be complete.",
	}, func() float64 { return float64(cfg.Store.Pending.Len()) }))
	return s
}

func (s *Images) all() []*Image {
	s.mu.Lock()
	defer s.mu.Unlock()
	return slices.Collect(maps.Values(s.mu.byID))
}

func (s *Images) name() string { return s.cfg.Topology().NodeName(s.cfg.Self) }

// Holds returns a channel that is closed when a hold of a namespace ends, or nil if there is none (rule 3).
// REQUIRES: the caller has begun its storage.Applying. So either it sees a hold, or the image has its writes.
func (s *Images) Holds(namespace uint32) <-chan struct{} {
	if s == nil || s.unpublished.Load() == 0 {
		return nil
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	for _, im := range s.mu.capturing {
		if im.holds && im.request.GetNamespace() == namespace {
			return im.released
		}
	}
	return nil
}

// NoteProposal notes the parent of a proposal that is about to be accepted (rule 5).
func (s *Images) NoteProposal(namespace uint32, version, parent record.Version) {
	if s == nil || s.unpublished.Load() == 0 {
		return
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	for _, im := range s.mu.capturing {
		if im.request.GetNamespace() == namespace && len(im.parents) < maxParents {
			im.parents[version] = parent
		}
	}
}

// At returns the image of a snapshot. It must have some vnodes of a namespace.
func (s *Images) At(timestamp hlc.Timestamp, namespace uint32, vnodes ...uint32) (*Image, error) {
	s.mu.Lock()
	im, evicted := s.mu.byTimestamp[timestamp], s.mu.evicted
	s.mu.Unlock()
	switch {
	case im == nil && evicted.UnixMilli() >= timestamp.Millis():
		return nil, gone("%s has given it up to keep disk space for writes", s.name())
	case im == nil || im.request.GetNamespace() != namespace:
		return nil, gone("%s does not have it", s.name())
	}
	for _, v := range vnodes {
		if _, has := slices.BinarySearch(im.request.GetVnodes(), v); !has {
			return nil, gone("%s does not have its vnode %d", s.name(), v)
		}
	}
	return im, nil
}

// gone returns the error of a node that cannot serve a snapshot.
func gone(format string, args ...any) error {
	return kverror.Errorf(codes.FailedPrecondition, kverror.ReasonSnapshotGone, format, args...)
}

// Check returns the error of a read of the image, which has ended with err. Damage that was cut out of the store is missing in its images, too.
func (im *Image) Check(err error) error {
	if err == nil {
		err = im.store.Quarantines.Check(im.quarantines, im.request.GetNamespace(), im.request.GetVnodes()...)
	}
	if err != nil {
		return gone("a node cannot read it: %s", err)
	}
	return nil
}

// endHold reports whether the image was still holding writes.
// REQUIRES: Images.mu is held.
func (im *Image) endHold() bool {
	held := im.holds
	if held {
		im.holds = false
		im.holdTimer.Stop()
		close(im.released)
	}
	return held
}

// REQUIRES: s.mu is held.
func (s *Images) endCapture(im *Image) {
	im.endHold()
	im.parents = nil
	delete(s.mu.capturing, im.request.GetId())
	s.unpublished.Store(int64(len(s.mu.capturing)))
}

func (s *Images) discard(im *Image) {
	s.mu.Lock()
	if s.mu.byID[im.request.GetId()] == im {
		s.endCapture(im)
		delete(s.mu.byID, im.request.GetId())
		delete(s.mu.byTimestamp, hlc.Timestamp(im.published.GetTimestamp()))
		s.mu.overlayBytes -= im.overlayBytes
	}
	stored := im.Image
	s.mu.Unlock()
	if stored != nil {
		stored.Close()
	}
}

// makeRoom closes the published image that would expire first, if the node has too many, or their overlays take half of their memory.
func (s *Images) makeRoom() {
	for {
		s.mu.Lock()
		var first *Image
		if len(s.mu.byID) >= maxImages || s.mu.overlayBytes > s.cfg.OverlayBytes/2 {
			for _, im := range s.mu.byTimestamp {
				if first == nil || im.until.Before(first.until) {
					first = im
				}
			}
		}
		s.mu.Unlock()
		if first == nil {
			return
		}
		s.discard(first)
	}
}

// Sweep closes the images that have expired, or take too much disk space (rule 9). It is to be called every second.
func (s *Images) Sweep() error {
	images := s.all()
	if len(images) == 0 {
		return nil
	}
	store := s.cfg.Store
	available, total, err := store.Disk.Usage()
	if err != nil {
		return fmt.Errorf("measure the disk: %w", err)
	}
	used, now := store.Metrics().DiskSpaceUsage(), time.Now()
	for _, im := range images {
		s.mu.Lock()
		if im.maxStoreBytes == 0 {
			im.maxStoreBytes = used + min(total/diskShare, available/2)
		}
		keepsDeleted := store.Disk.RefusesRecords() != "" && store.Writes() != im.writes
		tooLarge := used > im.maxStoreBytes || keepsDeleted
		if tooLarge {
			s.mu.evicted = now
		}
		expired := now.After(im.until)
		s.mu.Unlock()
		if expired || tooLarge || s.cfg.Topology().NamespaceByID(im.request.GetNamespace()) == nil {
			s.discard(im)
		}
	}
	return nil
}

// Close closes all images, and refuses further captures.
func (s *Images) Close() {
	s.mu.Lock()
	s.mu.closed = true
	s.mu.Unlock()
	for _, im := range s.all() {
		s.discard(im)
	}
}
