package record

import (
	"encoding/binary"

	"github.com/kvasirdb/kvasir/internal/core/hlc"
)

// Replies is an encoded list of the results that do not fit into Request.Number, the oldest first. Each is named by the time of its
// request's version:
//
//	time(8) length(uvarint) reply
type Replies []byte

// Replies returns the replies of the requests in the ledger. They alias the record.
func (r Record) Replies() Replies { return r.Fields.Get(fieldReplies) }

// WithReplies returns the record with other replies.
func (r Record) WithReplies(l Replies) Record {
	if len(l) == 0 {
		l = nil
	}
	r.Fields = r.Fields.With(fieldReplies, l)
	return r
}

// Append adds a reply, as append does.
func (l Replies) Append(at hlc.Timestamp, reply []byte) Replies {
	return appendKey(binary.BigEndian.AppendUint64(l, uint64(at)), reply)
}

// Find returns the reply of a time, or nil.
func (l Replies) Find(at hlc.Timestamp) []byte {
	for in := (reader{b: l}); len(in.b) > 0; {
		if t, reply := in.fixed(8), in.key(); hlc.Timestamp(t) == at {
			return reply
		}
	}
	return nil
}

// After returns the latest replies that are later than a time, and have at most maxBytes together.
func (l Replies) After(t hlc.Timestamp, maxBytes int) Replies {
	for in := (reader{b: l}); len(l) > 0 && (hlc.Timestamp(in.fixed(8)) <= t || len(l) > maxBytes); l = in.b {
		in.key()
	}
	return l
}
