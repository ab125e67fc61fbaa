package coordinator

import (
	"bytes"
	"encoding/binary"
	"fmt"
	"slices"

	"google.golang.org/protobuf/proto"

	"github.com/kvasirdb/kvasir/internal/core/partition"
	"github.com/kvasirdb/kvasir/internal/core/record"
	"github.com/kvasirdb/kvasir/internal/core/topology"
	"github.com/kvasirdb/kvasir/internal/transport/kverror"
	kvv1 "github.com/kvasirdb/kvasir/proto/kvasir/kv/v1"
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

// A scan by vnodes reads one group of them after the other. Its resume token is the number of the group, and the token within that.
const (
	groupVnodes      = 16
	groupPageRecords = 256
	groupPageBytes   = 128 << 10
)

// splitGroup returns the group of a scan by vnodes, and the request within that.
func splitGroup(r *kvv1.ScanRequest) (int, *kvv1.ScanRequest) {
	if !r.GetByVnodes() || len(r.GetResumeToken()) < 2 {
		return 0, r
	}
	group, within := binary.BigEndian.Uint16(r.GetResumeToken()), proto.CloneOf(r)
	within.ResumeToken = within.ResumeToken[2:]
	return int(group), within
}

// keepToGroup narrows a scan. The result completes the token of its page.
func (s *scan) keepToGroup(group int) (complete func()) {
	first := min(group*groupVnodes, len(s.vnodes))
	last := first+groupVnodes >= len(s.vnodes)
	s.vnodes, s.room, s.roomBytes = s.vnodes[first:min(first+groupVnodes, len(s.vnodes))], min(s.room, groupPageRecords), groupPageBytes
	s.done = s.done || len(s.vnodes) == 0
	return func() {
		if token := s.page.ResumeToken; len(token) > 0 {
			s.page.ResumeToken = append(binary.BigEndian.AppendUint16(nil, uint16(group)), token...)
		} else if !last {
			s.page.ResumeToken = binary.BigEndian.AppendUint16(nil, uint16(group+1))
		}
	}
}
