package e2e

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/kvasirdb/kvasir/client"
	"github.com/kvasirdb/kvasir/internal/test/harness/slow"
	"github.com/kvasirdb/kvasir/internal/tools/devcluster"
)

// Transactions move money between accounts, and count themselves. Data nodes and the reporting node are killed in turn.
func TestE2EReportsDuringTransfersHaveTheRightSum(t *testing.T) {
	slow.Long(t)
	besideOthers(t)
	const accounts, writers, reports, reportsPerKill = 2000, 8, 1000, 125
	r := startWith(t, devcluster.Settings{Nodes: 3, Orchestrators: 1, Reporting: 1, Zones: 3, ReplaceAfter: 10 * time.Minute})
	r.kvctl("namespace", "create", "bank", "--conditional", "--partition", "tag", "--reporting", "degrade")
	c := r.client(client.WithNamespace("bank"))
	ctx, stop := context.WithCancel(t.Context())
	var running sync.WaitGroup
	defer running.Wait()
	defer stop()
	var transfers atomic.Int64
	account := func(i int) []byte { return fmt.Appendf(nil, "account/%d{%d}", i, i/20) }
	for writer := range writers {
		rng := rand.New(rand.NewPCG(uint64(writer), 1))
		running.Go(func() {
			for ctx.Err() == nil {
				from, amount := rng.IntN(accounts), 1+rng.Int64N(99)
				to := (from + 1 + rng.IntN(accounts-1)) % accounts
				if _, err := c.Commit(ctx, []client.Operation{
					{Key: account(from), Increment: true, By: -amount},
					{Key: account(to), Increment: true, By: amount},
					{Key: fmt.Append(nil, "count/", writer), Increment: true, By: 1},
				}); err == nil {
					transfers.Add(1)
				}
			}
		})
	}
	victims := []string{"node1", "report1", "node2", "node3"}
	kills, refused := 0, 0
	for made, answered := 0, time.Now(); made < reports; {
		acknowledged := transfers.Load()
		sum, counted, err := sumAndCount(ctx, c)
		mayPass := errors.Is(err, client.ErrNotInSync) || errors.Is(err, client.ErrUnavailable) || errors.Is(err, client.ErrTimeout) || errors.Is(err, client.ErrSnapshotGone)
		switch {
		case err != nil && (!mayPass || time.Since(answered) > 3*time.Minute):
			t.Fatalf("after %d reports: %v", made, err)
		case err != nil:
			refused++
			time.Sleep(50 * time.Millisecond)
			continue
		case sum != "0" || counted < acknowledged:
			t.Fatalf("report %d has the sum %s and %d transfers, and must have 0 and at least %d", made, sum, counted, acknowledged)
		}
		made, answered = made+1, time.Now()
		switch victim := victims[kills%len(victims)]; {
		case made%reportsPerKill == reportsPerKill/5:
			r.kill(victim)
			if victim == "report1" {
				r.up(victim)
			}
		case made%reportsPerKill == reportsPerKill/2:
			r.up(victim)
			kills++
		}
	}
	t.Logf("%d reports during %d transfers and %d kills; %d further attempts were refused", reports, transfers.Load(), kills, refused)
}

// sumAndCount makes two reports of one snapshot: the sum of the accounts, and the number of transfers.
func sumAndCount(ctx context.Context, c *client.Client) (sum string, count int64, _ error) {
	total := func(prefix string, at client.Snapshot) (string, client.ReportStats, error) {
		groups, stats, err := c.ReportGroups(ctx, client.Report{Prefix: []byte(prefix)}, nil, []string{"sum(@value)"}, client.At(at))
		if err != nil || len(groups) == 0 || groups[0].Measures[0].Value.Text == "" {
			return "0", stats, err
		}
		return groups[0].Measures[0].Value.Text, stats, nil
	}
	sum, stats, err := total("account/", 0)
	if err != nil {
		return "", 0, err
	}
	text, _, err := total("count/", stats.Snapshot)
	if err == nil {
		_, err = fmt.Sscan(text, &count)
	}
	return sum, count, err
}
