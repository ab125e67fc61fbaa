package shutdown

import (
	"context"
	"errors"
	"log/slog"
	"net"
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/kvasirdb/kvasir/internal/transport/rpc"
)

func TestHowAWaitEnds(t *testing.T) {
	down := errors.New("node2 does not answer")
	for name, tc := range map[string]struct {
		obstacle func(waited time.Duration) error
		after    time.Duration
		logs     string
	}{
		"nothing is down": {func(time.Duration) error { return nil }, 0, ""},
		"the peer returns": {func(waited time.Duration) error {
			if waited >= 5*time.Minute {
				return nil
			}
			return down
		}, 5 * time.Minute, `WARN msg="not stopping yet: the cluster needs this process" reason="node2 does not answer"`},
		"the peer stays away":        {func(time.Duration) error { return down }, time.Hour, `ERROR msg="stop_wait is over`},
		"the process does not serve": {func(time.Duration) error { return errNotServing }, uselessAfter, "does not serve"},
		"elections are no reason": {func(waited time.Duration) error {
			if waited%time.Minute < 10*time.Second {
				return errNotServing
			}
			return down
		}, time.Hour, "stop_wait is over"},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				var log strings.Builder
				w, began := New(Config{StopSettings: StopSettings{time.Hour}}), time.Now()
				w.wait(t.Context(), slog.New(slog.NewTextHandler(&log, nil)), "", func(context.Context) error {
					if !w.announced.Load() {
						t.Error("it asks its peers before it announces that it stops")
					}
					return tc.obstacle(time.Since(began))
				})
				if waited := time.Since(began); waited < tc.after || waited > tc.after+2*checkInterval || !w.announced.Load() || !strings.Contains(log.String(), tc.logs) {
					t.Errorf("after %s of virtual time, announced: %t, with the log:\n%s", waited, w.announced.Load(), &log)
				}
			})
		})
	}
}

func TestOtherMachinesCannotEndAWait(t *testing.T) {
	w := New(Config{StopSettings: StopSettings{time.Hour}})
	waiting, skip := context.WithCancelCause(t.Context())
	w.skip.Store(&skip)
	r := httptest.NewRequestWithContext(context.WithValue(t.Context(), http.LocalAddrContextKey, &net.TCPAddr{IP: net.IPv4(192, 0, 2, 9)}), http.MethodDelete, stoppingPath, nil)
	for caller, want := range []int{http.StatusForbidden, http.StatusOK} {
		r.RemoteAddr = []string{"192.0.2.1:1000", "192.0.2.9:1000"}[caller]
		reply := httptest.NewRecorder()
		if w.AddTo(nil)(nil, rpc.Transport{}).ServeHTTP(reply, r); reply.Code != want || (waiting.Err() != nil) != (want == http.StatusOK) {
			t.Errorf("%s gets %d, and the wait has %v", r.RemoteAddr, reply.Code, waiting.Err())
		}
	}
}
