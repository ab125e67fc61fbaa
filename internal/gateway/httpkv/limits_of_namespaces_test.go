package httpkv_test

import (
	"net/http"
	"strings"
	"testing"
	"time"

	"github.com/kvasirdb/kvasir/internal/test/harness/slow"
)

func TestLimitsOfANamespace(t *testing.T) {
	slow.Test(t)
	t.Parallel()
	c, value := start(t, 1, false), strings.Repeat("v", 200_000)
	until := func(status int) {
		t.Helper()
		for i := 0; c.open(t, "PUT /v1/kv/default/k", strings.NewReader("v")).StatusCode != status; i++ {
			if time.Sleep(100 * time.Millisecond); i == 600 {
				t.Fatalf("no put is answered with %d", status)
			}
		}
	}
	ok := c.open(t, "PUT /v1/kv/default/large", strings.NewReader(value)).StatusCode
	c.kvctl(t, "namespace", "set", "default", "--max-bytes", "100KiB")
	until(http.StatusInsufficientStorage)
	c.want(t, http.StatusInsufficientStorage, "NAMESPACE_FULL", "PUT /v1/kv/default/k", "v")
	c.want(t, ok, "", "DELETE /v1/kv/default/large", "")
	until(ok)

	c.kvctl(t, "namespace", "set", "default", "--max-bytes", "0", "--max-rate-per-node", "1")
	c.want(t, ok, "", "PUT /v1/kv/default/large", value)
	if r := c.want(t, http.StatusTooManyRequests, "RATE_LIMITED", "GET /v1/kv/default/k", ""); r.Header.Get("Retry-After") == "" {
		t.Error("the reply does not say when to try again")
	}
}
