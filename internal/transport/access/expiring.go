package access

import (
	"cmp"
	"maps"
	"net"
	"slices"
	"time"

	"github.com/prometheus/client_golang/prometheus"

	"github.com/kvasirdb/kvasir/internal/core/topology"
	"github.com/kvasirdb/kvasir/internal/transport/secure"
)

// Expiring is a certificate or token that is in use, and expires soon. After that, the user's programs cannot connect again.
type Expiring struct {
	User string
	// By is ByCertificate or ByToken.
	By string
	secure.Validity
}

const (
	// inUseFor is how long a login counts as in use. It covers a job that connects once a day.
	inUseFor = 25 * time.Hour
	// maxExpiring bounds the users that are named, and maxRecentLogins the logins that are remembered.
	maxExpiring     = 100
	maxRecentLogins = 1000
)

// loginSource is a user on one machine.
type loginSource struct{ user, host string }

// recentLogin is the last login from a source. It showed something that expires soon.
type recentLogin struct {
	caller *Caller
	at     time.Time
}

// rememberLogin keeps a caller whose certificate or token expires soon, since scripts and jobs are rarely connected when somebody
// looks. A login from the same source with a renewed one ends that.
func (g *Guard) rememberLogin(c *Caller, t *topology.Topology) {
	who, now := c.Who(), time.Now()
	if who.Process || who.User == "" || c.forwarded {
		return
	}
	host, _, _ := net.SplitHostPort(who.Address) // otherwise all its machines count as one
	source, expiring := loginSource{who.User, host}, len(c.expiring(t, now)) > 0
	g.mu.Lock()
	defer g.mu.Unlock()
	delete(g.mu.recent, source)
	if expiring && len(g.mu.recent) < maxRecentLogins {
		g.mu.recent[source] = recentLogin{c, now}
	}
}

// Expiring returns what expires soon, the first one first, with one entry for the certificates and one for the tokens of a user.
func (g *Guard) Expiring() []Expiring {
	type login struct{ user, by string }
	first := map[login]Expiring{}
	t, now := g.cfg.Topology(), time.Now()
	for _, c := range g.activeCallers(now) {
		for _, e := range c.expiring(t, now) {
			if known, ok := first[login{e.User, e.By}]; !ok || e.Expires.Before(known.Expires) {
				first[login{e.User, e.By}] = e
			}
		}
	}
	out := slices.SortedFunc(maps.Values(first), func(a, b Expiring) int {
		return cmp.Or(a.Expires.Compare(b.Expires), cmp.Compare(a.User, b.User), cmp.Compare(a.By, b.By))
	})
	return out[:min(len(out), maxExpiring)]
}

// activeCallers returns the callers that are connected, and those of recent logins.
func (g *Guard) activeCallers(now time.Time) []*Caller {
	g.mu.Lock()
	defer g.mu.Unlock()
	callers := slices.Collect(maps.Values(g.mu.visitors))
	for s := range g.mu.streams {
		callers = append(callers, s.caller)
	}
	maps.DeleteFunc(g.mu.recent, func(_ loginSource, l recentLogin) bool { return now.Sub(l.at) > inUseFor })
	for _, l := range g.mu.recent {
		callers = append(callers, l.caller)
	}
	return callers
}

// expiring returns those of a user's certificate and token that expire soon. The certificate counts even if a token or a password says
// who the user is: the handshake fails with an expired one.
func (c *Caller) expiring(t *topology.Topology, now time.Time) (out []Expiring) {
	who, peer := c.Who(), c.peer()
	if who.Process || who.User == "" || c.forwarded {
		return nil
	}
	if peer.ExpiresSoon(now) && !accessOf(t).Revoked(c.certificate) {
		out = append(out, Expiring{clip(cmp.Or(peer.Name, who.User)), ByCertificate, peer.Validity})
	}
	if v := c.tokenValidity(t); v.ExpiresSoon(now) {
		out = append(out, Expiring{clip(who.User), ByToken, v})
	}
	return out
}

// tokenValidity returns zero if the caller has no token, or one that never expires.
func (c *Caller) tokenValidity(t *topology.Topology) secure.Validity {
	if _, token := accessOf(t).ByToken(c.token); token != nil && token.ExpiresMillis != 0 {
		return secure.Validity{Since: time.UnixMilli(token.CreatedMillis), Expires: time.UnixMilli(token.ExpiresMillis)}
	}
	return secure.Validity{}
}

// expiryMetric is a metric of a guard for each entry of Expiring whose renewal is overdue. It raises an alert, which a certificate that
// is renewed every week must not keep firing.
type expiryMetric struct {
	guard *Guard
	desc  *prometheus.Desc
}

func newExpiryMetric(g *Guard) expiryMetric {
	return expiryMetric{g, prometheus.NewDesc("kvasir_access_expiry_timestamp_seconds",
		"When a certificate or token that is in use expires, in seconds since 1970. Reported only if that is soon.", []string{"user", "by"}, nil)}
}

// Describe implements prometheus.Collector.
func (m expiryMetric) Describe(out chan<- *prometheus.Desc) { out <- m.desc }

// Collect implements prometheus.Collector.
func (m expiryMetric) Collect(out chan<- prometheus.Metric) {
	for _, e := range m.guard.Expiring() {
		if e.RenewalOverdue(time.Now()) {
			out <- prometheus.MustNewConstMetric(m.desc, prometheus.GaugeValue, float64(e.Expires.Unix()), e.User, e.By)
		}
	}
}
