// Package crossing finds the commands of a running load that would use several partitions under another rule, and says which of them would
// fail there. It only observes, and only while somebody asks.
package crossing

import (
	"bytes"
	"cmp"
	"context"
	"crypto/sha1"
	"fmt"
	"maps"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/kvasirdb/kvasir/internal/core/partition"
	"github.com/kvasirdb/kvasir/internal/core/txn"
	"github.com/kvasirdb/kvasir/internal/redis/engine"
	adminv1 "github.com/kvasirdb/kvasir/proto/kvasir/admin/v1"
)

const (
	// MaxPages is how many pages a transaction over partitions can write. It leaves room for the keys themselves.
	MaxPages = txn.MaxKeys * 9 / 10
	// maxCrossings bounds the results of a sample, and maxKeyBytes their keys.
	maxCrossings = 100
	maxKeyBytes  = 64
)

// Sampler takes one sample at a time. The zero value and nil are ready for use.
type Sampler struct{ current atomic.Pointer[sample] }

type sample struct {
	namespace string
	rule      partition.Rule
	observed  atomic.Uint64
	mu        sync.Mutex
	found     map[[2]string]*adminv1.SampleCrossingsResponse_Crossing
}

// Sample observes the programs of a namespace for a while. It returns nil if another sample is being taken.
func (s *Sampler) Sample(ctx context.Context, namespace string, rule partition.Rule, d time.Duration) *adminv1.SampleCrossingsResponse {
	m := &sample{namespace: namespace, rule: rule, found: map[[2]string]*adminv1.SampleCrossingsResponse_Crossing{}}
	if !s.current.CompareAndSwap(nil, m) {
		return nil
	}
	select {
	case <-ctx.Done():
	case <-time.After(d):
	}
	s.current.Store(nil)
	m.mu.Lock()
	defer m.mu.Unlock()
	found := slices.Collect(maps.Values(m.found))
	m.found = nil
	return &adminv1.SampleCrossingsResponse{Crossings: found, Observed: m.observed.Load()}
}

func (s *Sampler) of(namespace string) *sample {
	if s == nil {
		return nil
	}
	if m := s.current.Load(); m != nil && m.namespace == namespace {
		return m
	}
	return nil
}

// Suspects reports whether some commands have to run as a program by themselves, so that a sample can judge them.
func (s *Sampler) Suspects(namespace string, keys [][]byte, traits engine.Traits) bool {
	m := s.of(namespace)
	return m != nil && (traits.Has(engine.Script) || len(keys) > 1 && !m.together(keys...))
}

func (m *sample) together(keys ...[]byte) bool {
	_, shared := m.rule.OfAll(keys)
	return shared || len(keys) == 1
}

// Observe returns the rows on which a program is to run. done must be called with its error.
func (s *Sampler) Observe(namespace string, p *engine.Program, rows engine.Rows) (_ engine.Rows, done func(error)) {
	m := s.of(namespace)
	if m == nil || len(p.Commands) == 0 {
		return rows, func(error) {}
	}
	m.observed.Add(uint64(len(p.Commands)))
	if len(p.Commands) > 1 && !p.Multi { // a pipeline without suspects
		return rows, func(error) {}
	}
	o := &observed{Rows: rows, sample: m, footprint: p.Footprint(), pages: map[string]bool{}}
	return o, func(err error) {
		if _, exceeded := err.(engine.Exceeded); err == nil || exceeded {
			o.judge(p)
		}
	}
}

// observed are rows that note what a program does with them.
type observed struct {
	engine.Rows
	*sample
	footprint engine.Footprint
	// undeclared is a key that a script could no longer use.
	undeclared []byte
	// pages are those that it has written, up to one too many.
	pages     map[string]bool
	readBytes int
	scans     bool
}

func (o *observed) Holds(key []byte) bool {
	declared := o.footprint.Keys
	if o.undeclared == nil && !slices.ContainsFunc(declared, func(k []byte) bool { return bytes.Equal(k, key) }) {
		if len(declared) == 0 || !o.together(append(slices.Clip(declared), key)...) {
			o.undeclared = bytes.Clone(key)
		}
	}
	return o.Rows.Holds(key)
}

func (o *observed) Get(key []byte) (engine.Row, error) {
	row, err := o.Rows.Get(key)
	if partition.IsPage(key) {
		o.readBytes += len(key) + len(row.Value)
	}
	return row, err
}

func (o *observed) Put(key, value []byte, expiry engine.Expiry, frees bool) error {
	if partition.IsPage(key) && len(o.pages) <= MaxPages {
		o.pages[string(key)] = true
	}
	return o.Rows.Put(key, value, expiry, frees)
}

func (o *observed) Scan(r engine.Range, yield func(key, value []byte) bool) error {
	o.scans = true
	return o.Rows.Scan(r, yield)
}

// judge notes the program if it crosses partitions.
func (o *observed) judge(p *engine.Program) {
	f, failure := o.footprint, ""
	lone := !p.Multi && len(p.Commands) == 1
	keys := f.Keys[:min(len(f.Keys), 1):min(len(f.Keys), 1)]
	if i := slices.IndexFunc(f.Keys, func(key []byte) bool { return !bytes.Equal(key, keys[0]) && !o.together(keys[0], key) }); i >= 0 {
		keys = append(keys, f.Keys[i])
	}
	switch {
	case o.undeclared != nil:
		keys, failure = append(keys[:min(len(keys), 1)], o.undeclared), "it uses a key that is not among its KEYS"
	case o.scans && (!lone || f.Any.Has(engine.Script)):
		failure = "it has KEYS, SCAN or DBSIZE within a transaction or script"
	case len(keys) < 2:
		return
	case len(f.Keys) > txn.MaxKeys && !(lone && f.All.Has(engine.KeyByKey)):
		failure = fmt.Sprintf("it has more than %d keys", txn.MaxKeys)
	case len(o.pages) > MaxPages, o.readBytes > engine.SmallBytes, o.movesMany(p):
		failure = "its collections are too large"
	}
	at := [2]string{nameOf(p), failure}
	o.mu.Lock()
	defer o.mu.Unlock()
	if o.found[at] == nil && o.found != nil && len(o.found) < maxCrossings {
		o.found[at] = &adminv1.SampleCrossingsResponse_Crossing{Command: at[0], Failure: failure}
		for _, key := range keys {
			o.found[at].Keys = append(o.found[at].Keys, bytes.Clone(key[:min(len(key), maxKeyBytes)]))
		}
	}
	if c := o.found[at]; c != nil {
		c.Count++
	}
}

// membersPerPage is about how many small members a page has.
const membersPerPage = 50

// movesMany reports whether a program has renamed a large collection. Within a partition that writes one page, and else all.
func (o *observed) movesMany(p *engine.Program) bool {
	for _, args := range p.Commands {
		if name := engine.Find(args).Name; name == "rename" || name == "renamenx" {
			var members int
			row, _ := o.Rows.Get(p.Database.Stored(args[2])) // the program has read it
			label := partition.Shown(row.Value)
			if _, _ = fmt.Sscanf(string(label), "("+partition.LabelType(label)+" of %d)", &members); members > MaxPages*membersPerPage {
				return true
			}
		}
	}
	return false
}

// nameOf returns the names of a program's commands.
func nameOf(p *engine.Program) string {
	var names []string
	for _, args := range p.Commands {
		name := strings.ToUpper(engine.Find(args).Name)
		switch {
		case strings.HasPrefix(name, "EVALSHA"):
			name = fmt.Sprintf("EVAL %.8s", bytes.ToLower(args[1]))
		case strings.HasPrefix(name, "EVAL"):
			name = fmt.Sprintf("EVAL %.4x", sha1.Sum(args[1]))
		}
		if !slices.Contains(names, name) && len(names) < 8 {
			names = append(names, name)
		}
	}
	if p.Multi {
		return "MULTI " + cmp.Or(strings.Join(names, ", "), "-")
	}
	return names[0]
}
