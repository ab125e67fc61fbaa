package topology

import (
	"fmt"
	"slices"
)

// AuditMode says which requests for a namespace's records the nodes note in their audit logs. They always
// note refused ones.
type AuditMode uint8

// The modes. Their numbers are those of the wire format.
const (
	AuditOff AuditMode = iota
	AuditWrites
	// AuditAll: reads, writes and reports.
	AuditAll
)

var auditModes = []string{"off", "writes", "all"}

// ParseAuditMode reads off, writes or all.
func ParseAuditMode(s string) (AuditMode, error) {
	i := slices.Index(auditModes, s)
	if i < 0 {
		return 0, fmt.Errorf("bad audit mode %q: want off, writes or all", s)
	}
	return AuditMode(i), nil
}

// String writes a mode as ParseAuditMode reads it.
func (m AuditMode) String() string { return Word("audit-mode", m, auditModes) }
