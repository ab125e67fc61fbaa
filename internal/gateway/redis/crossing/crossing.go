// Package crossing finds the requests of a running load that would use several partitions or fail after a conversion, and tries other
// partition rules on them. It only observes, and only while somebody asks.
package crossing

import (
	"bytes"
	"context"
	"maps"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/kvasirdb/kvasir/internal/core/partition"
	"github.com/kvasirdb/kvasir/internal/core/txn"
	adminv1 "github.com/kvasirdb/kvasir/proto/kvasir/admin/v1"
)

const (
	// MaxPages is how many pages a transaction over partitions can write. It leaves room for the keys themselves.
	MaxPages = txn.MaxKeys * 9 / 10
	// maxCrossings bounds the results of a sample that do not fail, and also those that do. maxKeyBytes bounds their keys.
	maxCrossings = 100
	maxKeyBytes  = 64
)

// Kind is what a namespace would become.
type Kind struct {
	Rule        partition.Rule
	Conditional bool
}

// Sampler takes one sample at a time of each namespace. The zero value and nil are ready for use.
type Sampler struct {
	// running counts the samples, so that a request costs one load while there are none.
	running atomic.Int32
	// samples has a *sample by the name of its namespace.
	samples sync.Map
}

type sample struct {
	wanted   Kind
	observed atomic.Uint64
	mu       struct {
		sync.Mutex
		found map[finding]*adminv1.SampleCrossingsResponse_Crossing
		// failing is how many of found have a failure.
		failing      int
		alternatives []alternative
	}
}

// finding identifies a row of the result.
type finding struct{ command, failure string }

// Sample observes the requests of a namespace for a while. It returns nil if another sample of that namespace is being taken.
func (s *Sampler) Sample(ctx context.Context, namespace string, wanted Kind, d time.Duration) *adminv1.SampleCrossingsResponse {
	m := &sample{wanted: wanted}
	m.mu.found, m.mu.alternatives = map[finding]*adminv1.SampleCrossingsResponse_Crossing{}, newAlternatives()
	if _, taken := s.samples.LoadOrStore(namespace, m); taken {
		return nil
	}
	s.running.Add(1)
	select {
	case <-ctx.Done():
	case <-time.After(d):
	}
	s.running.Add(-1)
	s.samples.Delete(namespace)
	return m.end()
}

func (s *Sampler) of(namespace string) *sample {
	if s == nil || s.running.Load() == 0 {
		return nil
	}
	found, _ := s.samples.Load(namespace)
	m, _ := found.(*sample)
	return m
}

// end returns the result. Requests that end later are not noted.
func (m *sample) end() *adminv1.SampleCrossingsResponse {
	m.mu.Lock()
	defer m.mu.Unlock()
	r := &adminv1.SampleCrossingsResponse{Crossings: slices.Collect(maps.Values(m.mu.found)), Observed: m.observed.Load()}
	for i := range m.mu.alternatives {
		r.Alternatives = append(r.Alternatives, m.mu.alternatives[i].proto())
	}
	m.mu.found = nil
	return r
}

// verdict is what a request would do under a rule.
type verdict struct {
	// failure says why the request would fail. crosses is set if it would run as a transaction over partitions instead.
	failure string
	crosses bool
	// keys are up to two keys that show the cause.
	keys [][]byte
}

// note judges a request under the wanted rule, and under all alternatives. key is one of the request's keys, or nil.
func (m *sample) note(command func() string, key []byte, under func(partition.Rule) verdict) {
	m.mu.Lock()
	defer m.mu.Unlock()
	if m.mu.found == nil {
		return
	}
	if v := under(m.wanted.Rule); v.failure != "" || v.crosses {
		m.add(finding{command(), v.failure}, v.keys)
	}
	for i := range m.mu.alternatives {
		a := &m.mu.alternatives[i]
		a.add(key, under(a.rule))
	}
}

// add counts a finding. Slower commands have a bound of their own, so they cannot crowd out a failure.
// REQUIRES: m.mu is held.
func (m *sample) add(f finding, keys [][]byte) {
	if known := m.mu.found[f]; known != nil {
		known.Count++
		return
	}
	alike := len(m.mu.found) - m.mu.failing
	if f.failure != "" {
		alike = m.mu.failing
	}
	if alike == maxCrossings {
		return
	}
	c := &adminv1.SampleCrossingsResponse_Crossing{Command: f.command, Failure: f.failure, Count: 1}
	for _, key := range keys {
		c.Keys = append(c.Keys, bytes.Clone(key[:min(len(key), maxKeyBytes)]))
	}
	m.mu.found[f] = c
	if f.failure != "" {
		m.mu.failing++
	}
}
