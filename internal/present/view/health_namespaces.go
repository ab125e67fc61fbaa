package view

import (
	"fmt"
	"slices"
	"strings"

	"github.com/kvasirdb/kvasir/internal/control/placement"
	"github.com/kvasirdb/kvasir/internal/core/quorum"
	"github.com/kvasirdb/kvasir/internal/core/topology"
	"github.com/kvasirdb/kvasir/internal/present/display"
)

// NamespaceHealthDoc counts the vnodes that cannot meet a namespace's default quorums.
type NamespaceHealthDoc struct {
	Name        string `json:"name"`
	Vnodes      int    `json:"vnodes"`
	NotWritable int    `json:"vnodes_not_writable"`
	NotReadable int    `json:"vnodes_not_readable"`
	// HeldUp counts the vnodes whose writes wait for a copy for reports that does not accept them.
	HeldUp int `json:"vnodes_held_up"`
	// LacksReplicas is set if N is automatic, and less than the nodes allow.
	LacksReplicas bool `json:"lacks_replicas,omitempty"`
	// SharingZones counts those whose replicas lie in fewer zones than they could.
	SharingZones  int `json:"vnodes_sharing_zones"`
	N, W, R       int `json:"-"`
	fewestWriting int
	mends         bool // reads mend replicas that differ before they answer, which takes writes
}

// NamespaceHealth judges every namespace of a topology.
func NamespaceHealth(t *topology.Topology, availability *topology.ServiceEvaluator) []NamespaceHealthDoc {
	docs := make([]NamespaceHealthDoc, 0, len(t.Namespaces))
	crowded := map[int]int{} // vnodes, by N
	for i := range t.Namespaces {
		ns := &t.Namespaces[i]
		if _, ok := crowded[ns.N]; !ok {
			crowded[ns.N] = placement.CrowdedIn(ns.Layout, placement.Of(t), placement.Members(t), ns.N)
		}
		s := availability.Service(ns)
		docs = append(docs, NamespaceHealthDoc{
			Name: ns.Name, Vnodes: len(t.Ring), NotWritable: s.NotWritable, NotReadable: s.NotReadable, HeldUp: s.HeldUp,
			SharingZones: crowded[ns.N], N: ns.N, W: ns.Writes(quorum.Spec{})[0].Need, R: ns.Need(ns.R),
			fewestWriting: s.FewestWriting, mends: ns.ReadRepair == topology.RepairBlocking,
		})
	}
	return docs
}

// Served reports whether every vnode can be read and written.
func (d *NamespaceHealthDoc) Served() bool { return d.NotWritable+d.NotReadable+d.HeldUp == 0 }

// failures says which requests fail.
func (d *NamespaceHealthDoc) failures() (out []string) {
	for _, f := range []struct {
		what, quorum string
		vnodes, need int
	}{{"written", "W", d.NotWritable, d.W}, {"read", "R", d.NotReadable, d.R}} {
		if f.vnodes > 0 {
			out = append(out, fmt.Sprintf("%d of %s cannot be %s with %s=%d of N=%d",
				f.vnodes, display.Plural(d.Vnodes, "vnode"), f.what, f.quorum, f.need, d.N))
		}
	}
	if d.NotWritable > 0 && d.NotReadable == 0 {
		out[0] += "; reads succeed"
		if d.mends {
			out[0] += ", except of keys whose replicas differ"
		}
	}
	if d.HeldUp > 0 {
		out = append(out, fmt.Sprintf("writes to %d of %s "+heldUpWords, d.HeldUp, display.Plural(d.Vnodes, "vnode")))
	}
	return out
}

const heldUpWords = "wait for a reporting node that does not accept them: " +
	"start it or free disk space on it, or use kvctl namespace set NAMESPACE --reporting degrade"

// Shortfalls says in plain words what the keys of namespaces lack. It says nothing of those that have all their replicas, and names
// namespaces only if they differ.
func Shortfalls(docs []NamespaceHealthDoc) []string {
	if len(docs) > 0 && !slices.ContainsFunc(docs, func(d NamespaceHealthDoc) bool {
		return d.HeldUp > 0 || !slices.Equal(d.shortfalls(), docs[0].shortfalls())
	}) {
		return docs[0].shortfalls()
	}
	// The gravest come first, because a long list is cut.
	return slices.Concat(
		Alike(slices.DeleteFunc(slices.Clone(docs), func(d NamespaceHealthDoc) bool { return d.Served() }), (*NamespaceHealthDoc).shortfalls),
		Alike(slices.DeleteFunc(slices.Clone(docs), func(d NamespaceHealthDoc) bool { return !d.Served() }), (*NamespaceHealthDoc).shortfalls))
}

func (d *NamespaceHealthDoc) shortfalls() (out []string) {
	say := func(vnodes int, sentence string) {
		if vnodes > 0 {
			out = append(out, fmt.Sprintf(sentence, d.keysOf(vnodes)))
		}
	}
	if d.NotWritable == d.NotReadable {
		say(d.NotWritable, "%s have too few working replicas to be read or written")
	} else {
		say(d.NotWritable, "%s have too few working replicas to be written")
		say(d.NotReadable, "%s have too few working replicas to be read")
	}
	say(d.HeldUp, "writes to %s "+heldUpWords)
	switch {
	case len(out) > 0 || d.Vnodes == 0 || d.fewestWriting >= d.N:
	case d.fewestWriting == d.W:
		out = append(out, fmt.Sprintf("only %d of %d replicas work for some keys; if one more fails, those keys cannot be written", d.fewestWriting, d.N))
	default:
		out = append(out, fmt.Sprintf("only %d of %d replicas work for some keys", d.fewestWriting, d.N))
	}
	return out
}

// keysOf names the share of the keys that some vnodes have.
func (d *NamespaceHealthDoc) keysOf(vnodes int) string {
	switch percent := 100 * vnodes / d.Vnodes; percent {
	case 100:
		return "all keys"
	case 0:
		return "less than 1% of the keys"
	default:
		return fmt.Sprintf("about %d%% of the keys", percent)
	}
}

// maxNamed is how many namespaces of a group are named.
const maxNamed = 3

// Alike returns a line for each text that say returns, with the namespaces that it is about, in the order of their first
// namespace. A cluster may have thousands of namespaces, most of them with the same result.
func Alike(docs []NamespaceHealthDoc, say func(*NamespaceHealthDoc) []string) []string {
	var texts []string
	byText := map[string][]string{}
	for i := range docs {
		for _, text := range say(&docs[i]) {
			if byText[text] == nil {
				texts = append(texts, text)
			}
			byText[text] = append(byText[text], docs[i].Name)
		}
	}
	return topology.Convert(texts, func(text string) string {
		names := byText[text]
		switch {
		case len(names) == 1:
			return fmt.Sprintf("namespace %s: %s", names[0], strings.ReplaceAll(text, "NAMESPACE", names[0]))
		case len(names) <= maxNamed:
			return fmt.Sprintf("namespaces %s: %s", strings.Join(names, ", "), text)
		}
		return fmt.Sprintf("%s (%s, ...): %s", display.Plural(len(names), "namespace"), strings.Join(names[:maxNamed], ", "), text)
	})
}
