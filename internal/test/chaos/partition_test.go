package chaos

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"math/rand/v2"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/kvasirdb/kvasir/client"
	"github.com/kvasirdb/kvasir/internal/core/topology"
	"github.com/kvasirdb/kvasir/internal/redis/collection"
	"github.com/kvasirdb/kvasir/internal/test/harness/queuemodel"
	adminv1 "github.com/kvasirdb/kvasir/proto/kvasir/admin/v1"
	topologyv1 "github.com/kvasirdb/kvasir/proto/kvasir/topology/v1"
)

const (
	partitions     = "partitions"
	queueClients   = 4
	historyClients = 8
	historyRows    = 32
	historyPrefix  = "{history}"
)

// partitionHistory checks that a partition is strictly serializable. Each transaction or script adds 1 to a total and to one row, and is
// told both numbers. Scans read all rows. The totals name the only order that can explain the answers, so there is nothing to search for.
type partitionHistory struct {
	world   *world
	clients []*client.Client
	queues  queuemodel.History
	mu      sync.Mutex
	answers []historyAnswer
	unknown int64
}

type historyAnswer struct {
	called, returned time.Time
	total            int64
	// rows has the row that was written, or all.
	rows map[int]int64
}

func (a historyAnswer) wrote() bool { return len(a.rows) == 1 }

func historyRow(i int) string { return fmt.Sprintf("%s%02d", historyPrefix, i) }

func (h *partitionHistory) run(ctx context.Context, seed uint64) {
	var wg sync.WaitGroup
	for i := range historyClients {
		wg.Go(func() {
			rng, redis, c := rand.New(rand.NewPCG(seed, uint64(5000+i))), &redisClient{world: h.world, namespace: partitions, next: i}, h.clients[i%len(h.clients)]
			defer redis.close()
			for ; ctx.Err() == nil; time.Sleep(time.Duration(rng.Int64N(int64(200 * time.Millisecond)))) {
				switch row := rng.IntN(historyRows); rng.IntN(3) {
				case 0:
					h.commit(c, row)
				case 1:
					h.script(redis, row)
				default:
					_ = h.scan(c) // it may fail during a fault
				}
			}
		})
	}
	for i := range queueClients {
		wg.Go(func() {
			h.useQueues(ctx, rand.New(rand.NewPCG(seed, uint64(6000+i))), &redisClient{world: h.world, namespace: partitions, next: i})
		})
	}
	wg.Wait()
}

func (h *partitionHistory) useQueues(ctx context.Context, rng *rand.Rand, r *redisClient) {
	defer r.close()
	for ; ctx.Err() == nil; time.Sleep(time.Duration(rng.Int64N(int64(400 * time.Millisecond)))) {
		h.queues.Step(rng, queuemodel.Blocking(func(words []string) (string, bool) {
			reply, uncertain, err := r.do(words...)
			if err != nil && !strings.Contains(reply, collection.ErrDamaged.Error()) {
				reply = ""
			}
			return reply, uncertain
		}))
	}
}

func (h *partitionHistory) note(a historyAnswer, unknown bool, err error) {
	h.mu.Lock()
	defer h.mu.Unlock()
	if a.returned = time.Now(); err == nil {
		h.answers = append(h.answers, a)
	} else if unknown {
		h.unknown++
	}
}

func (h *partitionHistory) commit(c *client.Client, row int) {
	a := historyAnswer{called: time.Now()}
	done, err := c.Commit(context.Background(), []client.Operation{{Key: []byte(historyPrefix), Increment: true, By: 1}, {Key: []byte(historyRow(row)), Increment: true, By: 1}},
		client.Namespace(partitions))
	if err == nil {
		a.total, a.rows = done.Numbers[0], map[int]int64{row: done.Numbers[1]}
	}
	h.note(a, errors.Is(err, client.ErrOutcomeUnknown), err)
}

// script does not declare its row.
func (h *partitionHistory) script(r *redisClient, row int) {
	a := historyAnswer{called: time.Now()}
	reply, unknown, err := r.do("eval", "return {redis.call('incr', KEYS[1]), redis.call('incr', ARGV[1])}", "1", historyPrefix, historyRow(row))
	if lines := bytes.Fields([]byte(reply)); err == nil {
		a.total, a.rows = wholeNumber(lines[1][1:]), map[int]int64{row: wholeNumber(lines[2][1:])}
	}
	h.note(a, unknown, err)
}

func (h *partitionHistory) scan(c *client.Client) error {
	a, numbers, sum := historyAnswer{called: time.Now(), rows: map[int]int64{}}, map[string]int64{}, int64(0)
	records, _, err := c.ScanPage(context.Background(), client.Range{Prefix: []byte(historyPrefix)}, nil, client.Namespace(partitions))
	for _, r := range records {
		numbers[string(r.Key)] = wholeNumber(r.Value)
	}
	for i := range historyRows {
		a.rows[i] = numbers[historyRow(i)]
		sum += a.rows[i]
	}
	if a.total = numbers[historyPrefix]; a.total != sum {
		h.world.log.wrong("a page has the total %d, and rows with the sum %d", a.total, sum)
	}
	h.note(a, false, err)
	return err
}

func (h *partitionHistory) check() error {
	if err := h.scan(h.clients[0]); err != nil {
		return fmt.Errorf("scan the partition at the end: %w", err)
	}
	if wrong := judgeHistory(h.answers, h.unknown); wrong != "" {
		h.world.log.wrong("the history of a partition is not strictly serializable: %s", wrong)
	}
	h.world.log.say("partition: %d transactions, scripts and scans were replayed in one order; %d with unknown outcome", len(h.answers), h.unknown)
	v := h.queues.Judge()
	if len(v.Wrong) > 0 || v.Linearizable <= v.Undecided {
		h.world.log.wrong("queues: %+v", v)
	}
	h.world.log.say("queues: %d commands for lists and sorted sets are linearizable; %d took too long to judge", v.Linearizable, v.Undecided)
	return nil
}

// judgeHistory replays answers in the order of their totals. Totals that nobody was told belong to writes with unknown outcomes.
func judgeHistory(answers []historyAnswer, unknown int64) (wrong string) {
	slices.SortFunc(answers, func(a, b historyAnswer) int {
		return cmp.Or(cmp.Compare(a.total, b.total), cmp.Compare(len(a.rows), len(b.rows)), a.called.Compare(b.called))
	})
	var rows [historyRows]int64
	var total, unassigned int64
	var called time.Time
	for _, a := range answers {
		own := int64(0)
		if a.wrote() {
			own = 1
		}
		gap := a.total - own - total
		total, unknown, unassigned = a.total, unknown-gap, unassigned+gap
		switch {
		case gap < 0 || unknown < 0:
			return fmt.Sprintf("up to the total %d, a write was lost or made twice", total)
		case a.returned.Before(called):
			return fmt.Sprintf("the total %d was told before a request began that precedes it", total)
		case a.called.After(called):
			called = a.called
		}
		for i, n := range a.rows {
			more := n - own - rows[i]
			if rows[i], unassigned = n, unassigned-more; more < 0 || unassigned < 0 {
				return fmt.Sprintf("row %d cannot be %d at the total %d", i, n, total)
			}
		}
	}
	if total == 0 {
		return "nothing was written"
	}
	return ""
}

// movePartitions moves a replica of each partition to the other node of its zone, and pauses or kills a node meanwhile.
func movePartitions(w *world, rng *rand.Rand) (string, func() error, error) {
	if why := until(context.Background(), healPatience, w.startMoves); why != "" {
		return "", nil, errors.New(why)
	}
	if rng.IntN(2) == 0 {
		return pause(w, rng)
	}
	return killOne(w, rng)
}

func (w *world) startMoves(ctx context.Context) (whyNot string) {
	ctx, cancel := context.WithTimeout(ctx, 5*time.Second)
	defer cancel()
	status, err := w.nodes[0].control.GetClusterStatus(ctx, &adminv1.GetClusterStatusRequest{})
	if err != nil {
		return err.Error()
	}
	t, err := topology.FromProto(status.GetTopology())
	if err != nil {
		return err.Error()
	}
	moves := map[uint32]*topologyv1.Move{}
	for _, key := range []string{historyPrefix, "{queues}"} {
		v := t.VnodeOf(t.Namespace(partitions), []byte(key))
		for i, slot := range t.Ring[v].Slots {
			for _, n := range t.Members() {
				if moves[v] == nil && n.Incarnation != slot.Node && n.Zone == t.Node(slot.Node).Zone {
					moves[v] = &topologyv1.Move{Vnode: v, Slot: uint32(i), From: slot.Node, To: n.Incarnation}
				}
			}
		}
	}
	op := &topologyv1.Operation{Kind: "apply", Title: "partitions move", Moves: slices.Collect(maps.Values(moves))}
	if _, err := w.nodes[0].control.StartOperation(ctx, &adminv1.StartOperationRequest{Epoch: t.Epoch, Operation: op}); err != nil {
		return err.Error()
	}
	return ""
}

func TestJudgeHistory(t *testing.T) {
	write := func(second, total, row int64) historyAnswer {
		return historyAnswer{time.Unix(second, 0), time.Unix(second, 1), total, map[int]int64{0: row}}
	}
	for name, tc := range map[string]struct {
		second  historyAnswer
		unknown int64
		sound   bool
	}{
		"in order":                 {write(2, 2, 2), 0, true},
		"after an unknown outcome": {write(2, 3, 3), 1, true},
		"made twice":               {write(2, 3, 3), 0, false},
		"lost":                     {write(2, 1, 1), 0, false},
		"half of it lost":          {write(2, 2, 1), 0, false},
		"against real time":        {write(0, 2, 2), 0, false},
	} {
		if wrong := judgeHistory([]historyAnswer{write(1, 1, 1), tc.second}, tc.unknown); (wrong == "") != tc.sound {
			t.Errorf("%s: %q", name, wrong)
		}
	}
}
