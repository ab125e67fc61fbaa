package access

import (
	"cmp"
	"maps"
	"slices"
	"time"

	"github.com/prometheus/client_golang/prometheus"

	"github.com/kvasirdb/kvasir/internal/core/topology"
)

// Expiring is a certificate or token with which a user is connected, and which expires soon. After that, the user's programs
// cannot connect again.
type Expiring struct {
	User string
	// By is ByCertificate or ByToken.
	By string
	At time.Time
}

const (
	// soon is when an expiry is soon: so long before it, or a third of the whole lifetime if that is shorter. Programs that
	// renew short-lived certificates do so before.
	soon = 14 * 24 * time.Hour
	// maxExpiring bounds the users that are named.
	maxExpiring = 100
)

// Expiring returns what expires soon, the first one first, with one entry for the certificates and one for the tokens of a user.
func (g *Guard) Expiring() []Expiring {
	type login struct{ user, by string }
	first := map[login]Expiring{}
	t, now := g.cfg.Topology(), time.Now()
	g.mu.Lock()
	connected := slices.Collect(maps.Values(g.mu.visitors))
	for s := range g.mu.streams {
		connected = append(connected, s.caller)
	}
	g.mu.Unlock()
	for _, c := range connected {
		e, since := c.expiry(t)
		left := e.At.Sub(now)
		if e.At.IsZero() || left > min(soon, e.At.Sub(since)/3) {
			continue
		}
		if known, ok := first[login{e.User, e.By}]; !ok || e.At.Before(known.At) {
			first[login{e.User, e.By}] = e
		}
	}
	out := slices.SortedFunc(maps.Values(first), func(a, b Expiring) int {
		return cmp.Or(a.At.Compare(b.At), cmp.Compare(a.User, b.User), cmp.Compare(a.By, b.By))
	})
	return out[:min(len(out), maxExpiring)]
}

// expiry returns when the certificate or token of a user expires, and since when it is valid. Expiring.At is zero if it does not
// expire, or if the caller is a process.
func (c *Caller) expiry(t *topology.Topology) (e Expiring, since time.Time) {
	who := c.Who()
	if who.Process || who.User == "" || c.forwarded {
		return e, since
	}
	e.User, e.By = clip(who.User), who.By
	switch who.By {
	case ByCertificate:
		peer := c.peer()
		return Expiring{e.User, e.By, peer.Expires}, peer.Since
	case ByToken:
		if _, token := accessOf(t).ByToken(c.token); token != nil && token.ExpiresMillis != 0 {
			return Expiring{e.User, e.By, time.UnixMilli(token.ExpiresMillis)}, time.UnixMilli(token.CreatedMillis)
		}
	}
	return e, since
}

// expiryMetric is a metric of a guard for each entry of Expiring.
type expiryMetric struct {
	guard *Guard
	desc  *prometheus.Desc
}

func newExpiryMetric(g *Guard) expiryMetric {
	return expiryMetric{g, prometheus.NewDesc("kvasir_access_expiry_timestamp_seconds",
		"When a certificate or token expires with which a user is connected, in seconds since 1970, if that is soon.", []string{"user", "by"}, nil)}
}

// Describe implements prometheus.Collector.
func (m expiryMetric) Describe(out chan<- *prometheus.Desc) { out <- m.desc }

// Collect implements prometheus.Collector.
func (m expiryMetric) Collect(out chan<- prometheus.Metric) {
	for _, e := range m.guard.Expiring() {
		out <- prometheus.MustNewConstMetric(m.desc, prometheus.GaugeValue, float64(e.At.Unix()), e.User, e.By)
	}
}
