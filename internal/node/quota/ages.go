package quota

import (
	"cmp"
	"math/rand/v2"
	"slices"

	"github.com/kvasirdb/kvasir/internal/core/hlc"
	adminv1 "github.com/kvasirdb/kvasir/proto/kvasir/admin/v1"
)

const (
	// reportedBuckets is into how many parts a node divides the ages of a namespace. Eviction may take one more than it needs.
	reportedBuckets = 64
	// maxSamples is how many records stand for all while they are read.
	maxSamples = 8192
)

// ages is an equi-depth histogram of when records were written, by their bytes.
type ages []bucket

type bucket struct {
	until hlc.Timestamp
	bytes uint64
}

// sampler finds the ages of any number of records in bounded memory. Each sample stands for the bytes since the one before, and was drawn
// among them by size. Merging buckets again and again instead would move their bytes to ever later times.
type sampler struct {
	samples ages
	// step is the least bytes of a sample, and next the one that is being drawn.
	step uint64
	next bucket
}

// drawn returns a sample for the bytes of two.
func drawn(a, b bucket) bucket {
	if rand.Uint64N(a.bytes+b.bytes) >= a.bytes {
		a.until = b.until
	}
	return bucket{a.until, a.bytes + b.bytes}
}

// REQUIRES: bytes is above 0.
func (s *sampler) add(written hlc.Timestamp, bytes uint64) {
	if s.next = drawn(s.next, bucket{written, bytes}); s.next.bytes < s.step {
		return
	}
	if s.samples, s.next = append(s.samples, s.next), (bucket{}); len(s.samples) < maxSamples {
		return
	}
	for i := range maxSamples / 2 {
		s.samples[i] = drawn(s.samples[2*i], s.samples[2*i+1])
	}
	s.samples = s.samples[:maxSamples/2]
	s.step = s.samples.sum() / uint64(len(s.samples))
}

// histogram ends the sampling.
func (s *sampler) histogram() ages {
	if s.next.bytes > 0 {
		s.samples = append(s.samples, s.next)
	}
	return slices.Clone(s.samples.merged(reportedBuckets))
}

func (a ages) sum() (bytes uint64) {
	for _, b := range a {
		bytes += b.bytes
	}
	return bytes
}

func (a ages) sort() {
	slices.SortFunc(a, func(x, y bucket) int { return cmp.Compare(x.until, y.until) })
}

// merged reduces the histogram, in place, to at most about 2n buckets in order. None that it makes has more than one in n of the bytes.
func (a ages) merged(n uint64) ages {
	a.sort()
	out, depth := a[:0], a.sum()/n
	for _, b := range a {
		if last := len(out) - 1; last >= 0 && out[last].bytes+b.bytes <= depth {
			out[last] = bucket{b.until, out[last].bytes + b.bytes}
		} else {
			out = append(out, b)
		}
	}
	return out
}

// cutoff returns the earliest time up to which so many bytes were written, or the latest one that is known, or 0 if none is.
func (a ages) cutoff(bytes uint64) (until hlc.Timestamp) {
	a.sort()
	for _, b := range a {
		if until = b.until; b.bytes >= bytes {
			break
		}
		bytes -= b.bytes
	}
	return until
}

func (a ages) proto() (out []*adminv1.AgeBucket) {
	for _, b := range a {
		out = append(out, &adminv1.AgeBucket{Until: uint64(b.until), Bytes: b.bytes})
	}
	return out
}

func agesOf(pb []*adminv1.AgeBucket) (a ages) {
	for _, b := range pb {
		a = append(a, bucket{hlc.Timestamp(b.GetUntil()), b.GetBytes()})
	}
	return a
}
