package pace

import (
	"context"
	"math"
	"sync"
	"testing"
	"testing/synctest"
	"time"
)

// serveClients notes a steady load until ctx ends.
func serveClients(ctx context.Context, p *Pacer) {
	go func() {
		for ; ctx.Err() == nil; time.Sleep(10 * time.Millisecond) {
			p.NoteClient(time.Now(), 1)
		}
	}()
	time.Sleep(window)
}

// shares runs jobs for ten minutes, and returns for what share of that each has worked.
func shares(t *testing.T, clients bool, urgent func() bool, jobs ...Job) (worked []float64) {
	const length, step = 10 * time.Minute, 20 * time.Millisecond
	synctest.Test(t, func(t *testing.T) {
		ctx, cancel := context.WithTimeout(t.Context(), length)
		defer cancel()
		p := new(Pacer)
		if clients {
			serveClients(ctx, p)
		}
		worked = make([]float64, len(jobs))
		var running sync.WaitGroup
		for i, job := range jobs {
			running.Go(func() {
				for ctx.Err() == nil {
					time.Sleep(step)
					worked[i] += float64(step) / float64(length)
					p.Yield(ctx, job, step, urgent)
				}
			})
		}
		running.Wait()
		time.Sleep(time.Second)
	})
	return worked
}

func TestAJobAloneHasItsShare(t *testing.T) {
	for job, r := range table {
		if got := shares(t, true, nil, Job(job))[0]; math.Abs(got/r.share()-1) > 0.02 {
			t.Errorf("job %d works %.4f of the time, want %.4f", job, got, r.share())
		}
	}
}

func TestJobsShareOneBudgetAndNoneStarves(t *testing.T) {
	for _, jobs := range [][]Job{
		{Repair, SearchGarbage},
		{Repair, CollectGarbage, CopyPage, MeasurePartitions, MeasureExpiry, SweepPages},
		{Repair, SearchGarbage, CollectGarbage, Move, CopyPage, CopyChanges, MeasurePartitions, MeasureExpiry, MeasureExpiryNearLimit, SweepPages},
	} {
		sum, budget := 0.0, 0.0
		for i, got := range shares(t, true, nil, jobs...) {
			own := table[jobs[i]].share()
			sum, budget = sum+got, max(budget, own)
			if got < own/4 {
				t.Errorf("among %v, job %d works only %.4f of the time", jobs, jobs[i], got)
			}
		}
		if sum > 1.02*budget {
			t.Errorf("%v work %.4f of the time together, and their budget is %.4f", jobs, sum, budget)
		}
	}
}

func TestUrgentWorkDoesNotRest(t *testing.T) {
	if got := shares(t, true, func() bool { return true }, Repair)[0]; got < 0.99 {
		t.Errorf("it works %.4f of the time", got)
	}
}

func TestJobsDoNotTakeEachOtherForClients(t *testing.T) {
	for i, got := range shares(t, false, nil, Repair, Move, CopyPage) {
		if got < 0.99 {
			t.Errorf("on an idle node, job %d works %.4f of the time", i, got)
		}
	}
}

func TestARestEndsWhenTheClientsLeave(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		load, cancel := context.WithTimeout(t.Context(), 3*time.Second)
		defer cancel()
		p, began := new(Pacer), time.Now()
		serveClients(load, p)
		p.Yield(t.Context(), Repair, time.Second, nil)
		if rested := time.Since(began); rested < 3*time.Second || rested > 3*time.Second+busyFor+window {
			t.Errorf("the rest ends after %s of virtual time", rested)
		}
	})
}

func TestWhoCountsAsClients(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		p := new(Pacer)
		for range 100 {
			p.NoteClient(time.Now(), 1)
			time.Sleep(window / 2)
		}
		if p.HasClients() {
			t.Error("twenty polls a second are a load")
		}
		p.NotePeer(time.Now())
		if !p.HasClients() || p.HasOwnClients() {
			t.Error("the clients of a peer must count, but not be passed on")
		}
		p.NoteClient(time.Now(), 1000)
		if !p.HasOwnClients() {
			t.Error("a batch is no load")
		}
	})
}
