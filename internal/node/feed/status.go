package feed

import (
	"cmp"
	"context"
	"slices"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/peer"
	"google.golang.org/protobuf/proto"

	"github.com/kvasirdb/kvasir/internal/core/topology"
	"github.com/kvasirdb/kvasir/internal/transport/access"
	"github.com/kvasirdb/kvasir/internal/transport/kverror"
	kvv1 "github.com/kvasirdb/kvasir/proto/kvasir/kv/v1"
)

// addWatch registers a watch until leave is called.
func (s *Service) addWatch(ctx context.Context, w *watch) (leave func(), _ error) {
	asked := proto.CloneOf(w.req)
	asked.Namespace, asked.Token = w.namespace, nil
	w.status.WatchStatus = &kvv1.WatchStatus{Request: asked, User: access.From(ctx).User, BeganMs: uint64(s.cfg.Clock.Wall())}
	if p, ok := peer.FromContext(ctx); ok && p.Addr != nil {
		w.status.Address = p.Addr.String()
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	if len(s.mu.watches) >= maxWatches {
		return nil, kverror.Errorf(codes.ResourceExhausted, kverror.ReasonOverloaded, "this node serves %d watches, the most that it accepts: watch a prefix instead of many keys, or add nodes", maxWatches)
	}
	s.mu.watches[w] = struct{}{}
	return func() {
		s.mu.Lock()
		defer s.mu.Unlock()
		delete(s.mu.watches, w)
	}, nil
}

func (s *Service) watching() int {
	s.mu.Lock()
	defer s.mu.Unlock()
	return len(s.mu.watches)
}

func (w *watch) updateStatus(change func(*kvv1.WatchStatus)) {
	w.status.Lock()
	defer w.status.Unlock()
	change(w.status.WatchStatus)
}

// eachStatus visits each watch with its status locked.
func (s *Service) eachStatus(visit func(*watch)) {
	s.mu.Lock()
	defer s.mu.Unlock()
	for w := range s.mu.watches {
		w.updateStatus(func(*kvv1.WatchStatus) { visit(w) })
	}
}

// ListWatches implements kvv1.FeedServiceServer.
func (s *Service) ListWatches(context.Context, *kvv1.ListWatchesRequest) (*kvv1.ListWatchesResponse, error) {
	resp := &kvv1.ListWatchesResponse{}
	s.eachStatus(func(w *watch) { resp.Watches = append(resp.Watches, proto.CloneOf(w.status.WatchStatus)) })
	slices.SortFunc(resp.Watches, func(a, b *kvv1.WatchStatus) int {
		return cmp.Or(cmp.Compare(a.BeganMs, b.BeganMs), cmp.Compare(a.Address, b.Address))
	})
	return resp, nil
}

type metrics struct {
	readFirst prometheus.Counter
	searches  prometheus.Counter
	lists     *prometheus.CounterVec
}

func (s *Service) register(with prometheus.Registerer) {
	opts := func(name, help string) prometheus.Opts {
		return prometheus.Opts{Namespace: "kvasir", Subsystem: "feed", Name: name, Help: help}
	}
	gauge := func(name, help string, value func() float64) prometheus.Collector {
		return prometheus.NewGaugeFunc(prometheus.GaugeOpts(opts(name, help)), value)
	}
	oldest := func(counts func(*watch) bool) (age time.Duration) {
		s.eachStatus(func(w *watch) {
			if w.status.watermark != 0 && counts(w) {
				age = max(age, s.since(w.status.watermark))
			}
		})
		return age
	}
	s.metrics.readFirst = prometheus.NewCounter(prometheus.CounterOpts(opts("read_first_total", "Keys that had to be read before a change was delivered to a watch, because too few replicas had the change in their logs.")))
	s.metrics.searches = prometheus.NewCounter(prometheus.CounterOpts(opts("expiry_searches_total", "Times that a watch made the replicas search its keys for values that expire.")))
	s.metrics.lists = prometheus.NewCounterVec(prometheus.CounterOpts(opts("lists_total", "Times that a watch began to list all current records, by cause.")), []string{"why"})
	for _, why := range []string{"asked", "log_too_short", "replaced", "incomplete", "flushed"} {
		s.metrics.lists.WithLabelValues(why)
	}
	with.MustRegister(s.metrics.readFirst, s.metrics.searches, s.metrics.lists,
		gauge("watches", "Watches that the node serves.", func() float64 { return float64(s.watching()) }),
		gauge("lag_seconds", "Age of the watermark of the slowest watch.", func() float64 { return oldest(func(*watch) bool { return true }).Seconds() }),
		gauge("watermark_age_seconds", "Age of the oldest watermark that is stalled because replicas are missing, or 0.", func() float64 {
			return oldest(func(w *watch) bool { return w.status.Stalled != "" }).Seconds()
		}),
		gauge("margin_seconds", "Time until the feed deletes changes that the slowest watch still needs, if that watch makes no progress.", s.margin),
	)
}

// margin returns the seconds that the slowest watch has left. Watches that keep up do not count, however short their log is.
func (s *Service) margin() float64 {
	t, least := s.cfg.Fence.Topology(), topology.MaxFeed
	s.eachStatus(func(w *watch) {
		if ns := t.Namespace(w.namespace); ns != nil && w.status.watermark != 0 && s.since(w.status.watermark) > maxAttachLag {
			least = min(least, ns.Feed.Keep-s.since(w.status.watermark))
		}
	})
	return least.Seconds()
}
