package client

import (
	"github.com/kvasirdb/kvasir/internal/core/quorum"
	"github.com/kvasirdb/kvasir/internal/core/topology"
)

// Programs pass one list of options to many calls, so a method ignores an option that means nothing for it, such as TTL for Get. It
// refuses one that asks for a result that it does not give: ignored, Share would let DeleteRange delete all keys.

// optionSet is a set of options that only some methods honour.
type optionSet uint16

const (
	withCondition optionSet = 1 << iota // IfAbsent and the other conditions
	withReplica                         // FromReplica
	withMinVersion
	withReverse
	withShare
	withFrom // From, FromTime
	withUntil
	withExpiries
	withSnapshot // At
	withW        // a W above that of the namespace
)

// What the kinds of methods honour, or can ignore without harm.
const (
	ofKeys     = withMinVersion | withShare // the caller names the keys, so no share selects them
	ofReads    = ofKeys | withW
	ofWrites   = ofKeys | withW | withCondition
	ofRounds   = ofKeys | withCondition // a Paxos round waits for a majority
	ofRanges   = withW
	ofMirrors  = withW | withShare | withFrom // a mirror begins with all records, wherever the caller has stopped
	ofWatching = ofMirrors | withUntil | withExpiries
)

// checkOptions returns an error for an option that a method lacks the ability for.
func (c *Client) checkOptions(method string, can optionSet, cc *callConfig) error {
	lacks := func(a optionSet) bool { return can&a == 0 }
	switch w := &cc.Watch; {
	case lacks(withCondition) && cc.Condition != nil:
		return invalid("condition", "%s cannot have a condition such as IfAbsent, IfPresent or IfVersion: leave it out", method)
	case lacks(withReplica) && cc.Replica != "":
		return invalid("replica", "%s cannot have the option FromReplica: only Get reads a single replica", method)
	case lacks(withMinVersion) && cc.MinVersion != nil:
		return invalid("min_version", "%s cannot have the option MinVersion, which is for one key: use Get", method)
	case lacks(withReverse) && cc.Reverse:
		return invalid("reverse", "%s cannot have the option Reverse: only Scan and ScanPage read backwards", method)
	case lacks(withShare) && w.Shares > 1:
		return invalid("share", "%s cannot have the option Share: only Watch and Mirror divide the keys", method)
	case lacks(withFrom) && (len(w.Token) > 0 || !w.From.IsZero()):
		return invalid("from", "%s cannot have the options From and FromTime: only Watch reads earlier changes, and ScanPage continues a scan", method)
	case lacks(withUntil) && !w.Until.IsZero():
		return invalid("until", "%s cannot have the option Until, which ends a Watch: for a value that expires, use ExpiresAt", method)
	case lacks(withExpiries) && w.Expiries:
		return invalid("expiries", "%s cannot have the option Expiries: only Watch delivers them", method)
	case lacks(withSnapshot) && cc.Snapshot != 0:
		return invalid("snapshot", "%s cannot have the option At: only gets, scans and reports read a snapshot", method)
	case cc.Snapshot != 0 && (cc.NoSnapshot || cc.Replica != "" || cc.MinVersion != nil):
		return invalid("snapshot", "the option At cannot be combined with NoSnapshot, FromReplica or MinVersion")
	case lacks(withW) && cc.W != "" && c.aboveW(cc):
		return invalid("write_quorum", "%s cannot have the option W(%q): it waits for as many replicas as the W of the namespace, and no more", method, cc.W)
	}
	return nil
}

// aboveW reports whether a call asks for more replicas than the writes of its namespace wait for.
func (c *Client) aboveW(cc *callConfig) bool {
	ns := c.view.Load().topology.Namespace(cc.Namespace)
	if ns == nil { // it may have just been created
		ns = topology.FoundingNamespace(topology.DefaultN)
	}
	asked, _ := quorum.Parse(cc.W) // W has checked it
	return asked.Need(ns.N) > ns.W.Need(ns.N) || asked.Place() != ns.W.Place()
}

// checkExpiry returns an error if the options of a call name an expiry that one of its values would not get.
func checkExpiry(method string, cc *callConfig, ops []Operation) error {
	for _, op := range ops {
		if cc.TTL != 0 && !op.Delete && !op.Check && op.TTL == 0 && op.ExpiresAt.IsZero() {
			return invalid("ttl_ms", "%s cannot have the options TTL and ExpiresAt: give each value its own time to live", method)
		}
	}
	return nil
}

// checkUnlimited returns an error for a range with a limit.
func checkUnlimited(method string, keys Range) error {
	if keys.Limit != 0 {
		return invalid("limit", "%s cannot have a Range with a Limit: it follows all keys of the range", method)
	}
	return nil
}
