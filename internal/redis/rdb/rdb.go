// Package rdb reads the snapshots of Redis and Valkey, and reads and writes the payloads of DUMP. It holds one piece of a collection at a
// time, and believes no length before the bytes have come. It knows neither commands nor how Kvasir stores anything.
//
// As in a recursive parser, a failure is a panic, which the exported functions turn into an error.
package rdb

import (
	"bufio"
	"bytes"
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"slices"
	"strconv"
)

// Piece is a string, or some members of a collection.
type Piece struct {
	Database int
	Key      string
	// ExpiresAt is in milliseconds since 1970, or 0 for never.
	ExpiresAt int64
	// Type is as the command TYPE names it. A string has Value, and the others have Members, whose words are those of dump.Member.
	Type    string
	Value   []byte
	Members [][]string
	// Offset is the number of members in earlier pieces. More is set if a later one follows.
	Offset int
	More   bool
	// Lacks, unless it is "", says what the pieces of the key leave out. Only the last one has it, which may then have no Type.
	Lacks string
}

// Notes is what a snapshot has besides keys.
type Notes struct {
	// Libraries has the code of the libraries of functions, up to about maxLibrariesBytes.
	Libraries []string
	// StreamDatabase is the database that is selected in the commands which follow the snapshot of a replica.
	StreamDatabase int
	// AOFBase is set for the first part of an append-only file. The later writes are in other files.
	AOFBase bool
}

// ErrDamaged is what the errors match that are about wrong bytes.
var ErrDamaged = errors.New("it is damaged")

// ErrVersion is what those match that are about a format that this package cannot read, such as that of a later Redis.
var ErrVersion = errors.New("kvctl and Kvasir do not know its format")

// HeadBytes is how many bytes Is needs.
const HeadBytes = 16

// Is reports whether some bytes are the beginning of a snapshot, of whichever version. A text such as REDIS_URL=… is none: it lacks
// the bytes that begin the first item.
func Is(head []byte) bool {
	named := bytes.HasPrefix(head, []byte("REDIS")) || bytes.HasPrefix(head, []byte("VALKEY"))
	binary := slices.ContainsFunc(head[:min(len(head), HeadBytes)], func(b byte) bool { return b == 0 || b >= opFunction })
	return (named && binary) || bytes.HasPrefix(head, []byte("REDIS00")) || bytes.HasPrefix(head, []byte("VALKEY0"))
}

// The bytes that begin an item which is no key.
const (
	// opSlotImport is Valkey's. In Redis, that number begins the data that modules have attached to the next key.
	opSlotImport = 243 + iota
	opSlotInfo
	opFunction
	opFunctionDraft
	opModuleAux
	opIdle
	opFrequency
	opAux
	opResize
	opExpiresMillis
	opExpiresSeconds
	opSelect
	opEnd
)

// maxLibrariesBytes is far more than a namespace accepts, so its refusal tells that some are missing. Each library counts libraryBytes
// besides its code.
const maxLibrariesBytes, libraryBytes = 16 << 20, 64

// maxVersion is the last one that may have the known layout. Within it, an unknown item ends the snapshot.
const maxVersion = 99

// Read reads a snapshot up to its checksum, and no further. The pieces before an error may be damaged, too. An error of yield is returned as it is.
func Read(in *bufio.Reader, yield func(Piece) error) (notes Notes, err error) {
	r := &reader{in: in, yield: yield}
	defer r.catch(&err)
	head := r.fixed(9)
	version := r.version(head)
	// importing has the slots that the node is still receiving. Their keys are incomplete, and belong to another node.
	var importing [Slots]bool
	librariesBytes := 0
	for database, expiresAt, lacks := 0, int64(0), ""; ; {
		switch op := r.byte(); op {
		case opSlotImport:
			if r.valkey {
				r.slotImport(&importing)
			} else {
				r.skipKeyMetadata()
				lacks = "a module has attached data to it, which Kvasir does not support"
			}
		case opSlotInfo:
			r.skipLengths(3)
		case opFunction:
			code := r.text()
			if librariesBytes < maxLibrariesBytes {
				notes.Libraries, librariesBytes = append(notes.Libraries, code), librariesBytes+len(code)+libraryBytes
			}
		case opModuleAux:
			r.skipLengths(3)
			r.skipModule()
		case opIdle:
			r.length()
		case opFrequency:
			r.byte()
		case opAux:
			switch name, value := r.text(), r.text(); name {
			case "repl-stream-db":
				notes.StreamDatabase, _ = strconv.Atoi(value)
			case "aof-base":
				notes.AOFBase = value == "1"
			}
		case opResize:
			r.skipLengths(2)
		case opExpiresMillis:
			expiresAt = max(r.millis(), 1)
		case opExpiresSeconds:
			expiresAt = max(1000*int64(binary.LittleEndian.Uint32(r.fixed(4))), 1)
		case opSelect:
			database = int(min(r.length(), 1<<30))
		case opEnd:
			if sum := r.sum; version >= 5 { // a sum of 0 was not computed
				if stored := binary.LittleEndian.Uint64(r.fixed(8)); stored != 0 && stored != sum {
					r.damaged("its checksum is wrong")
				}
			}
			return notes, nil
		default:
			if op > kindStream5 { // what follows may be no key
				r.unknown(op)
			}
			r.piece = Piece{Database: database, ExpiresAt: expiresAt, Lacks: lacks}
			r.piece.Key, expiresAt, lacks = r.text(), 0, ""
			r.skipping = r.importsSlots && importing[Slot(r.piece.Key)]
			r.value(op)
			r.flush(false)
		}
	}
}

// version returns the one at the beginning of a snapshot, and notes which server has written it.
func (r *reader) version(head []byte) int {
	digits, found := bytes.CutPrefix(head, []byte("REDIS"))
	if !found {
		digits, r.valkey = bytes.CutPrefix(head, []byte("VALKEY"))
	}
	if !found && !r.valkey {
		r.damaged("it does not begin as a snapshot does")
	}
	version, err := strconv.Atoi(string(digits))
	if err != nil || version < 1 || version > maxVersion {
		panic(failure{fmt.Errorf("%w: it begins with %q, so it is damaged, or from a later version", ErrVersion, head)})
	}
	return version
}

// slotImport reads the name of a migration, and marks its ranges of slots.
func (r *reader) slotImport(importing *[Slots]bool) {
	r.bytes()
	r.importsSlots = true
	for range r.length() {
		first, last := r.length(), r.length()
		if first > last || last >= Slots {
			r.damaged("a range of slots is impossible")
		}
		for slot := first; slot <= last; slot++ {
			importing[slot] = true
		}
	}
}

func (r *reader) skipKeyMetadata() {
	for range r.length() {
		r.fixed(4) // the class
		r.skipModule()
	}
}

// footerBytes is the size of what follows the value in a payload: its version, and the checksum.
const footerBytes = 10

// The versions of Redis and Valkey have been different ones since 12, and 80.
const firstValkeyVersion = 80

// ErrChecksum is the error of a payload whose footer is wrong.
var ErrChecksum = errors.New("the checksum is wrong")

// Restore reads a payload of DUMP. Its pieces have no key.
func Restore(payload []byte, yield func(Piece) error) (err error) {
	end := len(payload) - footerBytes
	if end < 1 || checksum(0, payload[:end+2]) != binary.LittleEndian.Uint64(payload[end+2:]) {
		return ErrChecksum
	}
	r := &reader{in: bufio.NewReader(bytes.NewReader(payload[:end])), yield: yield, valkey: binary.LittleEndian.Uint16(payload[end:]) >= firstValkeyVersion}
	defer r.catch(&err)
	r.value(r.byte())
	if _, err := r.in.ReadByte(); err != io.EOF || r.piece.Type != "string" && r.piece.Members == nil && r.piece.Lacks == "" {
		r.damaged("it has more than a value, or less")
	}
	r.flush(false)
	return nil
}

// reader reads values.
type reader struct {
	in     *bufio.Reader
	valkey bool
	// importsSlots is set if the node was receiving some. skipping is set while a key of such a slot is read.
	importsSlots, skipping bool
	// offset and sum are the count and the checksum of the bytes so far.
	offset int64
	sum    uint64
	// piece is the one that is being filled, with words of pieceSize bytes.
	piece     Piece
	pieceSize int
	yield     func(Piece) error
}

type failure struct{ error }

func (r *reader) catch(err *error) {
	switch cause := recover().(type) {
	case nil:
	case failure:
		*err = cause.error
	default:
		panic(cause)
	}
}

func (r *reader) damaged(why string) {
	panic(failure{fmt.Errorf("%w before byte %d: %s", ErrDamaged, r.offset, why)})
}

// opEnterpriseLRU is an item that only Redis Enterprise writes.
const opEnterpriseLRU = 107

func (r *reader) unknown(kind byte) {
	why := "so it is damaged, or from a later version"
	switch kind {
	case kindZipmap:
		why = "a hash of Redis 2.4 or earlier: load the file into a later Redis, and write it again with SAVE"
	case kindModuleDraft, opFunctionDraft:
		why = "which only release candidates of Redis have written: copy the keys from the running server"
	case opEnterpriseLRU:
		why = "which only Redis Enterprise writes: copy the keys from the running server"
	}
	panic(failure{fmt.Errorf("%w: before byte %d is an item of kind %d, %s", ErrVersion, r.offset, kind, why)})
}

// A piece is small enough for one command.
const (
	pieceMembers = 500
	pieceBytes   = 256 << 10
)

// add adds a member.
func (r *reader) add(words ...string) {
	if len(r.piece.Members) == pieceMembers || r.pieceSize >= pieceBytes {
		r.flush(true)
	}
	r.piece.Members = append(r.piece.Members, words)
	for _, word := range words {
		r.pieceSize += len(word) + 16
	}
}

func (r *reader) flush(more bool) {
	p := r.piece
	r.piece.Offset, r.piece.Members, r.pieceSize = p.Offset+len(p.Members), nil, 0
	if p.More = more; more {
		p.Lacks = ""
	}
	if p.Type != "string" && p.Members == nil { // Redis skips empty keys, too
		if p.Type = ""; p.Lacks == "" {
			return
		}
	}
	if r.skipping {
		return
	}
	if err := r.yield(p); err != nil {
		panic(failure{err})
	}
}
