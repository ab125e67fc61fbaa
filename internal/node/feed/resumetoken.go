package feed

import (
	"encoding/binary"
	"fmt"
	"hash/crc32"
	"slices"

	"github.com/cespare/xxhash/v2"
	"google.golang.org/grpc/codes"

	"github.com/kvasirdb/kvasir/internal/core/hlc"
	"github.com/kvasirdb/kvasir/internal/core/mutant"
	"github.com/kvasirdb/kvasir/internal/core/partition"
	"github.com/kvasirdb/kvasir/internal/core/topology"
	"github.com/kvasirdb/kvasir/internal/transport/kverror"
	kvv1 "github.com/kvasirdb/kvasir/proto/kvasir/kv/v1"
)

// position is how far a consumer has got. It names no node, so it holds after any number of moves.
type position struct {
	watermark hlc.Timestamp
	// allRead is the time up to which the logs of all slots were read, not only a quorum (rule 4). It is at most watermark.
	allRead hlc.Timestamp
	// baseline is the latest time at which a usable log may begin: the consumer does not need earlier changes, or had them in a snapshot.
	baseline hlc.Timestamp
}

// neededAfter returns the time after which a log must have all rows to serve the consumer.
func (p position) neededAfter() hlc.Timestamp { return max(p.watermark, p.baseline) }

// covers reports whether the changes after p include all that a consumer at another position needs.
func (p position) covers(consumer position) bool {
	return p.watermark <= consumer.watermark && p.baseline <= consumer.neededAfter()
}

// skippedLogsReadBy reports whether the consumer at p has skipped logs that a reader at another position has already read (rule 4).
func (p position) skippedLogsReadBy(r position) bool { return p.allRead < min(r.allRead, p.watermark) }

// origin identifies a log (rule 8). A position means nothing in another one.
type origin struct {
	generation, namespace, since uint64
}

func originOf(t *topology.Topology, ns *topology.Namespace) origin {
	return origin{topology.Generation(t.Epoch), uint64(ns.ID), ns.Feed.Since}
}

// ownerOf returns a hash of the cluster and the keys that a resume token is for.
func ownerOf(t *topology.Topology, namespace string, r *kvv1.WatchRequest) uint64 {
	return xxhash.Sum64(fmt.Appendf(nil, "%q %q %q %q %q %d/%d", t.ClusterID, namespace, r.GetPrefix(), r.GetStart(), r.GetEnd(), r.GetShare(), max(1, r.GetShares())))
}

// resumeToken is a position for consumers to keep. Format 1:
//
//	format(1) owner(8) watermark(8); uvarints: watermark−allRead, baseline−allRead or 0, generation, namespace, since; CRC-32 of all that(4)
type resumeToken struct {
	owner uint64
	origin
	position
}

const tokenFormat = 1

func (t resumeToken) encode() []byte {
	if mutant.On("feed-token") {
		t.allRead = t.watermark
	}
	b := binary.BigEndian.AppendUint64(append(make([]byte, 0, 40), tokenFormat), t.owner)
	b = binary.BigEndian.AppendUint64(b, uint64(t.watermark))
	for _, v := range [...]uint64{uint64(t.watermark - t.allRead), uint64(t.baseline - min(t.baseline, t.allRead)), t.generation, t.namespace, t.since} {
		b = binary.AppendUvarint(b, v)
	}
	return binary.BigEndian.AppendUint32(b, crc32.ChecksumIEEE(b))
}

func decodeToken(b []byte) (resumeToken, error) {
	bad := kverror.Errorf(codes.InvalidArgument, kverror.ReasonBadRequest, "the token is damaged, or is not the resume token of a watch: begin again without it").With("field", "token")
	end := len(b) - 4
	if end < 17 || b[0] != tokenFormat || crc32.ChecksumIEEE(b[:end]) != binary.BigEndian.Uint32(b[end:]) {
		return resumeToken{}, bad
	}
	t := resumeToken{owner: binary.BigEndian.Uint64(b[1:]), position: position{watermark: hlc.Timestamp(binary.BigEndian.Uint64(b[9:]))}}
	var behind, known uint64
	rest := b[17:end]
	for _, into := range [...]*uint64{&behind, &known, &t.generation, &t.namespace, &t.since} {
		v, n := binary.Uvarint(rest)
		if n <= 0 {
			return resumeToken{}, bad
		}
		*into, rest = v, rest[n:]
	}
	if len(rest) > 0 || behind > uint64(t.watermark) {
		return resumeToken{}, bad
	}
	t.allRead = t.watermark - hlc.Timestamp(behind)
	t.baseline = t.allRead + hlc.Timestamp(known)
	return t, nil
}

type selection struct {
	// An empty end means no end.
	start, end    []byte
	share, shares uint32
	// skippedSites are linked clusters whose writes are left out.
	skippedSites []byte
}

func (s *selection) hasVnode(v uint32) bool { return s.shares == 0 || v%s.shares == s.share }

func (s *selection) has(vnode uint32, key []byte) bool {
	return string(key) >= string(s.start) && (len(s.end) == 0 || string(key) < string(s.end)) && s.hasVnode(vnode)
}

// ofUsers leaves out the pages of collections, which are most of the bytes in some logs. Locks and range tombstones are always read.
func (s selection) ofUsers(rule partition.Rule) selection {
	s.end = rule.UserEnd(s.end)
	return s
}

// vnodes returns those that may have selected keys.
func (s *selection) vnodes(t *topology.Topology, ns *topology.Namespace) (out []uint32) {
	if _, one := ns.Partition.OfRange(s.start, s.end); one || string(s.end) == string(s.start)+"\x00" && len(s.start) > 0 {
		return slices.DeleteFunc([]uint32{t.VnodeOf(ns, s.start)}, func(v uint32) bool { return !s.hasVnode(v) })
	}
	for _, v := range t.VnodesOf(ns) {
		if s.hasVnode(v) {
			out = append(out, v)
		}
	}
	return out
}
