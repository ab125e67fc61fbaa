package view

import (
	"cmp"
	"fmt"
	"slices"
	"time"

	"github.com/kvasirdb/kvasir/internal/console/display"
	"github.com/kvasirdb/kvasir/internal/transport/access"
)

// expiringDoc is a certificate or token that expires soon, and with which a user is connected.
type expiringDoc struct {
	User string `json:"user"`
	// By is certificate or token.
	By        string `json:"by"`
	ExpiresAt string `json:"expires_at"`
	expires   uint64
}

// expiring returns what the nodes report, with one entry for the certificates and one for the tokens of a user.
func (v *Cluster) expiring() []expiringDoc {
	out := []expiringDoc{}
	for _, n := range v.All() {
		for _, e := range n.Status.GetExpiring() {
			doc := expiringDoc{e.GetUser(), e.GetBy(), display.TimeDoc(e.GetExpiresMs()), e.GetExpiresMs()}
			same := slices.IndexFunc(out, func(o expiringDoc) bool { return o.User == doc.User && o.By == doc.By })
			switch {
			case same < 0:
				out = append(out, doc)
			case doc.expires < out[same].expires:
				out[same] = doc
			}
		}
	}
	slices.SortStableFunc(out, func(a, b expiringDoc) int { return cmp.Compare(a.expires, b.expires) })
	return out
}

func (e expiringDoc) String() string {
	how := "kvctl tls issue client"
	if e.By == access.ByToken {
		how = "kvctl user token add"
	}
	verb := "expires"
	if e.expires <= uint64(time.Now().UnixMilli()) {
		verb = "expired"
	}
	return fmt.Sprintf("a %s of user %s %s at %s: after that, programs cannot connect with it. Make another one with %s %s",
		e.By, e.User, verb, display.LocalTime(e.expires), how, display.Quoted([]byte(e.User)))
}
