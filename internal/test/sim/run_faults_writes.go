package sim

import (
	"math/rand/v2"
	"net/http"
	"net/http/httptrace"
	"time"
)

// A write is in a node for a few milliseconds, so a pause at a random time hardly ever catches one. A client of HTTP then repeats the write
// at another node, and goes on to later ones, before the first node wakes up.

// exposeWrite returns a request that hitWrite may aim at.
func (f *faults) exposeWrite(request *http.Request) *http.Request {
	offer := func(httptrace.WroteRequestInfo) {
		select {
		case f.httpWrites <- request.URL.Host:
		default:
		}
	}
	return request.WithContext(httptrace.WithClientTrace(request.Context(), &httptrace.ClientTrace{WroteRequest: offer}))
}

// hitWrite pauses a node just after a write of HTTP has reached it.
func (f *faults) hitWrite(rng *rand.Rand, name string) {
	host := f.r.w.Host(name)
	if !f.awaitWriteTo(host) {
		return
	}
	base, jitter := f.latency(f.r.w.hostOf(Operator), host)
	time.Sleep(base + jitter)
	f.note("write hit", "at %s", name)
	f.pauseNode(rng, name)
}

// awaitWriteTo reports whether a write of HTTP is sent to a host soon. Not every tenant speaks HTTP.
func (f *faults) awaitWriteTo(host string) bool {
	giveUp := time.After(2 * time.Second)
	for {
		select {
		case address := <-f.httpWrites:
			if hostOf(address) == host {
				return true
			}
		case <-giveUp:
			return false
		}
	}
}
