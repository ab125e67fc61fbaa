package replica

import (
	"testing"
	"time"

	"github.com/kvasirdb/kvasir/internal/core/hlc"
	"github.com/kvasirdb/kvasir/internal/transport/kverror"
	replicav1 "github.com/kvasirdb/kvasir/proto/kvasir/replica/v1"
)

func TestFewWritesWaitForAStalledStore(t *testing.T) {
	const limit = 1000
	for _, c := range []struct {
		waiting int64
		stalled time.Duration
		reason  string
	}{{limit - 1, time.Second, ""}, {limit, 0, ""}, {limit, time.Second, kverror.ReasonOverloaded}} {
		r := newReplica(t)
		r.cfg.MaxStalledBytes, r.cfg.Stalled = limit, func() time.Duration { return c.stalled }
		r.waitingBytes.Store(c.waiting)
		reply := call(r, applyCall(replicav1.Source_SOURCE_FIRST_HAND, "k", tombstone(hlc.At(wall))))
		if reply.GetError().GetReason() != c.reason || r.waitingBytes.Load() != c.waiting {
			t.Errorf("%+v: the reply is %v, and %d bytes wait after it", c, reply, r.waitingBytes.Load())
		}
	}
}
