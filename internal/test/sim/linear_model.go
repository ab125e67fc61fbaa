package sim

import (
	"cmp"
	"fmt"
	"hash/maphash"
	"maps"
	"math"
	"slices"
	"sort"
	"strings"
	"time"

	"github.com/anishathalye/porcupine"

	"github.com/kvasirdb/kvasir/internal/test/invariant"
)

// linearWrite is a request.
type linearWrite struct {
	verb string // get, put, append or delete
	name string
	// when is the condition: "", absent, or value. With value, the key must have the value seen.
	when, seen string
}

// linearAnswer is the response to a request.
type linearAnswer struct {
	verdict string // done, refused, refusedBefore or unknown
	// value is what the key has after a write, or had otherwise. found is false if it has no value.
	found bool
	value string
	// size is the length of the value after an append, whose response has no value.
	size int
}

// refusedBefore is the verdict if an earlier attempt, of the client or of a node, was refused and its response was lost. The
// response to the next attempt says so. It has a later record, so it counts as the response to a get.
const refusedBefore = "refused before"

// linearState is the state of a key between two operations.
type linearState struct {
	found bool
	value string
}

func (s linearState) meets(w linearWrite) bool {
	switch w.when {
	case "absent":
		return !s.found
	case "value":
		return s.found && s.value == w.seen
	}
	return true
}

func (s linearState) after(w linearWrite) linearState {
	switch w.verb {
	case "put":
		return linearState{true, w.name}
	case "append":
		return linearState{true, s.value + w.name}
	case "delete":
		return linearState{}
	}
	return s
}

var stateSeed = maphash.MakeSeed()

// hashState lets the search find the states that it has met. Appends of unknown outcome lead to thousands of states after the same
// operations, and without a hash each is compared with all others.
func hashState(state any) uint64 { return maphash.Comparable(stateSeed, state) }

var linearModel = porcupine.Model{
	Init: func() any { return linearState{} },
	Hash: hashState,
	Step: func(state, input, output any) (bool, any) {
		s, w, a := state.(linearState), input.(linearWrite), output.(linearAnswer)
		switch {
		case a.verdict == "unknown" && !s.meets(w):
			return true, s
		case a.verdict == "unknown":
			return true, s.after(w)
		case a.verdict == refusedBefore:
			return !s.meets(w), s
		case a.verdict == "refused":
			return !s.meets(w) && s == linearState{a.found, a.value}, s
		case !s.meets(w):
			return false, s
		case w.verb == "delete":
			return true, linearState{}
		case w.verb == "append":
			return len(s.value)+len(w.name) == a.size, s.after(w)
		}
		next := s.after(w)
		return next == linearState{a.found, a.value}, next
	},
	DescribeOperation: func(input, output any) string { return fmt.Sprintf("%+v -> %+v", input, output) },
}

// These bound the search for an order of the operations of a key, and for the first wrong answer.
const (
	linearPatience = 20 * time.Second
	wrongPatience  = time.Second
)

// Judge looks for an order of the operations in the conditional namespace that explains all answers. It must be called
// outside the synctest bubble, because it measures real time.
func (r *Report) Judge(h *History) {
	for _, key := range slices.Sorted(maps.Keys(h.linear)) {
		h.checkOrigins(key)
		switch porcupine.CheckOperationsTimeout(linearModel, h.linear[key], linearPatience) {
		case porcupine.Ok:
			r.Decided++
		case porcupine.Unknown:
			r.Undecided++
		case porcupine.Illegal:
			h.violate(invariant.Linearizable, "no order of the operations of %s/%s explains their answers up to %s", linearSpace, key, firstWrong(h.linear[key]))
		}
	}
	r.judgeGroups(h)
	r.judgeTransactions(h, walletModel, h.wallets)
	r.judgeTransactions(h, tableModel, h.tables)
	r.judgeQueues(h)
	r.Violations = h.Violations()
}

// checkOrigins checks that all values of a key agree in their beginnings, because each name is added only once.
func (h *History) checkOrigins(key string) {
	before := map[string]string{}
	check := func(value, where string) bool {
		for from := 0; from < len(value); {
			to := from + strings.IndexByte(value[from:], ',') + 1
			name := value[from:to]
			if known, ok := before[name]; ok && known != value[:from] {
				h.violate(invariant.Linearizable, "%s/%s: %s shows %s after %q, and other answers after %q", linearSpace, key, where, name, tail(value[:from]), tail(known))
				return false
			}
			before[name], from = value[:from], to
		}
		return true
	}
	for _, op := range h.linear[key] {
		if a := op.Output.(linearAnswer); !check(a.value, fmt.Sprintf("the answer to %+v", op.Input)) {
			return
		}
	}
	for _, value := range h.reported[key] {
		if !check(value, "a report") {
			return
		}
	}
}

// firstWrong describes the first answer that no order of operations explains.
func firstWrong(all []porcupine.Operation) string {
	until := func(event int64) (some []porcupine.Operation) {
		for _, op := range all {
			if op.Call > event {
				continue
			}
			if op.Return > event { // it may have had an effect by then
				op.Output, op.Return = linearAnswer{verdict: "unknown"}, math.MaxInt64
			}
			some = append(some, op)
		}
		return some
	}
	slices.SortFunc(all, func(a, b porcupine.Operation) int { return cmp.Compare(a.Return, b.Return) })
	i := sort.Search(len(all), func(i int) bool {
		return porcupine.CheckOperationsTimeout(linearModel, until(all[i].Return), wrongPatience) != porcupine.Ok
	})
	if i == len(all) {
		return "the end"
	}
	return linearModel.DescribeOperation(all[i].Input, all[i].Output)
}

// judgeTransactions is Judge for histories of transactions, which are given by the name of what they change.
func (r *Report) judgeTransactions(h *History, model porcupine.Model, histories map[string][]porcupine.Operation) {
	for _, name := range slices.Sorted(maps.Keys(histories)) {
		switch porcupine.CheckOperationsTimeout(model, histories[name], linearPatience) {
		case porcupine.Ok:
			r.Decided++
		case porcupine.Unknown:
			r.Undecided++
		case porcupine.Illegal:
			h.violate(invariant.Serializable, "no order of the transactions of %s/%s explains their answers", linearSpace, name)
		}
	}
}
