package view

import (
	"cmp"
	"fmt"
	"io"
	"slices"
	"strings"

	"github.com/kvasirdb/kvasir/internal/core/quorum"
	"github.com/kvasirdb/kvasir/internal/core/topology"
	"github.com/kvasirdb/kvasir/internal/present/display"
	adminv1 "github.com/kvasirdb/kvasir/proto/kvasir/admin/v1"
)

func NamespaceDocs(t *topology.Topology) []display.Object {
	return topology.Convert(t.Namespaces, func(ns topology.Namespace) display.Object { return NamespaceDocIn(t, &ns) })
}

// NamespaceDocIn is NamespaceDoc with what depends on the cluster.
func NamespaceDocIn(t *topology.Topology, ns *topology.Namespace) display.Object {
	return append(NamespaceDoc(ns), "n_grows,omitempty", GrowthNote(t, ns) != "")
}

// These are the orders of the fields in JSON, and of the lines of kvctl namespace show. A setting that is missing here comes last.
var (
	docOrder = strings.Fields(`name id n w r w_needs r_needs strength read_repair repair_chance hints ttl_ms changed_epoch also_n also_w also_r
		reporting reporting_copies reporting_timeout_ms audit conditional partition feed_ms feed_values read_only proposer_region local_reads
		kind standby_role standby_peer`)
	lineOrder = []string{
		"name", "kind", "N", "W", "R", "reads are", "read repair", "hints", "TTL", "reporting", "audit", "feed", "changed in epoch",
		"partition", "read-only", "role",
	}
)

// inOrder sorts names and values, which are given in turn, by their names.
func inOrder[T any](order []string, namesAndValues []T) []T {
	rank := func(pair []T) int {
		name, _, _ := strings.Cut(fmt.Sprint(pair[0]), ",")
		if i := slices.Index(order, name); i >= 0 {
			return i
		}
		return len(order)
	}
	pairs := slices.SortedStableFunc(slices.Chunk(namesAndValues, 2), func(a, b []T) int { return rank(a) - rank(b) })
	return slices.Concat(pairs...)
}

// NamespaceDoc has the settings and the state of a namespace.
func NamespaceDoc(ns *topology.Namespace) display.Object {
	return inOrder(docOrder, append(ns.SettingsDoc(),
		"name", ns.Name, "id", ns.ID, "kind", ns.KindText(), "changed_epoch", ns.ChangedEpoch,
		"w_needs", ns.Need(ns.W), "r_needs", ns.Need(ns.R), "strength", ns.Strength().String(),
		// While N, or W and R, change, writes need these as well.
		"also_n,omitempty", ns.AlsoN, "also_w,omitempty", ns.AlsoW.String(), "also_r,omitempty", ns.AlsoR.String(),
		"standby_role,omitempty", ns.Standby.Role.String(), "standby_peer,omitempty", ns.Standby.Peer,
	))
}

// NamespaceFields has the settings and the state of a namespace, for display.Fields. growth is its GrowthNote, if that is known.
func NamespaceFields(ns *topology.Namespace, growth string) []string {
	notes := map[string]string{}
	if growth != "" {
		notes["N"] = "; " + growth
	}
	if ns.AlsoN > 0 && ns.AlsoN != ns.N {
		notes["N"] += fmt.Sprintf("; N is changing, and writes also need the quorums of N=%d", ns.AlsoN)
	}
	if !ns.AlsoW.IsZero() {
		notes["W"] = "; W and R are changing, and writes also need W=" + display.QuorumText(ns.AlsoW, ns.N)
	}
	lines := ns.SettingLines()
	for line := range slices.Chunk(lines, 2) {
		line[1] += notes[line[0]]
	}
	lines = append(lines, "name", ns.Name, "kind", ns.KindText(), "reads are", ReadsText(ns), "changed in epoch", topology.EpochString(ns.ChangedEpoch))
	if ns.Standby.Role != topology.Unpaired {
		lines = append(lines, "role", fmt.Sprintf("%s, paired with cluster %s (see kvctl standby ls)", ns.Standby.Role, ns.Standby.Peer))
	}
	return inOrder(lineOrder, lines)
}

// ReadsText says what reads of a namespace promise.
func ReadsText(ns *topology.Namespace) string {
	if ns.LocalReads && ns.HasHeads() {
		return "linearizable, or local for Redis clients"
	}
	if ns.Conditional {
		return "linearizable"
	}
	return ns.StrengthText()
}

// NamespaceSize is about how much one replica of a namespace has.
type NamespaceSize struct{ Keys, Bytes uint64 }

// SizesOf adds up what some nodes hold, by namespace. Of the replicas of a vnode, the largest counts. That is an estimate, which may
// have records that were deleted. So a namespace with a limit gets the bytes that are counted against it.
func SizesOf(nodes []*adminv1.GetNodeUseResponse, counted []*adminv1.NamespaceUse) map[uint32]NamespaceSize {
	largest, sizes := map[[2]uint32]NamespaceSize{}, map[uint32]NamespaceSize{}
	for _, use := range nodes {
		for _, v := range use.GetVnodes() {
			place := [2]uint32{v.GetNamespaceId(), v.GetVnode()}
			largest[place] = NamespaceSize{max(largest[place].Keys, v.GetKeys()), max(largest[place].Bytes, v.GetBytes())}
		}
	}
	for place, s := range largest {
		sizes[place[0]] = NamespaceSize{sizes[place[0]].Keys + s.Keys, sizes[place[0]].Bytes + s.Bytes}
	}
	exact := map[uint32]uint64{}
	for _, use := range counted {
		if id := use.GetNamespaceId(); use.GetSizeBytes() > exact[id] {
			exact[id], sizes[id] = use.GetSizeBytes(), NamespaceSize{sizes[id].Keys, use.GetSizeBytes()}
		}
	}
	return sizes
}

// NamespaceNotes returns phrases about the part that a namespace plays in its cluster.
func NamespaceNotes(t *topology.Topology, ns *topology.Namespace) (notes []string) {
	if ns.Name == t.Database0() {
		notes = append(notes, "database 0")
	}
	if note := GrowthNote(t, ns); note != "" {
		notes = append(notes, note)
	}
	if of := t.NamespaceByID(ns.Replaces); of != nil {
		notes = append(notes, "is being filled to replace "+of.Name)
	} else if t.Replacement(ns.ID) != nil && !ns.IsCopy() {
		notes = append(notes, "is being converted")
	}
	if ns.Standby.Role == topology.Primary {
		notes = append(notes, "has a standby in "+ns.Standby.Peer)
	} else if ns.Standby.Role != topology.Unpaired {
		notes = append(notes, "standby of "+ns.Standby.Peer)
	}
	return notes
}

// WriteNamespaces writes a table of the first namespaces. Without sizes, it lacks that column.
func WriteNamespaces(w io.Writer, t *topology.Topology, first int, sizes map[uint32]NamespaceSize) {
	columns := []string{"NAME", "KIND", ">N", "W", "R", "READS", "TTL", "FEED", "NOTES"}
	if sizes != nil {
		columns = slices.Insert(columns, 2, ">SIZE")
	}
	tab, starred := display.NewTable(columns...), false
	for i := range min(first, len(t.Namespaces)) {
		ns := &t.Namespaces[i]
		reads, writes, feed := ReadsText(ns), display.QuorumText(ns.W, ns.N), "off"
		if ns.Strength() == quorum.StrongWhileNotReplaced {
			reads, starred = "strong*", true
		}
		if !ns.Writable() {
			writes = "read-only"
		}
		if ns.Feed.On() {
			feed = display.DurationText(ns.Feed.Keep)
		}
		notes := cmp.Or(strings.Join(NamespaceNotes(t, ns), ", "), "-")
		row := []any{ns.Name, ns.KindText(), ns.N, writes, display.QuorumText(ns.R, ns.N), reads, ns.TTLText(), feed, notes}
		if sizes != nil {
			row = slices.Insert(row, 2, any(display.SizeText(sizes[ns.ID].Bytes)))
		}
		tab.Add(row...)
	}
	tab.Write(w)
	if starred {
		fmt.Fprintf(w, "\n* %s\n", quorum.StrongWhileNotReplaced)
	}
}
