package clusterlink

import (
	"context"
	"maps"
	"slices"
	"time"

	"google.golang.org/protobuf/proto"

	"github.com/kvasirdb/kvasir/internal/core/changelog"
	"github.com/kvasirdb/kvasir/internal/core/hlc"
	"github.com/kvasirdb/kvasir/internal/core/mutant"
	replicav1 "github.com/kvasirdb/kvasir/proto/kvasir/replica/v1"
)

const (
	// settleAge is how far behind the present the replicas settle: as for any GC certificate, and a second for their clocks.
	settleAge = 31 * time.Second
	// collectInterval is the pause between two passes over the vnodes. Without dead records in any cluster, they only settle once in
	// idleInterval, which keeps the next copy short.
	collectInterval = 30 * time.Second
	idleInterval    = 10 * time.Minute
)

// collect has all vnodes of a namespace settled (rule 3), and certified as far as the links allow (rule 5), again and again.
func (s *Service) collect(ctx context.Context, namespace uint32, term uint64) {
	settledAt := time.Now()
	var bound uint64 // of the last pass that settled
	pass := &replicav1.CertifyRequest{NamespaceId: namespace}
	for hasDead := false; sleep(ctx, collectInterval); {
		// The bound is read first, so that the pass brings all that has arrived up to there to every replica.
		st, err := s.states.read(ctx, namespace)
		if err != nil || st.Term != term || st.t.NamespaceByID(namespace) == nil {
			continue
		}
		pass.ChangedEpoch, pass.Bound, pass.Now = st.t.NamespaceByID(namespace).ChangedEpoch, uint64(st.bound()), uint64(s.now())
		if len(pass.Vnodes) == 0 || pass.Settle == 0 { // else some vnodes of the last pass have failed
			pass.Vnodes, pass.Settle, hasDead = nil, uint64(st.settleTarget(s.now())), false
			for v := range st.t.Vnodes {
				pass.Vnodes = append(pass.Vnodes, v)
			}
			if useful := st.anyDead() && (pass.Settle > st.Settled || pass.Bound > bound); !useful && time.Since(settledAt) < idleInterval {
				pass.Settle = 0
			}
		}
		hasDead = s.certifyEverywhere(ctx, pass) || hasDead
		settled := len(pass.Vnodes) == 0 || mutant.On("link-unsettled")
		if settled && pass.Settle != 0 {
			settledAt, bound, pass.Vnodes = time.Now(), pass.Bound, nil
		}
		_, _ = s.states.update(ctx, namespace, term, func(st state) error { // after an error, the next pass says more
			if st.HasDead = hasDead; settled {
				st.Settled = max(st.Settled, pass.Settle)
			}
			return nil
		})
	}
}

// settleTarget returns up to where the replicas can settle. Records that links have yet to bring must be later, or each would make a
// certification void.
func (s state) settleTarget(now hlc.Timestamp) hlc.Timestamp {
	target := changelog.Before(now, settleAge)
	for _, p := range s.Links {
		target = min(target, least(p, (*replicav1.LinkPosition).GetWatermark))
	}
	return target
}

func (s state) anyDead() bool {
	for _, p := range s.Links {
		if p.Report.GetHasDead() {
			return true
		}
	}
	return s.HasDead
}

// certifyEverywhere sends a request to all nodes, and removes the vnodes from it that were settled.
func (s *Service) certifyEverywhere(ctx context.Context, r *replicav1.CertifyRequest) (hasDead bool) {
	conns := maps.Collect(s.cfg.Reachable)
	responses := make(chan *replicav1.CertifyResponse, len(conns))
	for _, conn := range conns {
		go func() {
			resp, _ := replicav1.NewClusterLinkServiceClient(conn).Certify(ctx, r) // its vnodes stay in the request
			responses <- resp
		}()
	}
	all := s.cfg.Collector.Certify(ctx, r)
	for range conns {
		proto.Merge(all, <-responses)
	}
	slices.Sort(all.SettledVnodes)
	r.Vnodes = slices.DeleteFunc(r.Vnodes, func(v uint32) bool {
		_, settled := slices.BinarySearch(all.SettledVnodes, v)
		return settled
	})
	return all.HasDead
}

// Certify implements replicav1.ClusterLinkServiceServer.
func (s *Service) Certify(ctx context.Context, r *replicav1.CertifyRequest) (*replicav1.CertifyResponse, error) {
	return s.cfg.Collector.Certify(ctx, r), nil
}
