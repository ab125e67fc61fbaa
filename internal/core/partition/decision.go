package partition

import (
	"encoding/binary"

	"github.com/kvasirdb/kvasir/internal/core/caspaxos"
	"github.com/kvasirdb/kvasir/internal/core/hlc"
	"github.com/kvasirdb/kvasir/internal/core/record"
	"github.com/kvasirdb/kvasir/internal/core/varint"
)

// This file has what the commit of a transaction across partitions decides, and its encoding, which heads store. All numbers are uvarints,
// and bytes follow their length.
//
//	part     head, version of the lock, count of effects, each
//	effect   version, writes, log, segments, count of cleared ranges, the start and end of each, request, outcome
//	outcome  verdict, version, number, reply
//	request  identifier, contents, since
//	version  time, incarnation

// Part is what a transaction does to one partition.
type Part struct {
	Head []byte
	// Lock is the version of the transaction's lock there.
	Lock record.Version
	// Effects are in the order of their versions.
	Effects []Effect
}

// Effect is what one program does to one partition.
type Effect struct {
	Version record.Version
	// Writes are encoded as a segment. A large program has a Log instead.
	Writes []byte
	Log    Log
	// Cleared are the ranges that get range tombstones, after the writes. No effect may follow.
	Cleared []KeyRange
	// Request and Outcome are for the ledger of the program's home. Elsewhere they are zero.
	Request record.Transaction
	Outcome caspaxos.Outcome
}

// Changes reports whether the effect changes a key.
func (e Effect) Changes() bool { return len(e.Writes) > 0 || e.Log.Segments > 0 || len(e.Cleared) > 0 }

// EncodeParts returns the encoding of some parts.
func EncodeParts(parts []Part) (b []byte) {
	for _, p := range parts {
		b = varint.AppendBytes(b, p.Head)
		b = appendVersion(b, p.Lock)
		b = binary.AppendUvarint(b, uint64(len(p.Effects)))
		for _, e := range p.Effects {
			b = e.append(b)
		}
	}
	return b
}

func (e Effect) append(b []byte) []byte {
	b = appendVersion(b, e.Version)
	b = varint.AppendBytes(b, e.Writes)
	b = appendNumbers(b, e.Log.ID, uint64(e.Log.Segments), uint64(len(e.Cleared)))
	for _, r := range e.Cleared {
		b = varint.AppendBytes(b, r.Start)
		b = varint.AppendBytes(b, r.End)
	}
	b = appendRequest(b, e.Request)
	return appendOutcome(b, e.Outcome)
}

// DecodeParts is the inverse of EncodeParts. The result aliases b. Only coordinators write parts, and checksums protect them.
func DecodeParts(b []byte) (parts []Part) {
	for in := (&varint.Reader{Rest: b}); len(in.Rest) > 0; {
		p := Part{Head: in.Bytes(), Lock: readVersion(in)}
		for n := in.Number(); n > 0 && !in.Bad; n-- {
			p.Effects = append(p.Effects, readEffect(in))
		}
		parts = append(parts, p)
	}
	return parts
}

func readEffect(in *varint.Reader) Effect {
	e := Effect{Version: readVersion(in), Writes: in.Bytes(), Log: Log{in.Number(), int(in.Number())}}
	for n := in.Number(); n > 0 && !in.Bad; n-- {
		e.Cleared = append(e.Cleared, KeyRange{in.Bytes(), in.Bytes()})
	}
	e.Request = readRequest(in)
	e.Outcome = readOutcome(in)
	return e
}

func appendOutcome(b []byte, o caspaxos.Outcome) []byte {
	b = appendNumbers(b, uint64(o.Verdict))
	b = appendVersion(b, o.Version)
	b = appendNumbers(b, uint64(o.Number))
	return varint.AppendBytes(b, o.Reply)
}

func readOutcome(in *varint.Reader) caspaxos.Outcome {
	return caspaxos.Outcome{Verdict: caspaxos.Verdict(in.Number()), Version: readVersion(in), Number: int64(in.Number()), Reply: in.Bytes()}
}

func appendRequest(b []byte, t record.Transaction) []byte {
	return appendNumbers(b, t.ID, uint64(t.Contents), uint64(t.Since))
}

func readRequest(in *varint.Reader) record.Transaction {
	return record.Transaction{ID: in.Number(), Contents: uint32(in.Number()), Since: hlc.Timestamp(in.Number())}
}

func appendVersion(b []byte, v record.Version) []byte {
	return appendNumbers(b, uint64(v.Time), v.Incarnation)
}

func readVersion(in *varint.Reader) record.Version {
	return record.Version{Time: hlc.Timestamp(in.Number()), Incarnation: in.Number()}
}

func appendNumbers(b []byte, numbers ...uint64) []byte {
	for _, n := range numbers {
		b = binary.AppendUvarint(b, n)
	}
	return b
}
