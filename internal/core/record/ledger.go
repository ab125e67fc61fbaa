package record

import (
	"bytes"
	"encoding/binary"
	"fmt"
	"iter"
	"slices"

	"github.com/kvasirdb/kvasir/internal/core/hlc"
)

// Ledger is what a record in a conditional namespace has besides the value. There, each write of a key is a Paxos round, and the version
// of the record is the ballot of that round: see package caspaxos.
type Ledger struct {
	// Written is the version that clients see, that of the last write. The ballot is another one if a
	// later round only wrote again what it found. It is zero if nobody has written the key.
	Written Version
	// Forgotten is the latest version of a request that was removed from Requests, or zero.
	Forgotten hlc.Timestamp
	// Requests are the latest requests that have written the key, or that a round had to refuse for good.
	Requests Requests
}

// Request is what the ledger keeps of a request, so that its client can repeat it.
type Request struct {
	// ID and Contents are hashes of the request's identifier and of what it asked for.
	ID       uint64
	Contents uint32
	// Verdict is what became of it, in the words of package caspaxos.
	Verdict uint8
	// Version is that of the write; of a refused request, one that no write has.
	Version Version
	// Number is the result of a request that has one.
	Number int64
}

// Requests is an encoded list of requests, the oldest first.
type Requests []byte

// requestLen is the length of an encoded request: ID(8) contents(4) verdict(1) timestamp(8)
// incarnation(8) number(8), all big-endian.
const requestLen = 37

// Len returns the number of requests.
func (l Requests) Len() int { return len(l) / requestLen }

// All returns the requests, the oldest first.
func (l Requests) All() iter.Seq[Request] {
	return func(yield func(Request) bool) {
		for ; len(l) >= requestLen; l = l[requestLen:] {
			if !yield(l.first()) {
				return
			}
		}
	}
}

func (l Requests) first() Request {
	return Request{
		ID: binary.BigEndian.Uint64(l), Contents: binary.BigEndian.Uint32(l[8:]), Verdict: l[12],
		Version: Version{Time: hlc.Timestamp(binary.BigEndian.Uint64(l[13:])), Incarnation: binary.BigEndian.Uint64(l[21:])},
		Number:  int64(binary.BigEndian.Uint64(l[29:])),
	}
}

// Find returns the request with an identifier.
func (l Requests) Find(id uint64) (Request, bool) {
	for ; len(l) >= requestLen; l = l[requestLen:] {
		if binary.BigEndian.Uint64(l) == id {
			return l.first(), true
		}
	}
	return Request{}, false
}

// With returns the list with one more request. The list itself does not change.
func (l Requests) With(r Request) Requests { return slices.Clip(l).Append(r) }

// Append is With, but uses the spare capacity of the list, as append does.
func (l Requests) Append(r Request) Requests {
	out := binary.BigEndian.AppendUint64(slices.Grow(l, requestLen), r.ID)
	out = binary.BigEndian.AppendUint32(out, r.Contents)
	out = append(out, r.Verdict)
	out = binary.BigEndian.AppendUint64(out, uint64(r.Version.Time))
	out = binary.BigEndian.AppendUint64(out, r.Version.Incarnation)
	return binary.BigEndian.AppendUint64(out, uint64(r.Number))
}

// Since returns the requests from the first one that is not older than a time, at most the last most of
// them, and the latest version of those that are left out.
func (l Requests) Since(oldest hlc.Timestamp, most int) (kept Requests, forgotten hlc.Timestamp) {
	for l.Len() > 0 {
		v := l.first().Version.Time
		if v >= oldest && l.Len() <= most {
			break
		}
		forgotten = max(forgotten, v)
		l = l[requestLen:]
	}
	return l, forgotten
}

// Written returns the version that clients see.
func (r Record) Written() Version {
	if r.Ledger != nil {
		return r.Ledger.Written
	}
	return r.Version
}

// Base returns the ballot that a majority had promised when the record was proposed. That is its version, unless its round was chained to
// an earlier one of the same proposer: see package caspaxos. A field then has the difference of the times, as a uvarint.
func (r Record) Base() Version {
	base := r.Version
	if len(r.Fields) > 0 {
		earlier, _ := binary.Uvarint(r.Fields.Get(fieldBase))
		base.Time -= min(hlc.Timestamp(earlier), base.Time)
	}
	return base
}

// WithBase returns the record with another time of Base. 0 stands for that of its version.
// REQUIRES: the time is not after the version.
func (r Record) WithBase(t hlc.Timestamp) Record {
	var content []byte
	if t != 0 && t != r.Version.Time {
		content = binary.AppendUvarint(make([]byte, 0, binary.MaxVarintLen64), uint64(r.Version.Time-t))
	}
	r.Fields = r.Fields.With(fieldBase, content)
	return r
}

// The ledger is encoded after the expiry, where the kind has the flag 0x20:
//
//	byte       0x01 set when the version that clients see is another one than the record's
//	           0x02 set when requests were forgotten
//	8 bytes    timestamp of the version that clients see, when flagged
//	uvarint    incarnation, when flagged
//	8 bytes    latest version of a forgotten request, when flagged
//	uvarint    number of requests
//	37 bytes   each request
const (
	flagWritten   = 0x01
	flagForgotten = 0x02
)

func appendLedger(dst []byte, l *Ledger, ballot Version) []byte {
	flags := byte(0)
	if l.Written != ballot {
		flags |= flagWritten
	}
	if l.Forgotten != 0 {
		flags |= flagForgotten
	}
	dst = append(dst, flags)
	if flags&flagWritten != 0 {
		dst = binary.BigEndian.AppendUint64(dst, uint64(l.Written.Time))
		dst = binary.AppendUvarint(dst, l.Written.Incarnation)
	}
	if flags&flagForgotten != 0 {
		dst = binary.BigEndian.AppendUint64(dst, uint64(l.Forgotten))
	}
	dst = binary.AppendUvarint(dst, uint64(l.Requests.Len()))
	return append(dst, l.Requests...)
}

var errBadLedger = fmt.Errorf("%w: bad ledger", ErrCorrupt)

// decodeLedger returns the ledger, and what follows it.
func decodeLedger(b []byte, ballot Version) (*Ledger, []byte, error) {
	if len(b) == 0 || b[0]&^(flagWritten|flagForgotten) != 0 {
		return nil, nil, errBadLedger
	}
	l, flags := &Ledger{Written: ballot}, b[0]
	b = b[1:]
	var ok bool
	if flags&flagWritten != 0 {
		if len(b) < 8 {
			return nil, nil, errBadLedger
		}
		l.Written = Version{Time: hlc.Timestamp(binary.BigEndian.Uint64(b))}
		if l.Written.Incarnation, b, ok = uvarint(b[8:]); !ok || l.Written == ballot {
			return nil, nil, errBadLedger
		}
	}
	if flags&flagForgotten != 0 {
		if len(b) < 8 {
			return nil, nil, errBadLedger
		}
		if l.Forgotten = hlc.Timestamp(binary.BigEndian.Uint64(b)); l.Forgotten == 0 {
			return nil, nil, errBadLedger
		}
		b = b[8:]
	}
	n, b, ok := uvarint(b)
	if !ok || n > uint64(len(b)/requestLen) {
		return nil, nil, errBadLedger
	}
	if size := int(n) * requestLen; size > 0 {
		l.Requests, b = Requests(b[:size:size]), b[size:]
	}
	return l, b, nil
}

// compareLedgers orders the ledgers of records with equal headers. There is none of which the protocol
// makes two, so the order only has to be the same everywhere.
func compareLedgers(a, b Record) int {
	if a.Ledger == nil && b.Ledger == nil {
		return 0
	}
	var ea, eb []byte
	if a.Ledger != nil {
		ea = appendLedger(nil, a.Ledger, a.Version)
	}
	if b.Ledger != nil {
		eb = appendLedger(nil, b.Ledger, b.Version)
	}
	return bytes.Compare(ea, eb)
}
