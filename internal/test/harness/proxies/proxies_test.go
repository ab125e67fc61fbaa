package proxies_test

import (
	"io"
	"net/http"
	"net/http/httptest"
	"testing"

	"github.com/kvasirdb/kvasir/internal/test/harness/proxies"
)

func TestProxiesReachTheirServer(t *testing.T) {
	server := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) { io.WriteString(w, "hello") }))
	defer server.Close()
	for _, c := range []struct {
		program proxies.Program
		config  string
	}{
		{proxies.Nginx, "http { server { listen 80; location / { proxy_pass http://10.0.0.1:7405; } } }"},
		{proxies.Nginx, "stream { server { listen 80; proxy_pass 10.0.0.1:7405; } }"},
		{proxies.HAProxy, "listen kvasir\n bind :80\n server node1 10.0.0.1:7405 check port 7405\n"},
	} {
		t.Run(string(c.program), func(t *testing.T) {
			r, err := http.Get("http://" + proxies.Start(t, c.program, c.config, server.Listener.Addr().String()))
			if err != nil {
				t.Fatal(err)
			}
			defer r.Body.Close()
			if body, err := io.ReadAll(r.Body); string(body) != "hello" {
				t.Errorf("%s: %q, %v", r.Status, body, err)
			}
		})
	}
}
