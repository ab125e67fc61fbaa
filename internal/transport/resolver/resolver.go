// Package resolver dials other processes by host name and caches DNS lookups. A lookup can be slow: if the first name server
// is dead, each takes 5 s or more. So lookups do not count against the connection timeout, and a dial does not wait again
// for a name that has been resolved before. The package does not care what is sent on a connection.
package resolver

import (
	"cmp"
	"context"
	"errors"
	"math"
	"net"
	"net/netip"
	"slices"
	"sync"
	"time"

	"github.com/kvasirdb/kvasir/internal/core/mutant"
)

const (
	// connectTimeout is how long a host may take to accept a connection. The first packet is sent again after 1 s, so one
	// that is lost costs no attempt.
	connectTimeout = 2 * time.Second
	// nextAddress is how long an address of a host is tried before the next one is tried as well ("happy eyeballs", RFC
	// 8305).
	nextAddress = 300 * time.Millisecond
	// staleFallbackDelay is how long a lookup may take before the addresses that an earlier one has found are used.
	staleFallbackDelay = 100 * time.Millisecond
	// maxRecentAge is the greatest age of addresses for DialRecent.
	maxRecentAge = 10 * time.Second
	// lookupTimeout bounds a lookup. Several search domains take 5 s each if the first name server is dead.
	lookupTimeout = time.Minute
	// maxHosts bounds the hosts that are remembered.
	maxHosts = 4096
)

// system asks the resolver of the system. All parts of a process share it, as they share net.DefaultResolver: what one
// part has looked up, the others need not wait for.
var system = &resolver{lookup: net.DefaultResolver.LookupHost}

// Dial connects to host:port by TCP. ctx bounds everything, the lookup too. If the host does not answer, Dial gives up 2 s
// after its name was looked up.
func Dial(ctx context.Context, address string) (net.Conn, error) {
	return system.dial(ctx, address, math.MaxInt64)
}

// DialRecent is Dial for protocols that do not notice when another process answers at the address. It uses only addresses
// that were looked up within the last 10 s. If the lookup takes longer than ctx allows, the next call finds its result.
func DialRecent(ctx context.Context, address string) (net.Conn, error) {
	return system.dial(ctx, address, maxRecentAge)
}

// Lookup returns the addresses of a host.
func Lookup(ctx context.Context, host string) ([]string, error) {
	return system.find(ctx, host, math.MaxInt64)
}

// Await waits until the name of at least one host:port has been looked up, or all lookups have failed, or ctx ends.
// Programs that bound their first request by a short time call it before that time begins.
func Await(ctx context.Context, addresses []string) { system.await(ctx, addresses) }

// resolver looks up names and remembers what it found. It is safe for concurrent use.
//
// A lookup does not end with the call that began it. Otherwise a caller that waits for 2 s and tries again would never
// connect while lookups take 5 s. Every dial begins a lookup, unless one is running, so that a host that moves is found at
// its new address as soon as the name servers know it.
type resolver struct {
	lookup func(ctx context.Context, host string) ([]string, error)
	mu     struct {
		sync.Mutex
		hosts map[string]*host
	}
}

// host is what is known about a name. resolver.mu guards it.
type host struct {
	addresses []string  // of the last lookup that succeeded, or nil
	foundAt   time.Time // when that lookup ended
	running   *search   // nil if no lookup is running
}

// search is a lookup. The other fields are set before done is closed.
type search struct {
	done      chan struct{}
	addresses []string
	err       error
}

// begin returns the running lookup of a host, or begins one. It also returns the addresses that are known.
func (r *resolver) begin(name string) (_ *search, known []string, foundAt time.Time) {
	r.mu.Lock()
	defer r.mu.Unlock()
	h := r.mu.hosts[name]
	if h == nil {
		r.makeRoom()
		h = &host{}
		r.mu.hosts[name] = h
	}
	if h.running == nil || mutant.On("lookup-for-each-caller") {
		h.running = &search{done: make(chan struct{})}
		go r.run(name, h, h.running)
	}
	return h.running, h.addresses, h.foundAt
}

// makeRoom forgets a host if too many are remembered.
// REQUIRES: r.mu is held.
func (r *resolver) makeRoom() {
	if r.mu.hosts == nil {
		r.mu.hosts = map[string]*host{}
	}
	if len(r.mu.hosts) < maxHosts {
		return
	}
	for name := range r.mu.hosts {
		delete(r.mu.hosts, name)
		return
	}
}

// run looks up a host.
func (r *resolver) run(name string, h *host, s *search) {
	ctx, cancel := context.WithTimeout(context.Background(), lookupTimeout)
	defer cancel()
	s.addresses, s.err = r.lookup(ctx, name)
	r.mu.Lock()
	defer r.mu.Unlock()
	h.running = nil
	if s.err == nil || isNotFound(s.err) { // what is known stays while the name servers fail
		h.addresses, h.foundAt = s.addresses, time.Now()
	}
	close(s.done)
}

func isNotFound(err error) bool {
	var dns *net.DNSError
	return errors.As(err, &dns) && dns.IsNotFound
}

// find returns the addresses of a host. If the lookup takes longer than a moment or fails, find returns those that an
// earlier one has found, unless they are older than maxAge.
func (r *resolver) find(ctx context.Context, name string, maxAge time.Duration) ([]string, error) {
	s, known, foundAt := r.begin(name)
	var late <-chan time.Time
	usable := len(known) > 0 && time.Since(foundAt) <= maxAge
	if usable {
		late = time.After(staleFallbackDelay)
	}
	select {
	case <-s.done:
		if s.err != nil && !isNotFound(s.err) && usable {
			return slices.Clone(known), nil
		}
		return slices.Clone(s.addresses), s.err
	case <-late:
		return slices.Clone(known), nil
	case <-ctx.Done():
		return nil, &net.DNSError{UnwrapErr: ctx.Err(), Err: "the name servers have not answered yet", Name: name, IsTimeout: true}
	}
}

func (r *resolver) await(ctx context.Context, addresses []string) {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	found := make(chan bool, len(addresses))
	for _, a := range addresses {
		name, _, err := net.SplitHostPort(a)
		if err != nil || isAddress(name) {
			return
		}
		go func() {
			_, err := r.find(ctx, name, math.MaxInt64)
			found <- err == nil
		}()
	}
	for range addresses {
		if <-found {
			return
		}
	}
}

// isAddress reports whether a host needs no lookup.
func isAddress(host string) bool {
	_, err := netip.ParseAddr(host)
	return host == "" || err == nil
}

func (r *resolver) dial(ctx context.Context, address string, maxAge time.Duration) (net.Conn, error) {
	name, port, err := net.SplitHostPort(address)
	if err != nil || isAddress(name) {
		return connect(ctx, address)
	}
	found, err := r.find(ctx, name, maxAge)
	if err != nil {
		return nil, &net.OpError{Op: "dial", Net: "tcp", Err: err}
	}
	for i, a := range found {
		found[i] = net.JoinHostPort(a, port)
	}
	return connectAny(ctx, found)
}

// connect connects to an IP address and port.
func connect(ctx context.Context, address string) (net.Conn, error) {
	return (&net.Dialer{Timeout: connectTimeout}).DialContext(ctx, "tcp", address)
}

// connectAny connects to the first address that answers. It prefers the earlier ones.
// REQUIRES: there is at least one address.
func connectAny(ctx context.Context, addresses []string) (net.Conn, error) {
	var first error
	conn := First(ctx, len(addresses), nextAddress, func(ctx context.Context, i int) (net.Conn, error) {
		return connect(ctx, addresses[i])
	}, func(_ int, err error) { first = cmp.Or(first, err) })
	if conn == nil {
		return nil, first
	}
	return conn, nil
}

// First makes attempts to connect, each of them a while after the one before or when that has failed, and returns the first
// connection, or nil if there is none ("happy eyeballs", RFC 8305). It calls failed for each attempt that fails, one after the other.
func First(ctx context.Context, attempts int, after time.Duration, connect func(ctx context.Context, attempt int) (net.Conn, error), failed func(attempt int, err error)) net.Conn {
	type result struct {
		attempt int
		conn    net.Conn
		err     error
	}
	ctx, cancel := context.WithCancel(ctx)
	results := make(chan result)
	running := 0
	defer func() {
		cancel()
		for range running {
			if r := <-results; r.conn != nil {
				r.conn.Close()
			}
		}
	}()
	for next := 0; next < attempts || running > 0; {
		var late <-chan time.Time
		if next < attempts {
			attempt := next
			next++
			running++
			go func() {
				conn, err := connect(ctx, attempt)
				results <- result{attempt, conn, err}
			}()
			late = time.After(after)
		}
		select {
		case <-late:
		case r := <-results:
			running--
			if r.err == nil {
				return r.conn
			}
			failed(r.attempt, r.err)
		}
	}
	return nil
}
