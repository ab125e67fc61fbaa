package gossip

import (
	"encoding/binary"
	"errors"
	"fmt"

	"github.com/kvasirdb/kvasir/internal/core/slowness"
)

// metaVersion is the version of the encoding of Meta, its first byte. Later releases
// may append fields without a new one: what follows the known fields is ignored.
const metaVersion = 1

var errBadMeta = errors.New("gossip: malformed metadata")

// Meta is what a process says of itself. Gossip does not interpret it.
type Meta struct {
	// Incarnation is that of a node, 0 for an orchestrator.
	Incarnation uint64
	// Epoch is that of the topology the process has.
	Epoch uint64
	State byte
	// Full is set for a node that stores no new values because its disk is full.
	Full bool
	// Low is set for a node that stores no copied data because its disk is low on space.
	Low bool
	// Disk and Network say how slow the syncs of a node are, and its round trips to most others.
	Disk, Network slowness.Level
}

// The bits that stand for Meta.Full and Meta.Low.
const (
	flagFull = 1 << iota
	flagLow
)

// encode writes version, state, incarnation, epoch, flags and levels, in at most 25 bytes.
func (m Meta) encode() []byte {
	b := []byte{metaVersion, m.State}
	b = binary.AppendUvarint(b, m.Incarnation)
	b = binary.AppendUvarint(b, m.Epoch)
	flags := byte(0)
	if m.Full {
		flags |= flagFull
	}
	if m.Low {
		flags |= flagLow
	}
	return append(b, flags, byte(m.Disk), byte(m.Network))
}

// decodeMeta reads what encode wrote.
func decodeMeta(b []byte) (Meta, error) {
	if len(b) < 2 {
		return Meta{}, errBadMeta
	}
	if b[0] != metaVersion {
		return Meta{}, fmt.Errorf("gossip: metadata of version %d is not known", b[0])
	}
	m := Meta{State: b[1]}
	b = b[2:]
	for _, field := range []*uint64{&m.Incarnation, &m.Epoch} {
		v, n := binary.Uvarint(b)
		if n <= 0 {
			return Meta{}, errBadMeta
		}
		*field, b = v, b[n:]
	}
	if len(b) == 0 {
		return Meta{}, errBadMeta
	}
	m.Full = b[0]&flagFull != 0
	m.Low = b[0]&flagLow != 0
	if len(b) >= 3 { // the previous release sends no levels
		m.Disk, m.Network = slowness.Level(b[1]), slowness.Level(b[2])
	}
	return m, nil
}
