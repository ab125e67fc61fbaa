package client

import (
	"testing"
	"testing/synctest"
	"time"

	"google.golang.org/grpc/codes"

	"github.com/kvasirdb/kvasir/internal/transport/kverror"
)

// Large requests are sent again a few times, and leave enough for small ones.
func TestBudgetPaysForBytes(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var b retryBudget
		b.fill()
		spend := func(bytes int) (times int) {
			for b.allowRetry(bytes) {
				times++
			}
			return times
		}
		if n := spend(16 << 20); n != 3 {
			t.Errorf("16 MiB were sent again %d times, want 3", n)
		}
		if b.allowHedge(0) {
			t.Error("a hedge took what is for retries")
		}
		if n := spend(0); n < 200 {
			t.Errorf("then %d small requests were sent again, want 200 or more", n)
		}
		time.Sleep(30 * time.Second)
		if n := spend(16 << 20); n != 1 {
			t.Errorf("16 MiB were sent again %d times in 30 s, want 1", n)
		}
	})
}

// A request whose bytes were not sent costs as much to send again as a small one.
func TestResentBytes(t *testing.T) {
	r := request{bytes: 1 << 20}
	for reason, want := range map[string]int{
		kverror.ReasonNotSent: 0, kverror.ReasonOverloaded: 0, kverror.ReasonLinkBroken: 1 << 20, kverror.ReasonOutcomeUnknown: 1 << 20,
	} {
		if got := r.resent(kverror.Errorf(codes.Unavailable, reason, "")); got != want {
			t.Errorf("%s: %d bytes, want %d", reason, got, want)
		}
	}
}
