package copier

import (
	"context"
	"time"

	"github.com/kvasirdb/kvasir/internal/node/fairshare"
	adminv1 "github.com/kvasirdb/kvasir/proto/kvasir/admin/v1"
)

// throttleLease is how long a throttle lasts. The leader renews it every second.
const throttleLease = 5 * time.Second

// Throttle implements adminv1.CopierServiceServer.
func (s *Service) Throttle(_ context.Context, r *adminv1.ThrottleRequest) (*adminv1.ThrottleResponse, error) {
	s.Usage.Of(r.GetNamespaceId()).Throttle.Set(r.GetRate(), throttleLease)
	for _, use := range s.Usage.Recent() {
		if use.GetNamespaceId() == r.GetNamespaceId() {
			cost := fairshare.Cost(int(use.GetPutsPerSecond()), int(use.GetWrittenBytesPerSecond()))
			return &adminv1.ThrottleResponse{Written: float64(cost)}, nil
		}
	}
	return &adminv1.ThrottleResponse{}, nil
}
