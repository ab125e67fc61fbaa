package topology

import (
	"fmt"
	"slices"
	"strings"

	topologyv1 "github.com/kvasirdb/kvasir/proto/kvasir/topology/v1"
)

// AccessMode says whether nodes and orchestrators check who may do what.
type AccessMode uint8

// The modes. Their numbers are those of the wire format.
const (
	// AccessOff: nothing is checked.
	AccessOff AccessMode = iota
	// AccessWarn: nothing is refused, but the log and a metric say what would be.
	AccessWarn
	AccessOn
)

// String names a mode.
func (m AccessMode) String() string { return Word("access", m, []string{"off", "warn", "on"}) }

// Rights is a set of things that a user may do.
type Rights uint8

// The rights. Right number n of the wire format is bit n−1.
const (
	// Read and Write are about the records of a namespace, Report is about reports on them.
	Read Rights = 1 << iota
	Write
	Report
	// Manage is the right to change the settings of a namespace, and to drop it.
	Manage
	// Operate is the right to change and watch the cluster. It does not include the others.
	Operate
)

// OfNamespace are the rights that can be granted for a single namespace.
const OfNamespace = Read | Write | Report | Manage

// rightNames has the names of the rights, in order of their bits.
var rightNames = []string{"read", "write", "report", "manage", "operate"}

// ParseRights reads rights that are separated by commas.
func ParseRights(s string) (Rights, error) {
	var out Rights
	for name := range strings.SplitSeq(s, ",") {
		bit := slices.Index(rightNames, strings.TrimSpace(name))
		if bit < 0 {
			return 0, fmt.Errorf("there is no permission %q: write read, write, report, manage or operate, or several with commas", strings.TrimSpace(name))
		}
		out |= 1 << bit
	}
	return out, nil
}

// String writes rights as ParseRights reads them. The empty set is none.
func (r Rights) String() string {
	if r == 0 {
		return "none"
	}
	var names []string
	for i, name := range rightNames {
		if r&(1<<i) != 0 {
			names = append(names, name)
		}
	}
	return strings.Join(names, ",")
}

// RightsFromProto converts rights. It ignores those that this version does not know.
func RightsFromProto(pb []topologyv1.Right) (r Rights) {
	for _, right := range pb {
		if right >= 1 && int(right) <= len(rightNames) {
			r |= 1 << (right - 1)
		}
	}
	return r
}

// Proto converts rights to their wire form.
func (r Rights) Proto() (out []topologyv1.Right) {
	for i := range rightNames {
		if r&(1<<i) != 0 {
			out = append(out, topologyv1.Right(i+1))
		}
	}
	return out
}
