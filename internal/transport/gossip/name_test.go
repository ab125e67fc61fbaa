package gossip

import (
	"context"
	"errors"
	"net"
	"sync/atomic"
	"testing"
	"time"

	"go.uber.org/goleak"
)

// A process whose own name does not resolve yet starts, and joins the others once it does.
func TestOwnNameResolvesLate(t *testing.T) {
	// A probe under way ends by itself, within a second.
	defer goleak.VerifyNone(t, goleak.IgnoreCurrent(), goleak.IgnoreTopFunction("github.com/hashicorp/memberlist.(*Memberlist).probeNode"))
	a, err := Start(Config{Name: "a", Cluster: "c1", Bind: "127.0.0.1:0"})
	if err != nil {
		t.Fatal(err)
	}
	var lookups atomic.Int64
	b, err := Start(Config{
		Name: "b", Cluster: "c1", Bind: "0.0.0.0:0", Advertise: "late:0", Seeds: func() []string { return []string{a.Members()[0].Address} },
		Lookup: func(_ context.Context, host string) ([]string, error) {
			if n := lookups.Add(1); host != "late" || n <= 2 {
				if len(alive(a)) > 1 {
					t.Error("others were told an address before the name had one")
				}
				return nil, &net.DNSError{Err: "no such host", Name: host, IsNotFound: true}
			}
			return []string{"127.0.0.1"}, nil
		},
	})
	if err != nil {
		t.Fatalf("a name that does not resolve yet ends the process: %v", err)
	}
	for deadline := time.After(30 * time.Second); len(alive(a)) < 2; {
		select {
		case <-a.Changed():
		case <-deadline:
			t.Fatalf("members %v and %v after %d lookups", a.Members(), b.Members(), lookups.Load())
		}
	}
	if err := errors.Join(b.Close(), a.Close()); err != nil {
		t.Error(err)
	}
}
