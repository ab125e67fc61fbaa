package coordinator

import (
	"bytes"
	"encoding/binary"
	"fmt"
	"slices"

	"github.com/kvasirdb/kvasir/internal/core/partition"
	"github.com/kvasirdb/kvasir/internal/core/record"
	"github.com/kvasirdb/kvasir/internal/core/topology"
	"github.com/kvasirdb/kvasir/internal/transport/kverror"
)

// selectRange sets the range of a scan, and the vnodes that have it.
func (s *scan) selectRange() error {
	t, rule := s.c.cfg.Fence.Topology(), s.ns.Partition
	s.start, s.end = record.Bounds(s.req.GetPrefix(), s.req.GetStart(), s.req.GetEnd())
	if s.end = rule.RawEnd(s.end); !s.req.GetRaw() {
		s.end = rule.UserEnd(s.end)
	}
	p, within := rule.OfRange(s.start, s.end)
	switch {
	case within:
		s.head, s.digests = partition.HeadKey(p), true
		s.vnodes = []uint32{t.VnodeOf(s.ns, s.head)}
		if sampled() {
			s.c.drawPartition(s.ns, s.head, false)
		}
	case s.req.GetReverse() && (len(s.end) == 0 || bytes.Compare(s.start, s.end) < 0):
		return kverror.AsError(s.ns.ErrNoPartition())
	default:
		s.vnodes = make([]uint32, t.Vnodes)
		for v := range t.Vnodes {
			s.vnodes[v] = v
		}
	}
	return nil
}

// skipThrough removes a key from the range, and all that precede it.
func (s *scan) skipThrough(key []byte) {
	if s.req.GetReverse() {
		if len(key) > 0 && bytes.Compare(key, s.end) < 0 {
			s.end = key
		}
	} else if bytes.Compare(key, s.start) >= 0 {
		s.start = append(slices.Clip(key), 0)
	}
}

// precedes reports whether the scan comes to key a before key b.
func (s *scan) precedes(a, b []byte) bool {
	if s.req.GetReverse() {
		a, b = b, a
	}
	return bytes.Compare(a, b) < 0
}

// bound returns the last key that the replies of all parts cover, or nil if none is truncated.
func (s *scan) bound(parts []*part) (bound []byte) {
	for _, p := range parts {
		if p.truncated {
			if last := p.entries[len(p.entries)-1].GetKey(); bound == nil || s.precedes(last, bound) {
				bound = last
			}
		}
	}
	return bound
}

// A resume token, format 1: format(1) records returned(uvarint) last key.
const resumeFormat = 1

func encodeResume(last []byte, returned uint64) []byte {
	return append(binary.AppendUvarint([]byte{resumeFormat}, returned), last...)
}

func decodeResume(b []byte) (last []byte, returned uint64, err error) {
	if len(b) < 2 || b[0] != resumeFormat {
		return nil, 0, fmt.Errorf("the resume token is not one of this cluster's")
	}
	returned, n := binary.Uvarint(b[1:])
	if n <= 0 || len(b) > topology.MaxKeyBytes+partition.PageKeyBytes+1+binary.MaxVarintLen64 {
		return nil, 0, fmt.Errorf("the resume token is damaged")
	}
	return slices.Clone(b[1+n:]), returned, nil
}
