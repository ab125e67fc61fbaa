package usage

import (
	"cmp"
	"slices"

	"github.com/prometheus/client_golang/prometheus"
)

const (
	// maxNamed is how many namespaces have series of their own: those that were used first, and as many again with limits. A series
	// stays while its namespace exists, since counters that come and leave are of no use.
	maxNamed = 100
	// others is the label of all the rest. No namespace can have this name.
	others = "(others)"
)

func describe(name, help string, labels ...string) *prometheus.Desc {
	return prometheus.NewDesc("kvasir_namespace_"+name, help, append([]string{"namespace"}, labels...), nil)
}

var (
	requestsDesc = describe("requests_total", "Keys that this node was asked for, and pages of scans.", "operation")
	bytesDesc    = describe("bytes_total", "Bytes of the requests (written) and replies (read) of this node's clients.", "direction")
)

// series has the metric of each counter.
var series = [slowKeys]struct {
	desc   *prometheus.Desc
	labels []string
}{
	Gets: {requestsDesc, []string{"get"}}, Puts: {requestsDesc, []string{"put"}}, Scans: {requestsDesc, []string{"scan"}},
	ReadBytes: {bytesDesc, []string{"read"}}, WrittenBytes: {bytesDesc, []string{"written"}},
	Nanoseconds: {desc: describe("request_seconds_total", "Time from requests to their answers.")},
	Refused:     {desc: describe("refused_total", "Requests that were refused for overload, or for a limit of the namespace.")},
	Limited:     {desc: describe("rate_limited_total", "Requests that the rate limit has delayed or refused.")},
	Slow:        {desc: describe("slow_requests_total", "Requests that took longer than the setting slow_request.")},
	Aborted:     {desc: describe("aborted_requests_total", "Requests and scripts that were ended at their deadline or at a limit of time or memory.")},
}

type collector struct{ *Ledger }

func (collector) Describe(out chan<- *prometheus.Desc) {
	for _, s := range series {
		out <- s.desc
	}
}

func (l collector) Collect(out chan<- prometheus.Metric) {
	for name, values := range l.byLabel() {
		for c, s := range series {
			value := float64(values[c])
			if Counter(c) == Nanoseconds {
				value /= 1e9
			}
			out <- prometheus.MustNewConstMetric(s.desc, prometheus.CounterValue, value, append([]string{name}, s.labels...)...)
		}
	}
}

// byLabel returns the counts of the series. What a namespace had before it got its own stays with the others, so no counter falls.
func (l *Ledger) byLabel() map[string]counts {
	l.mu.Lock()
	defer l.mu.Unlock()
	type account struct {
		id uint32
		counts
	}
	var accounts []account
	for id, a := range l.all {
		accounts = append(accounts, account{id, a.read()})
	}
	slices.SortFunc(accounts, func(a, b account) int { return cmp.Compare(a.id, b.id) })
	t, labeled, rest := l.topology(), map[string]counts{}, l.mu.gone
	for _, a := range accounts {
		ns, most := t.NamespaceByID(a.id), maxNamed
		if ns != nil && ns.Limits.MaxBytes+ns.Limits.MaxRatePerNode > 0 {
			most *= 2
		}
		before, named := l.mu.named[a.id]
		if !named && ns != nil && len(l.mu.named) < most {
			before, named = l.mu.unnamed[a.id], true
			l.mu.named[a.id] = before
			delete(l.mu.unnamed, a.id)
		}
		if !named {
			before, l.mu.unnamed[a.id] = a.counts, a.counts
		} else if ns != nil {
			labeled[ns.Name] = a.plus(-1, before)
		}
		rest = rest.plus(1, before)
	}
	if rest != (counts{}) {
		labeled[others] = rest
	}
	return labeled
}

func (a counts) plus(factor int64, b counts) counts {
	for c := range a {
		a[c] += factor * b[c]
	}
	return a
}

// close removes the account of a namespace that was dropped.
// REQUIRES: l.mu is held.
func (l *Ledger) close(id uint32) {
	l.mu.gone = l.mu.gone.plus(1, l.mu.named[id]).plus(1, l.mu.unnamed[id])
	delete(l.mu.named, id)
	delete(l.mu.unnamed, id)
	l.accounts.Delete(id)
}
