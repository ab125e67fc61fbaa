package sim

import (
	"context"
	"fmt"
	"maps"
	"math"
	"math/rand/v2"
	"slices"
	"time"

	"github.com/anishathalye/porcupine"

	"github.com/kvasirdb/kvasir/internal/test/invariant"
	"github.com/kvasirdb/kvasir/internal/transport/kverror"
	kvv1 "github.com/kvasirdb/kvasir/proto/kvasir/kv/v1"
)

// Transactions are single operations on a group of few keys. After a while clients go on to the next group, which keeps the
// search for an order short, and leaves keys that nobody touches again.
const (
	groupKeys    = 3
	groupLasts   = 20 * time.Second
	groupClients = 3
	groupBeat    = 400 * time.Millisecond
)

// groupRequest says what a request does to each key of a group: "" for nothing, or get, check, append or delete. All appends
// add the same name.
type groupRequest [groupKeys]linearWrite

// groupAnswer is the response to it. If the verdict is refused, failed says whose condition was not met.
type groupAnswer struct {
	verdict string
	keys    [groupKeys]linearAnswer
	failed  int
}

var groupModel = porcupine.Model{
	Init: func() any { return [groupKeys]linearState{} },
	Hash: hashState,
	Step: func(state, input, output any) (bool, any) {
		s, q, a := state.([groupKeys]linearState), input.(groupRequest), output.(groupAnswer)
		next, met, shown := s, true, true
		for i, w := range q {
			next[i], met = s[i].after(w), met && s[i].meets(w)
			shown = shown && (w.verb != "get" || s[i] == linearState{a.keys[i].found, a.keys[i].value}) && (w.verb != "append" || len(next[i].value) == a.keys[i].size)
		}
		switch {
		case a.verdict == "refused":
			return !s[a.failed].meets(q[a.failed]), s
		case !met:
			return a.verdict == "unknown", s
		}
		return shown || a.verdict == "unknown", next
	},
}

// transact makes one request after the other to the present group, at any node. Clients begin at the same moments, so that they meet.
func (l *linear) transact(rng *rand.Rand, client string) {
	seen := map[string]linearAnswer{}
	for n := 0; !l.stop.Load(); n++ {
		time.Sleep(time.Until(time.Now().Truncate(groupBeat).Add(groupBeat)) + time.Duration(rng.ExpFloat64()*float64(3*time.Millisecond)))
		group := l.r.cfg.groupAt(time.Now())
		var q groupRequest
		reads := rng.IntN(5) < 2
		for _, i := range rng.Perm(groupKeys)[:[]int{1, 2, 2, 3}[rng.IntN(4)]] {
			w := linearWrite{verb: []string{"append", "append", "append", "append", "check", "delete"}[rng.IntN(6)], name: fmt.Sprintf("%s.%d,", client, n)}
			switch known := seen[groupKey(group, i)]; {
			case reads:
				w = linearWrite{verb: "get"}
			case w.verb != "check" && rng.IntN(6) > 0:
			case known.found:
				w.when, w.seen = "value", known.value
			default:
				w.when = "absent"
			}
			q[i] = w
		}
		if a := l.doInGroup(rng, group, q); reads && a.verdict == "done" {
			for i, w := range q {
				if w.verb != "" {
					seen[groupKey(group, i)] = a.keys[i]
				}
			}
		}
	}
}

// doInGroup is do for a group. Some requests are repeated before their first attempt has ended.
func (l *linear) doInGroup(rng *rand.Rand, group string, q groupRequest) (a groupAnswer) {
	op, at, order := porcupine.Operation{Input: q, Call: l.events.Add(1)}, l.attempt(rng), rng.Perm(groupKeys)
	nodes, writes := l.r.linearNodes(), slices.ContainsFunc(q[:], func(w linearWrite) bool { return w.verb != "" && w.verb != "get" })
	var failure *kverror.Error
	for try := range 4 {
		timeout := opTimeout
		if try == 0 && writes && rng.IntN(8) == 0 {
			timeout = time.Duration(rng.IntN(20_000)) * time.Microsecond
		}
		ctx, cancel := context.WithCancel(context.Background())
		impatient := time.AfterFunc(timeout, cancel) // the node is not told, and goes on
		var err error
		a, err = l.askGroup(ctx, kvv1.NewKVServiceClient(l.r.conns[nodes[rng.IntN(len(nodes))]]), group, q, order, at)
		impatient.Stop()
		cancel()
		if failure = kverror.AsError(err); failure == nil {
			break
		}
		a.verdict = "unknown"
		if !writes || failure.Reason == kverror.ReasonContended || !at.GetAgain() && (failure.NothingDone() || failure.Reason == kverror.ReasonRequestForgotten) {
			a.verdict = "failed"
			break
		}
		at = &kvv1.Attempt{RequestId: at.GetRequestId(), Since: at.GetSince(), Again: true}
		if failure.Details["final"] != "" || l.stop.Load() {
			break
		}
		if timeout == opTimeout {
			time.Sleep(time.Duration(rng.IntN(1000<<try)) * time.Millisecond)
		}
	}
	if op.Output, op.Return = a, l.events.Add(1); a.verdict == "unknown" {
		op.Return = math.MaxInt64
	}
	l.mu.Lock()
	defer l.mu.Unlock()
	l.mu.counts[map[bool]string{true: "transaction ", false: "get all "}[writes]+a.verdict]++
	if a.verdict != "failed" {
		l.mu.groups[group] = append(l.mu.groups[group], op)
	}
	l.r.history.Note("%s %s [%d-%d]: %v in order %v -> %v %v", linearSpace, group, op.Call, l.events.Load(), q, order, a, failure)
	return a
}

func (l *linear) askGroup(ctx context.Context, c kvv1.KVServiceClient, group string, q groupRequest, order []int, at *kvv1.Attempt) (a groupAnswer, err error) {
	order = slices.DeleteFunc(slices.Clone(order), func(i int) bool { return q[i].verb == "" })
	var keys [][]byte
	var ops []*kvv1.BatchOperation
	for _, i := range order {
		key, w := groupKey(group, i), q[i]
		op := &kvv1.BatchOperation{Key: []byte(key), Check: w.verb == "check", Delete: w.verb == "delete", Append: w.verb == "append", Condition: l.condition(key, w)}
		if op.Append {
			op.Value = []byte(w.name)
		}
		keys, ops = append(keys, op.Key), append(ops, op)
	}
	a.verdict = "done"
	if _, shared := tagRule.OfAll(keys); shared && l.r.cfg.partitioned() && q[order[0]].verb == "get" && order[0] != 0 {
		return l.scanGroup(ctx, c, group, order)
	}
	if q[order[0]].verb == "get" {
		r, err := c.GetAll(ctx, &kvv1.GetAllRequest{Namespace: linearSpace, Keys: keys})
		for j, v := range r.GetValues() {
			a.keys[order[j]] = linearAnswer{found: v.GetFound(), value: string(v.GetValue())}
			l.told(string(keys[j]), a.keys[order[j]], v.GetReceipt().GetVersion())
		}
		return a, err
	}
	r, err := c.Commit(ctx, &kvv1.CommitRequest{Namespace: linearSpace, Operations: ops, Attempt: at})
	for j, size := range r.GetNumbers() {
		a.keys[order[j]].size = int(size)
	}
	if e := kverror.AsError(err); e != nil && e.Reason == kverror.ReasonConditionFailed {
		return groupAnswer{verdict: "refused", failed: order[e.Details["operation"][0]-'0']}, nil
	}
	l.told("", linearAnswer{}, r.GetReceipt().GetVersion())
	return a, err
}

// judgeGroups is Judge for transactions.
func (r *Report) judgeGroups(h *History) {
	for _, group := range slices.Sorted(maps.Keys(h.groups)) {
		switch porcupine.CheckOperationsTimeout(groupModel, h.groups[group], linearPatience) {
		case porcupine.Ok:
			r.Decided++
		case porcupine.Unknown:
			r.Undecided++
		case porcupine.Illegal:
			h.violate(invariant.Serializable, "no order of the transactions of %s/%s explains their answers", linearSpace, group)
		}
	}
}
