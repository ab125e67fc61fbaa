package sim

import (
	"fmt"
	"math/rand/v2"
	"time"

	kvv1 "github.com/kvasirdb/kvasir/proto/kvasir/kv/v1"
)

// echo repeats requests that have succeeded, as a client does that has lost the answer. By then the key may have been
// deleted, or written so often that the first request is forgotten. A repeated request must have no effect, so it is not
// in the history.
func (l *linear) echo(rng *rand.Rand, client string) {
	nodes := l.r.linearNodes()
	for n := 0; !l.stop.Load(); n++ {
		key, at := fmt.Sprintf("quiet%s.%d%s", client, n, [...]string{"", "{a}", "{q" + client + "}"}[n%3]), l.attempt(rng)
		w := linearWrite{verb: "append", name: fmt.Sprintf("%s.%d,", client, n)}
		if first := l.doAs(at, rng, nodes, key, w); first.verdict != "done" {
			continue
		}
		l.do(rng, nodes, key, linearWrite{verb: "delete"})
		for seconds := rng.IntN(60); seconds > 0 && !l.stop.Load(); seconds-- {
			time.Sleep(time.Second)
		}
		if rng.IntN(2) == 0 {
			l.do(rng, nodes, key, linearWrite{verb: "append", name: "again,"})
		}
		c := kvv1.NewKVServiceClient(l.r.conns[nodes[rng.IntN(len(nodes))]])
		_, err := within(opTimeout, c.Append, &kvv1.AppendRequest{Namespace: linearSpace, Key: []byte(key), Suffix: []byte(w.name), Attempt: &kvv1.Attempt{
			RequestId: at.GetRequestId(), Since: at.GetSince(), Again: true,
		}})
		l.r.history.Note("%s %s: %s once more: %v", linearSpace, key, w.name, err)
		l.do(rng, nodes, key, linearWrite{verb: "get"})
	}
}
