package antientropy

import (
	"bytes"

	"github.com/kvasirdb/kvasir/internal/core/hlc"
	"github.com/kvasirdb/kvasir/internal/core/record"
	replicav1 "github.com/kvasirdb/kvasir/proto/kvasir/replica/v1"
)

// span is a range of keys. An empty end means that it has no end.
type span struct{ start, end []byte }

// differing returns the spans of within in which two lists of Merkle nodes differ. Two nodes are equal if they have the same
// start, end and hash. The shape of a tree depends only on its keys, so equal records have equal nodes.
func differing(mine, theirs []*replicav1.DigestNode, within span) []span {
	var out []span
	extend := func(start, end []byte) {
		if len(out) > 0 && bytes.Equal(out[len(out)-1].end, start) && len(start) > 0 {
			out[len(out)-1].end = end
			return
		}
		out = append(out, span{start, end})
	}
	i, j := 0, 0
	at := within.start
	for i < len(mine) || j < len(theirs) {
		a, aEnd := nodeAt(mine, i, within)
		b, bEnd := nodeAt(theirs, j, within)
		if a != nil && b != nil && sameStart(a, b, at) && bytes.Equal(aEnd, bEnd) && bytes.Equal(a.GetHash(), b.GetHash()) && a.GetRecords() == b.GetRecords() {
			at, i, j = aEnd, i+1, j+1
			continue
		}
		// Up to the next key at which both lists begin a node.
		end := within.end
		for i < len(mine) || j < len(theirs) {
			_, aEnd = nodeAt(mine, i, within)
			_, bEnd = nodeAt(theirs, j, within)
			c := compareEnds(aEnd, bEnd)
			if c <= 0 {
				i++
			}
			if c >= 0 {
				j++
			}
			if c == 0 {
				end = aEnd
				break
			}
		}
		extend(at, end)
		at = end
	}
	return out
}

// nodeAt returns the i-th node and its end, or nil and the end of within after the last node.
func nodeAt(nodes []*replicav1.DigestNode, i int, within span) (*replicav1.DigestNode, []byte) {
	if i >= len(nodes) {
		return nil, within.end
	}
	if i+1 < len(nodes) {
		return nodes[i], nodes[i+1].GetStart()
	}
	return nodes[i], within.end
}

// sameStart reports whether two nodes begin at the same key. The first node of a span may begin before it in one list.
func sameStart(a, b *replicav1.DigestNode, at []byte) bool {
	return bytes.Equal(a.GetStart(), b.GetStart()) && bytes.Compare(a.GetStart(), at) >= 0
}

// compareEnds orders ends of spans. An empty end is the last.
func compareEnds(a, b []byte) int {
	switch {
	case len(a) == 0 && len(b) == 0:
		return 0
	case len(a) == 0:
		return 1
	case len(b) == 0:
		return -1
	}
	return bytes.Compare(a, b)
}

// keyDiff has the keys of which the peer has a newer record (pull), and those of which this node has one (push).
type keyDiff struct {
	pull, push [][]byte
	// pulled and pushed are the versions of the newer records.
	pulled, pushed []record.Version
}

// compare merges two lists of headers in order of keys. Records that the certificate allows to remove count as absent.
func compare(mine, theirs []*replicav1.Entry, certificate hlc.Timestamp) (d keyDiff, err error) {
	i, j := 0, 0
	for i < len(mine) || j < len(theirs) {
		c := 0
		switch {
		case i == len(mine):
			c = 1
		case j == len(theirs):
			c = -1
		default:
			c = bytes.Compare(mine[i].GetKey(), theirs[j].GetKey())
		}
		var a, b record.Record
		var key []byte
		if c <= 0 {
			key = mine[i].GetKey()
			if a, err = decodeUnlessRemovable(mine[i].GetRecord(), certificate); err != nil {
				return d, err
			}
			i++
		}
		if c >= 0 {
			key = theirs[j].GetKey()
			if b, err = decodeUnlessRemovable(theirs[j].GetRecord(), certificate); err != nil {
				return d, err
			}
			j++
		}
		switch h := record.CompareHeaders(a, b); {
		case h > 0:
			d.push, d.pushed = append(d.push, key), append(d.pushed, a.Version)
		case h < 0:
			d.pull, d.pulled = append(d.pull, key), append(d.pulled, b.Version)
		}
	}
	return d, nil
}

// decodeUnlessRemovable decodes a header, and returns none for a record that the certificate allows to remove.
func decodeUnlessRemovable(header []byte, certificate hlc.Timestamp) (record.Record, error) {
	rec, err := record.Decode(header)
	if err != nil {
		return rec, err
	}
	if at, dies := rec.DeadAt(); dies && at <= certificate {
		return record.Record{}, nil
	}
	return rec, nil
}

// split returns the keys for which is reports true, and the others.
func (d keyDiff) split(is func(key []byte) bool) (these, others keyDiff) {
	of := map[bool]*keyDiff{true: &these, false: &others}
	for i, key := range d.pull {
		to := of[is(key)]
		to.pull, to.pulled = append(to.pull, key), append(to.pulled, d.pulled[i])
	}
	for i, key := range d.push {
		to := of[is(key)]
		to.push, to.pushed = append(to.push, key), append(to.pushed, d.pushed[i])
	}
	return these, others
}
