package topology

import (
	"fmt"
	"time"

	"github.com/kvasirdb/kvasir/internal/core/quorum"
	topologyv1 "github.com/kvasirdb/kvasir/proto/kvasir/topology/v1"
)

// Feed says which changes of a namespace its replicas keep, for watches. With the zero value they keep none.
type Feed struct {
	Keep time.Duration
	// KeysOnly leaves the values out of the log.
	KeysOnly bool
	// Since is the epoch in which the log was turned on. FromCreation says that the namespace was created in it.
	Since        uint64
	FromCreation bool
}

// The limits of Feed.Keep. Watches read rows several seconds after they were written.
const (
	MinFeed = time.Minute
	MaxFeed = 366 * 24 * time.Hour
)

// RedisFeed is how long a namespace of the kind --redis keeps its changes by default.
const RedisFeed = 10 * time.Minute

// On reports whether changes are kept.
func (f Feed) On() bool { return f.Keep > 0 }

// String describes a feed for people.
func (f Feed) String() string {
	switch {
	case !f.On():
		return "off"
	case f.KeysOnly:
		return f.Keep.String() + " without values"
	}
	return f.Keep.String()
}

// Cover says which slots of a vnode a watch, a backup or a link has to read, so that one of them has each acknowledged write. Earlier
// places of W do not matter, since such a change copies all records to all slots before W switches: see StepQuorums.
func (ns *Namespace) Cover() quorum.Cover {
	if least := ns.LeastWrites(); ns.W.Place() == "" || least < ns.Need(ns.W) {
		return ns.Layout.Cover(quorum.Count(max(1, least)), ns.N)
	}
	return ns.Layout.Cover(ns.W, ns.N)
}

// checkFeed returns a refusal if the settings have made an impossible feed.
func (set NamespaceSettings) checkFeed(f Feed) error {
	switch {
	case f.Keep == 0 && set.FeedValues != nil:
		return Refuse(Invalid, "BAD_FEED", "the namespace has no feed that could keep values: say how long changes are kept, as with --feed 24h", "field", "feed_values")
	case f.Keep != 0 && (f.Keep < MinFeed || f.Keep > MaxFeed):
		return Refuse(Invalid, "BAD_FEED", fmt.Sprintf("changes are to be kept for %s: want 1m to 366d, or off", f.Keep), "field", "feed_ms", "value", f.Keep)
	}
	return nil
}

// Proto converts a feed to its wire form, which is nil if it is off.
func (f Feed) Proto() *topologyv1.Feed {
	if !f.On() {
		return nil
	}
	return &topologyv1.Feed{KeepMs: uint64(f.Keep.Milliseconds()), KeysOnly: f.KeysOnly, Since: f.Since, FromCreation: f.FromCreation}
}

// FeedFromProto converts a feed.
func FeedFromProto(pb *topologyv1.Feed) Feed {
	return Feed{Keep: time.Duration(pb.GetKeepMs()) * time.Millisecond, KeysOnly: pb.GetKeysOnly(), Since: pb.GetSince(), FromCreation: pb.GetFromCreation()}
}

// ErrFeedOff returns the refusal of a watch of a namespace that keeps no changes.
func (t *Topology) ErrFeedOff(name string) *Refusal {
	format := "namespace %s keeps no log of changes. To turn it on: kvctl namespace set %[1]s --feed 24h"
	if ns := t.suggested(name); ns != nil && ns.Feed.On() {
		format = "namespace %s keeps no log of changes. Use namespace " + ns.Name + ", or turn the log on: kvctl namespace set %[1]s --feed 24h"
	}
	return Refuse(Precondition, reasonFeedOff, fmt.Sprintf(format, name), "namespace", name)
}
