package copier

import (
	"context"
	"time"

	"github.com/kvasirdb/kvasir/internal/node/fairshare"
	"github.com/kvasirdb/kvasir/internal/node/usage"
	adminv1 "github.com/kvasirdb/kvasir/proto/kvasir/admin/v1"
)

// throttleLease is how long a throttle lasts. The leader renews it every second.
const throttleLease = 5 * time.Second

// Throttle implements adminv1.CopierServiceServer.
func (s *Service) Throttle(_ context.Context, r *adminv1.ThrottleRequest) (*adminv1.ThrottleResponse, error) {
	account := s.Usage.Of(r.GetNamespaceId())
	account.Throttle.Set(r.GetRate(), throttleLease)
	written := fairshare.Cost(int(account.Count(usage.Puts)), int(account.Count(usage.WrittenBytes)))
	return &adminv1.ThrottleResponse{Written: uint64(written)}, nil
}
