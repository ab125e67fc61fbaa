package coordinator

import (
	"bytes"
	"encoding/binary"
	"slices"

	"google.golang.org/protobuf/proto"

	"github.com/kvasirdb/kvasir/internal/core/mutant"
	"github.com/kvasirdb/kvasir/internal/core/partition"
	"github.com/kvasirdb/kvasir/internal/core/record"
	"github.com/kvasirdb/kvasir/internal/core/topology"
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
	if within {
		s.head, s.digests = partition.HeadKey(p), true
		s.vnodes = []uint32{t.VnodeOf(s.ns, s.head)}
		if sampled() {
			s.c.drawPartition(s.ns, s.head, false)
		}
		return nil
	}
	s.vnodes = t.VnodesOf(s.ns)
	if s.req.GetReverse() {
		return needConditions(t, "a scan in reverse over several partitions")
	}
	return nil
}

// skipThrough removes a key from the range, and all that precede it.
func (s *scan) skipThrough(key []byte) {
	if s.req.GetReverse() {
		if len(key) > 0 && (len(s.end) == 0 || bytes.Compare(key, s.end) < 0) {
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

// A scan by vnodes reads one group of them after the other. Its resume token is the group, and the token within that.
const (
	maxGroupVnodes   = 16
	groupPageRecords = 256
	groupPageBytes   = 128 << 10
)

// vnodeGroup is some consecutive elements of scan.vnodes. Groups shrink while each needs several pages, and grow otherwise. So a large namespace is
// soon read in the order of the stores, and a copy is written in it: Pebble can then move many tables down without rewriting them.
type vnodeGroup struct{ first, width int }

func (g vnodeGroup) token() []byte {
	return append(binary.BigEndian.AppendUint16(nil, uint16(g.first)), byte(g.width))
}

// groupOf returns the group of a token, and the token within that.
func groupOf(token []byte) (_ vnodeGroup, within []byte) {
	if len(token) < 3 {
		return vnodeGroup{width: maxGroupVnodes}, token
	}
	return vnodeGroup{int(binary.BigEndian.Uint16(token)), max(int(token[2]), 1)}, token[3:]
}

// IsUnscanned reports whether a scan of a whole namespace by vnodes has read nothing of a key's vnode, if the scan continues with a token.
func IsUnscanned(t *topology.Topology, ns *topology.Namespace, key, token []byte) bool {
	// A token counts places in scan.vnodes. The scan of a namespace with one partition, or with shards, has only their vnodes there.
	place := int(t.VnodeOf(ns, key))
	if ns.Partition.IsKeyspace() && !mutant.On("one-partition-left-to-scan") {
		place = ns.Partition.ShardOf(key)
	}
	g, within := groupOf(token)
	if len(within) > 0 {
		return place >= g.first+g.width
	}
	return place >= g.first
}

// splitGroup returns the group of a scan by vnodes, and the request within that.
func splitGroup(r *kvv1.ScanRequest) (g vnodeGroup, within *kvv1.ScanRequest) {
	if !r.GetByVnodes() {
		return g, r
	}
	within = proto.CloneOf(r)
	g, within.ResumeToken = groupOf(r.GetResumeToken())
	return g, within
}

// keepToGroup narrows a scan. The result completes the token of its page.
func (s *scan) keepToGroup(g vnodeGroup) (complete func()) {
	all, next := len(s.vnodes), vnodeGroup{g.first + g.width, min(2*g.width, maxGroupVnodes)}
	if len(s.req.GetResumeToken()) > 0 {
		next.width = max(g.width/2, 1)
	}
	s.vnodes, s.room, s.roomBytes = s.vnodes[min(g.first, all):min(next.first, all)], min(s.room, groupPageRecords), groupPageBytes
	s.done = s.done || len(s.vnodes) == 0
	return func() {
		if token := s.page.ResumeToken; len(token) > 0 {
			s.page.ResumeToken = append(g.token(), token...)
		} else if next.first < all {
			s.page.ResumeToken = next.token()
		}
	}
}
