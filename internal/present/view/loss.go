package view

import (
	"fmt"
	"io"
	"strings"

	"github.com/kvasirdb/kvasir/internal/control/clusterstate"
	"github.com/kvasirdb/kvasir/internal/core/topology"
	"github.com/kvasirdb/kvasir/internal/present/display"
)

// LossDoc is what is given up, as a document.
type LossDoc struct {
	Nodes      []string `json:"nodes"`
	Vnodes     []uint32 `json:"vnodes"`
	Namespaces []string `json:"namespaces"`
	// Since is when the first of the nodes became unhealthy, At when the loss was accepted.
	Since *string `json:"since"`
	At    *string `json:"at"`
	Epoch string  `json:"epoch"`
}

func NewLossDoc(l clusterstate.Loss) *LossDoc {
	d := &LossDoc{
		Nodes: l.Nodes, Vnodes: l.Vnodes, Namespaces: l.Namespaces, Since: display.OptionalTime(l.SinceMillis), At: display.OptionalTime(l.AtMillis),
	}
	if l.Epoch != 0 {
		d.Epoch = topology.EpochString(l.Epoch)
	}
	return d
}

func (d *LossDoc) Write(w io.Writer) {
	since := ""
	if d.Since != nil {
		since = ", unhealthy since " + *d.Since
	}
	fmt.Fprintf(w, "given up: %s%s\n%s of %s may lose acknowledged writes\n",
		strings.Join(d.Nodes, ", "), since, display.Plural(len(d.Vnodes), "vnode"), strings.Join(d.Namespaces, ", "))
}
