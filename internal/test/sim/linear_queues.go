package sim

import (
	"context"
	"math/rand/v2"
	"time"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/kvasirdb/kvasir/internal/core/topology"
	"github.com/kvasirdb/kvasir/internal/test/harness/queuemodel"
	"github.com/kvasirdb/kvasir/internal/test/invariant"
	"github.com/kvasirdb/kvasir/internal/transport/kverror"
	kvv1 "github.com/kvasirdb/kvasir/proto/kvasir/kv/v1"
)

const queueClients = 3

// useQueues sends commands for lists and a sorted set to any node, by gRPC or by RESP. Pops by RESP block.
func (l *linear) useQueues(rng *rand.Rand, byRESP bool) {
	nodes := l.r.linearNodes()
	send := func(words []string) (reply string, uncertain bool) {
		ctx, cancel := context.WithTimeout(context.Background(), opTimeout)
		defer cancel()
		r, err := kvv1.NewKVServiceClient(l.r.conns[nodes[rng.IntN(len(nodes))]]).Redis(ctx, &kvv1.RedisRequest{
			Namespace: linearSpace, Key: []byte(words[1]), Writes: words[0] != "lrange" && words[0] != "zrank",
			Commands: []*kvv1.RedisCommand{{Words: topology.Convert(words, func(w string) []byte { return []byte(w) })}},
		})
		if status.Code(err) == codes.InvalidArgument {
			l.r.history.violate(invariant.Linearizable, "%s %s: %v", words[0], words[1], err)
		}
		return string(r.GetReply()), err != nil && !kverror.AsError(err).NothingDone()
	}
	if byRESP {
		c := l.newRedisClient(rng)
		defer c.close()
		send = queuemodel.Blocking(c.send)
	}
	for !l.stop.Load() {
		if time.Sleep(time.Duration(rng.ExpFloat64() * float64(300*time.Millisecond))); !l.r.history.queues.Step(rng, send) {
			time.Sleep(3 * time.Second) // each unknown outcome doubles the orders to try
		}
	}
}

// judgeQueues is Judge for collections.
func (r *Report) judgeQueues(h *History) {
	v := h.queues.Judge()
	if v.Linearizable > 0 {
		r.Linear["queue"] = v.Linearizable
	}
	r.Undecided += min(v.Undecided, 1)
	for _, wrong := range v.Wrong {
		h.violate(invariant.Linearizable, "%s", wrong)
	}
}
