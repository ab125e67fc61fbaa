package admission

import (
	"time"

	"github.com/prometheus/client_golang/prometheus"

	"github.com/kvasirdb/kvasir/internal/sys/memlimit"
	"github.com/kvasirdb/kvasir/internal/transport/budget"
	"github.com/kvasirdb/kvasir/internal/transport/slowlog"
)

const (
	// poolShare is the part of a node's memory that requests share. One request at a time may be beyond that: see budget.Budget.
	poolShare = 8
	// leastPoolBytes is the pool of a node with less than the memory that it needs.
	leastPoolBytes = 64 << 20
	// KeyBytes is about the memory that each key of a batch or transaction takes while it is served, besides its value.
	KeyBytes = 1 << 10
	// memoryPoll is how often a request that has no goroutine looks whether memory has become free.
	memoryPoll = 10 * time.Millisecond
)

// NewBudget returns the one budget for the requests of a node that may use memoryBytes, or an unknown amount if that is 0.
func NewBudget(memoryBytes uint64) *budget.Budget {
	if memoryBytes == 0 {
		return budget.New(budget.UsualPoolBytes)
	}
	return budget.NewWithinHeap(int64(max(memoryBytes/poolShare, leastPoolBytes)), memlimit.Unused)
}

// awaitMemory takes what the request needs besides its message.
func (t *Ticket) awaitMemory() error {
	if t.MemoryBytes <= budget.SmallBytes {
		return nil
	}
	t.c.limited.Add(1)
	defer t.c.limited.Add(-1)
	account := t.c.cfg.Budget.Open()
	for until := t.patience(t.StartBy); !account.Try(t.MemoryBytes); t.sleep(slowlog.Processor, memoryPoll) {
		if !time.Now().Before(until) || t.over() {
			t.c.cfg.Refused(1)
			return budget.Exhausted(t.MemoryBytes)
		}
	}
	t.memory = account
	return nil
}

func (t *Ticket) releaseMemory() {
	if t.memory != nil {
		t.memory.Release(t.MemoryBytes)
		t.memory = nil
	}
}

func (c *Controller) registerMemory() {
	opts := func(name, help string) prometheus.Opts {
		return prometheus.Opts{Namespace: "kvasir", Subsystem: "request_memory", Name: name, Help: help}
	}
	use := c.cfg.Budget.Use
	c.cfg.Metrics.MustRegister(
		prometheus.NewGaugeFunc(prometheus.GaugeOpts(opts("bytes", "Memory that requests and replies have reserved, on all ports.")),
			func() float64 { return float64(use().HeldBytes) }),
		prometheus.NewGaugeFunc(prometheus.GaugeOpts(opts("pool_bytes", "Memory limit that all requests share. One request at a time may exceed it.")),
			func() float64 { return float64(use().PoolBytes) }),
		prometheus.NewGaugeFunc(prometheus.GaugeOpts(opts("waiting", "Requests that wait for memory.")),
			func() float64 { return float64(use().Waiting) }),
		prometheus.NewCounterFunc(prometheus.CounterOpts(opts("refused_total", "Requests that waited for memory and did not get it.")),
			func() float64 { return float64(use().Refused) }),
	)
}
