package resolver

import (
	"context"
	"errors"
	"fmt"
	"math"
	"net"
	"testing"
	"testing/synctest"
	"time"
)

// servers are name servers that take a while.
type servers struct {
	takes   time.Duration
	answer  []string
	err     error
	lookups int
}

func (s *servers) lookup(ctx context.Context, _ string) ([]string, error) {
	s.lookups++
	answer, err := s.answer, s.err
	select {
	case <-time.After(s.takes):
		return answer, err
	case <-ctx.Done():
		return nil, ctx.Err()
	}
}

// within looks up a host with a caller's patience, and returns how long that took.
func within(r *resolver, patience, maxAge time.Duration) (found []string, took time.Duration, err error) {
	ctx, cancel := context.WithTimeout(context.Background(), patience)
	defer cancel()
	began := time.Now()
	found, err = r.find(ctx, "node1", maxAge)
	return found, time.Since(began), err
}

func TestCallersWithLessPatienceThanALookupTakes(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := &servers{takes: 5 * time.Second, answer: []string{"10.0.0.1"}}
		r := &resolver{lookup: s.lookup}
		tries := 1
		for ; ; tries++ {
			found, _, err := within(r, time.Second, math.MaxInt64)
			if err == nil {
				if fmt.Sprint(found) != "[10.0.0.1]" {
					t.Fatalf("found %v", found)
				}
				break
			}
			var dns *net.DNSError
			if !errors.As(err, &dns) || !dns.IsTimeout || !errors.Is(err, context.DeadlineExceeded) {
				t.Fatalf("the error is %v", err)
			}
			if tries > 10 {
				t.Fatal("no try finds the host")
			}
			time.Sleep(100 * time.Millisecond)
		}
		if s.lookups != 1 {
			t.Errorf("%d lookups, want one for all tries", s.lookups)
		}
		synctest.Wait()
	})
}

func TestKnownAddresses(t *testing.T) {
	missing, failing := &net.DNSError{Err: "no such host", IsNotFound: true}, &net.DNSError{Err: "server misbehaving", IsTemporary: true}
	for name, tc := range map[string]struct {
		now    servers       // when the host is looked up again
		after  time.Duration // since it was looked up
		maxAge time.Duration
		want   string
		within time.Duration
	}{
		"the host has moved":             {servers{answer: []string{"10.0.0.2"}}, time.Hour, math.MaxInt64, "[10.0.0.2] <nil>", 0},
		"the servers are slow":           {servers{takes: 5 * time.Second, answer: []string{"10.0.0.2"}}, time.Hour, math.MaxInt64, "[10.0.0.1] <nil>", staleFallbackDelay},
		"the servers fail":               {servers{err: failing}, time.Hour, math.MaxInt64, "[10.0.0.1] <nil>", 0},
		"the host is gone":               {servers{err: missing}, time.Hour, math.MaxInt64, "[] " + missing.Error(), 0},
		"slow, and recent is enough":     {servers{takes: 5 * time.Second, answer: []string{"10.0.0.2"}}, maxRecentAge, maxRecentAge, "[10.0.0.1] <nil>", staleFallbackDelay},
		"slow, and what is known is old": {servers{takes: 5 * time.Second, answer: []string{"10.0.0.2"}}, maxRecentAge + 1, maxRecentAge, "[10.0.0.2] <nil>", 5 * time.Second},
		"failing, and it is old":         {servers{err: failing}, maxRecentAge + 1, maxRecentAge, "[] " + failing.Error(), 0},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				s := &servers{answer: []string{"10.0.0.1"}}
				r := &resolver{lookup: s.lookup}
				if _, _, err := within(r, time.Second, tc.maxAge); err != nil {
					t.Fatal(err)
				}
				time.Sleep(tc.after)
				*s = tc.now
				found, took, err := within(r, time.Minute, tc.maxAge)
				if got := fmt.Sprint(found, err); got != tc.want || took != tc.within {
					t.Errorf("%s after %s, want %s after %s", got, took, tc.want, tc.within)
				}
				time.Sleep(lookupTimeout) // the lookup under way ends
			})
		})
	}
}

func TestAwaitNeedsOneName(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r := &resolver{lookup: func(_ context.Context, host string) ([]string, error) {
			switch host {
			case "slow":
				time.Sleep(5 * time.Second)
			case "slower":
				time.Sleep(20 * time.Second)
			case "missing":
				return nil, &net.DNSError{IsNotFound: true}
			}
			return []string{"10.0.0.1"}, nil
		}}
		for _, tc := range []struct {
			addresses []string
			want      time.Duration
		}{
			{[]string{"missing:1", "slower:1", "slow:1"}, 5 * time.Second},
			{[]string{"missing:1", "missing:2"}, 0},
			{[]string{"new:1", "10.0.0.1:1"}, 0},
		} {
			began := time.Now()
			r.await(t.Context(), tc.addresses)
			if took := time.Since(began); took != tc.want {
				t.Errorf("%v: %s, want %s", tc.addresses, took, tc.want)
			}
		}
		time.Sleep(lookupTimeout)
	})
}

func TestHostsAreBounded(t *testing.T) {
	r := &resolver{lookup: func(context.Context, string) ([]string, error) { return []string{"10.0.0.1"}, nil }}
	for i := range maxHosts + 10 {
		if _, err := r.find(t.Context(), fmt.Sprint("host", i), math.MaxInt64); err != nil {
			t.Fatal(err)
		}
	}
	if n := len(r.mu.hosts); n > maxHosts {
		t.Errorf("%d hosts are remembered", n)
	}
}

// The first address of a host may be that of a network which this process cannot reach.
func TestDialTriesAllAddresses(t *testing.T) {
	l, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	defer l.Close()
	_, port, _ := net.SplitHostPort(l.Addr().String())
	// Nothing listens at 127.0.0.2, which is an address of this machine, too.
	r := &resolver{lookup: func(context.Context, string) ([]string, error) { return []string{"127.0.0.2", "127.0.0.1"}, nil }}
	conn, err := r.dial(t.Context(), net.JoinHostPort("node1", port), math.MaxInt64)
	if err != nil {
		t.Fatal(err)
	}
	if got := conn.RemoteAddr().String(); got != l.Addr().String() {
		t.Errorf("connected to %s", got)
	}
	conn.Close()
}
