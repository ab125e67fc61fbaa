package storage

import "sync/atomic"

// applyBarrier lets the goroutine that has changed a rule for applies wait until every apply has ended that may
// not have seen the change. Applies themselves never wait.
//
// Say a replica promises to accept no more writes up to 12:00, and then compares its records with
// others'. An apply that read the old promise just before, and whose records become visible just after
// the comparison, would be missed by it, and a certificate would say that all replicas are equal.
type applyBarrier struct {
	current atomic.Pointer[cohort]
	// waiting is held by the one that waits: a second one must not overtake the first, whose applies it
	// has to wait for too.
	waiting chanMutex
}

// cohort is the applies that began between two waits. It counts as one of its own
// users until it is retired; at zero it accepts no more.
type cohort struct {
	users atomic.Int64
	empty chan struct{}
}

func newCohort() *cohort {
	c := &cohort{empty: make(chan struct{})}
	c.users.Store(1)
	return c
}

// enter begins an apply. The caller must call leave.
func (a *applyBarrier) enter() *cohort {
	for {
		c := a.current.Load()
		for n := c.users.Load(); n > 0; n = c.users.Load() {
			if c.users.CompareAndSwap(n, n+1) {
				return c
			}
		}
	}
}

func (c *cohort) leave() {
	if c.users.Add(-1) == 0 {
		close(c.empty)
	}
}

// wait returns when every apply that entered before has left.
func (a *applyBarrier) wait() {
	a.waiting.Lock()
	defer a.waiting.Unlock()
	old := a.current.Swap(newCohort())
	old.leave()
	<-old.empty
}
