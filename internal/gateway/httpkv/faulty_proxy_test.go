package httpkv_test

import (
	"bytes"
	"context"
	"fmt"
	"net"
	"net/http"
	"net/http/httptest"
	"net/http/httputil"
	"net/url"
	"strings"
	"sync"
	"testing"
)

// faultyProxy passes requests on to a node, and misbehaves during one case as it is told.
type faultyProxy struct {
	*httptest.Server
	forward http.Handler
	mu      struct {
		sync.Mutex
		fault string
		// requests counts those that the fault has met. all is closed once they are as many as are waited for.
		requests int
		all      chan struct{}
		// conns are the open connections. Those that are true get no more replies.
		conns map[net.Conn]bool
	}
}

type connKey struct{}

func startFaultyProxy(t *testing.T, node string) *faultyProxy {
	to, err := url.Parse(node)
	must(t, err)
	forward := httputil.NewSingleHostReverseProxy(to)
	forward.ErrorHandler = func(w http.ResponseWriter, _ *http.Request, _ error) { w.WriteHeader(http.StatusBadGateway) }
	p := &faultyProxy{forward: forward}
	p.mu.conns = map[net.Conn]bool{}
	p.Server = httptest.NewUnstartedServer(p)
	p.Config.ConnContext = func(ctx context.Context, c net.Conn) context.Context {
		p.mu.Lock()
		defer p.mu.Unlock()
		p.mu.conns[c] = false
		return context.WithValue(ctx, connKey{}, c)
	}
	p.Start()
	t.Cleanup(func() { p.Config.Close() }) // Close of the test server would wait for watches
	return p
}

// faults are what the proxy does to request number n of a case, from 0. They report whether they have answered it.
var faults = map[string]func(p *faultyProxy, n int, w http.ResponseWriter, r *http.Request) bool{
	"lose replies": func(p *faultyProxy, _ int, _ http.ResponseWriter, r *http.Request) bool {
		if r.Method != http.MethodGet {
			p.forward.ServeHTTP(httptest.NewRecorder(), r)
			panic(http.ErrAbortHandler)
		}
		return false
	},
	// The first node dies after the write, and the second one has too few replicas.
	"repeat what may be repeated": func(p *faultyProxy, _ int, w http.ResponseWriter, r *http.Request) bool {
		if r.Method == http.MethodGet {
			return false
		}
		if p.forward.ServeHTTP(httptest.NewRecorder(), r); r.Method == http.MethodPost {
			http.Error(w, "Bad Gateway", http.StatusBadGateway)
		} else {
			http.Error(w, `{"reason":"NOT_ENOUGH_REPLICAS","message":"nothing was written"}`, http.StatusServiceUnavailable)
		}
		return true
	},
	"lose one reply": func(p *faultyProxy, n int, _ http.ResponseWriter, r *http.Request) bool {
		if n == 0 {
			p.forward.ServeHTTP(httptest.NewRecorder(), r)
			panic(http.ErrAbortHandler)
		}
		return false
	},
	"lose one reply, and delete the key": func(p *faultyProxy, n int, _ http.ResponseWriter, r *http.Request) bool {
		if n == 0 {
			p.forward.ServeHTTP(httptest.NewRecorder(), r)
			other := httptest.NewRequest(http.MethodPost, strings.Replace(r.URL.String(), "/put/", "/delete/", 1), nil)
			other.Host = r.Host
			p.forward.ServeHTTP(httptest.NewRecorder(), other)
			panic(http.ErrAbortHandler)
		}
		return false
	},
	"cut replies": func(p *faultyProxy, n int, w http.ResponseWriter, r *http.Request) bool {
		return n < len(cuts) && p.cut(cuts[n], w, r)
	},
	"cut two replies": func(p *faultyProxy, n int, w http.ResponseWriter, r *http.Request) bool {
		return n < 2 && p.cut(cuts[n], w, r)
	},
	"send the reply of another key": func(_ *faultyProxy, n int, _ http.ResponseWriter, r *http.Request) bool {
		if n == 0 {
			r.URL.RawQuery = "key=greeting&output=json"
		}
		return false
	},
	// The second attempt lasts until the deadline of the call.
	"refuse once, then hang": func(_ *faultyProxy, n int, w http.ResponseWriter, r *http.Request) bool {
		if n > 0 {
			<-r.Context().Done()
		}
		http.Error(w, `{"reason":"NOT_ENOUGH_REPLICAS","message":"two replicas are down"}`, http.StatusServiceUnavailable)
		return true
	},
	// So many requests at once leave the client as many idle connections.
	"wait for 40 requests": func(p *faultyProxy, n int, _ http.ResponseWriter, r *http.Request) bool {
		p.mu.Lock()
		all := p.mu.all
		p.mu.Unlock()
		if n == 39 {
			close(all)
		}
		select {
		case <-all:
		case <-r.Context().Done():
		}
		return false
	},
	breakWatch: func(_ *faultyProxy, n int, w http.ResponseWriter, _ *http.Request) bool {
		if n == 0 {
			w.Header().Set("Kvasir-Clock", "1")
			for _, event := range []string{`"listing"`, `"listed"`, `"put","key":"buffered","value":"half","version":"1.0.1"`} {
				fmt.Fprintf(w, "data: {\"kind\":%s}\n\n", event)
			}
		}
		return n == 0
	},
	holdEvents: func(_ *faultyProxy, _ int, _ http.ResponseWriter, r *http.Request) bool {
		<-r.Context().Done()
		return true
	},
	"close connections":   nil,
	"silence connections": nil,
	resetAtNextUse:        nil,
}

// These faults meet only watches, and all others only other requests.
const (
	holdEvents = "hold events back"
	breakWatch = "break a watch within a transaction"
)

// resetAtNextUse is what a firewall does that has forgotten its connections.
const resetAtNextUse = "reset connections at their next use"

// cuts return how much of a reply arrives.
var cuts = []func(head, body []byte) int{
	func(head, body []byte) int { return len(head) + len(body)/2 },
	func(head, _ []byte) int { return bytes.Index(head, []byte("Kvasir-Clock")) },
	func(head, _ []byte) int { return len(head) },
	func(head, _ []byte) int { return bytes.Index(head, []byte("X-Content")) },
	func(head, body []byte) int { // after a whole line, but not the last one
		return len(head) + 1 + bytes.LastIndexByte(body[:len(body)/2], '\n')
	},
	func(head, body []byte) int { return len(head) + 1 + bytes.LastIndexByte(body[:len(body)-1], '\n') },
}

// cut sends the beginning of a reply whose end is that of the connection, so that nothing in HTTP says that a part is missing.
func (p *faultyProxy) cut(at func(head, body []byte) int, w http.ResponseWriter, r *http.Request) bool {
	reply := httptest.NewRecorder()
	p.forward.ServeHTTP(reply, r)
	reply.Header().Del("Content-Length")
	head := bytes.NewBufferString(fmt.Sprintf("HTTP/1.1 %d Status\r\nConnection: close\r\n", reply.Code))
	_ = reply.Header().Write(head) // into memory
	head.WriteString("\r\n")
	if conn, _, err := http.NewResponseController(w).Hijack(); err == nil {
		_, _ = conn.Write(append(head.Bytes(), reply.Body.Bytes()...)[:at(head.Bytes(), reply.Body.Bytes())]) // the client's answer shows
		conn.Close()
	}
	return true
}

func (p *faultyProxy) begin(t *testing.T, fault string) {
	if _, known := faults[fault]; !known {
		t.Fatalf("unknown disturbance %q", fault)
	}
	p.mu.Lock()
	defer p.mu.Unlock()
	p.mu.fault, p.mu.requests, p.mu.all = fault, 0, make(chan struct{})
	for conn := range p.mu.conns {
		switch fault {
		case "close connections":
			conn.Close()
		case "silence connections", resetAtNextUse:
			p.mu.conns[conn] = true
		}
	}
}

// end ends the fault, and returns an error if it has met no request. The proxy may be nil.
func (p *faultyProxy) end() (err error) {
	if p == nil {
		return nil
	}
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.mu.fault != "" && p.mu.requests == 0 {
		err = fmt.Errorf("no request came to the proxy, which was to %s", p.mu.fault)
	}
	p.mu.fault = ""
	return err
}

func (p *faultyProxy) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	p.mu.Lock()
	fault, n, silent := faults[p.mu.fault], p.mu.requests, p.mu.conns[r.Context().Value(connKey{}).(net.Conn)]
	if r.URL.Path == "/v1/ready" || strings.HasPrefix(r.URL.Path, "/v1/watch/") != (p.mu.fault == holdEvents || p.mu.fault == breakWatch) {
		fault = nil
	} else if fault == nil || !silent { // a fault does not get the requests of silent connections
		p.mu.requests++
	}
	resets := p.mu.fault == resetAtNextUse
	p.mu.Unlock()
	if silent && resets {
		panic(http.ErrAbortHandler)
	} else if silent {
		_, _ = new(bytes.Buffer).ReadFrom(r.Body) // only then does the context end with the connection
		<-r.Context().Done()
	} else if fault == nil || !fault(p, n, w, r) {
		p.forward.ServeHTTP(w, r)
	}
}
