package topology

import (
	"fmt"
	"slices"

	"github.com/kvasirdb/kvasir/internal/core/parse"
	adminv1 "github.com/kvasirdb/kvasir/proto/kvasir/admin/v1"
)

// Behind returns what a node has to catch up with, or to deliver, before the next process of a rolling upgrade may stop, or "". The text
// continues a sentence that begins with the node's name.
func (t *Topology) Behind(st *adminv1.NodeStatus, repair *adminv1.GetRepairStatusResponse) string {
	switch {
	case st.GetEpoch() < t.Epoch:
		return fmt.Sprintf("has epoch %s of %s", EpochString(st.GetEpoch()), EpochString(t.Epoch))
	case len(st.GetUnreachable()) > 0:
		return "cannot reach " + t.NodeName(st.GetUnreachable()[0])
	case len(st.GetConnecting()) > 0:
		return "is connecting to " + t.NodeName(st.GetConnecting()[0])
	case repair.GetDirtyVnodes() > 0:
		return "is comparing " + parse.Plural(repair.GetDirtyVnodes(), "vnode") + " whose hints were lost"
	case slices.ContainsFunc(st.GetFillings(), t.awaitsFilling):
		return "is being filled"
	}
	for _, h := range st.GetHints() {
		if h.GetCount() > 0 && t.Node(h.GetTarget()) != nil {
			return fmt.Sprintf("keeps %s for %s", parse.Plural(h.GetCount(), "hint"), t.NodeName(h.GetTarget()))
		}
	}
	return ""
}

// awaitsFilling reports whether a replica that reads rely on is incomplete. One that a namespace is only gaining is not of that kind, and
// its filling continues after a restart.
func (t *Topology) awaitsFilling(f *adminv1.Filling) bool {
	ns := t.NamespaceByID(f.GetNamespaceId())
	return !f.GetComplete() && (ns == nil || ns.Change != Widening)
}
