package view

import (
	"cmp"
	"fmt"
	"slices"
	"time"

	"github.com/kvasirdb/kvasir/internal/present/display"
	"github.com/kvasirdb/kvasir/internal/transport/access"
	adminv1 "github.com/kvasirdb/kvasir/proto/kvasir/admin/v1"
)

// expiringDoc is a certificate or token of a user that is in use, and expires soon.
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
	return fmt.Sprintf("a %s of user %s %s at %s: after that, applications cannot connect with it. Make another one with %s %s",
		e.By, e.User, verb, display.LocalTime(e.expires), how, display.Quoted([]byte(e.User)))
}

// expiringProcessDoc is a node or an orchestrator whose certificate or authority expires soon.
type expiringProcessDoc struct {
	Process   string `json:"process"`
	Authority bool   `json:"authority"`
	ExpiresAt string `json:"expires_at"`
	expires   uint64
}

func (v *Cluster) expiringProcesses() (out []expiringProcessDoc) {
	add := func(name string, s *adminv1.AccessStatus) {
		if at := s.GetExpiresMs(); at != 0 {
			out = append(out, expiringProcessDoc{name, s.GetAuthorityExpires(), display.TimeDoc(at), at})
		}
	}
	for _, n := range v.All() {
		add(n.Name, n.Status.GetAccess())
	}
	for _, o := range v.Orchestrators {
		add(o.GetName(), o.GetStatus().GetAccess())
	}
	return out
}

func (e expiringProcessDoc) String() string {
	if e.Authority {
		return fmt.Sprintf("the certificate authority of %s expires at %s: after that, new connections fail. Replace the CA and its certificates",
			e.Process, display.LocalTime(e.expires))
	}
	return fmt.Sprintf("the certificate of %s expires at %s: after that, new connections fail. Renew it with kvctl tls issue node",
		e.Process, display.LocalTime(e.expires))
}
