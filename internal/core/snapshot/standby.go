package snapshot

import (
	"encoding/binary"
	"fmt"

	"github.com/kvasirdb/kvasir/internal/core/hlc"
)

// StandbyView says where the readers of a conditional standby find whole transactions (rule 10). Its copier writes it. The zero value
// stands for a standby at rest, whose records can be read as they are.
type StandbyView struct {
	// Applying is set while the copier may be applying changes, key by key.
	Applying bool
	// Snapshot is from between two batches of changes, or 0 if there is none.
	Snapshot hlc.Timestamp
}

// StandbyViewKey returns the key of a standby's view in topology.LinksNamespace.
func StandbyViewKey(standby uint32) []byte { return fmt.Appendf(nil, "standby-view/%d", standby) }

// Encode returns no bytes for a standby at rest, and otherwise the 8 bytes of the snapshot.
func (v StandbyView) Encode() []byte {
	if !v.Applying {
		return []byte{}
	}
	return binary.BigEndian.AppendUint64(nil, uint64(v.Snapshot))
}

// DecodeStandbyView is the inverse of Encode.
func DecodeStandbyView(b []byte) (StandbyView, error) {
	switch len(b) {
	case 0:
		return StandbyView{}, nil
	case 8:
		return StandbyView{Applying: true, Snapshot: hlc.Timestamp(binary.BigEndian.Uint64(b))}, nil
	}
	return StandbyView{}, fmt.Errorf("the view of a standby is damaged: %x", b)
}
