package httpkv_test

import (
	"bufio"
	"bytes"
	"fmt"
	"io"
	"net/http"
	"net/http/httptest"
	"net/http/httputil"
	"net/url"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/kvasirdb/kvasir/client"
	"github.com/kvasirdb/kvasir/internal/test/harness/proxies"
	"github.com/kvasirdb/kvasir/internal/test/harness/slow"
)

// The least that somebody writes to put a proxy in front of three nodes.
const (
	defaultNginx = `http { upstream kvasir { server 10.0.0.1:7405; server 10.0.0.2:7405; server 10.0.0.3:7405; }
		server { listen 80; location / { proxy_pass http://kvasir; } } }`
	defaultHAProxy = "listen kvasir\n bind :80\n option httpchk\n" +
		" server node1 10.0.0.1:7405 check\n server node2 10.0.0.2:7405 check\n server node3 10.0.0.3:7405 check\n"
)

// TestOtherSoftware puts real servers around a cluster whose nodes are killed.
func TestOtherSoftware(t *testing.T) {
	slow.Test(t)
	t.Parallel()
	b := newBench(t)
	t.Run("repeated writes", b.repeatedWrites)
	t.Run("keys", b.keysThroughProxies)
	t.Run("cut scan", b.cutScan)
	t.Run("clients", b.clientsThroughProxies)
	t.Run("gunicorn", b.gunicorn)
}

func (b *bench) httpAddresses() []string {
	return []string{b.nodes[0].HTTPAddr, b.nodes[1].HTTPAddr, b.nodes[2].HTTPAddr}
}

// through makes a request at a proxy, and returns the status and the body.
func through(t *testing.T, proxy, request, body string, headers ...string) string {
	t.Helper()
	method, path, _ := strings.Cut(request, " ")
	r, err := http.NewRequest(method, "http://"+proxy+path, strings.NewReader(body))
	must(t, err)
	for i := 0; i < len(headers); i += 2 {
		r.Header.Set(headers[i], headers[i+1])
	}
	r.Close = true
	reply, err := http.DefaultClient.Do(r)
	must(t, err)
	defer reply.Body.Close()
	all, err := io.ReadAll(reply.Body)
	must(t, err)
	return fmt.Sprintf("%d %s", reply.StatusCode, all)
}

// The first reply for each key is lost after its write has taken effect. The client must not be told that its condition has failed.
func (b *bench) repeatedWrites(t *testing.T) {
	node, err := url.Parse(b.url(0))
	must(t, err)
	var seen sync.Map
	forward := httputil.NewSingleHostReverseProxy(node)
	losing := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		r.Host = node.Host
		if _, again := seen.LoadOrStore(r.URL.Path, true); !again && strings.Contains(r.URL.Path, "/shop/") {
			forward.ServeHTTP(httptest.NewRecorder(), r)
			panic(http.ErrAbortHandler)
		}
		forward.ServeHTTP(w, r)
	}))
	defer losing.Close()
	address := losing.Listener.Addr().String()
	for i, c := range []struct {
		program                   proxies.Program
		config, request, id, want string
	}{
		{proxies.Nginx, defaultNginx, "POST /v1/put", "", "502 "},
		{proxies.Nginx, defaultNginx, "PUT /v1/kv", fmt.Sprint(time.Now().UnixMilli(), ".abc"), "200 "},
		{proxies.Nginx, proxies.Blocks(t, "HTTP", proxies.Nginx)[0], "PUT /v1/kv", "", "502 "},
		{proxies.HAProxy, defaultHAProxy, "PUT /v1/kv", "", "502 "},
		{proxies.HAProxy, proxies.Blocks(t, "HTTP", proxies.HAProxy)[0], "PUT /v1/kv", "", "502 "},
	} {
		proxy := proxies.Start(t, c.program, c.config, address, address, address)
		if got := through(t, proxy, fmt.Sprint(c.request, "/shop/lock", i), "me", "If-None-Match", "*", "Kvasir-Request-Id", c.id); !strings.HasPrefix(got, c.want) {
			t.Errorf("%s through %s: %s, want %s", c.request, c.config, got, c.want)
		}
		b.want(t, 200, "me", fmt.Sprint("GET /v1/kv/shop/lock", i), "")
	}
	// A node cannot tell a repeated PUT from that of another client, but says that it may be one.
	proxy := proxies.Start(t, proxies.Nginx, defaultNginx, b.httpAddresses()...)
	if got := through(t, proxy, "PUT /v1/kv/shop/lock0", "me", "If-None-Match", "*"); !strings.Contains(got, "behind a proxy, use POST /v1/put/") {
		t.Errorf("a PUT whose condition fails: %s", got)
	}
}

// The blocks of the manual pass every key, and the largest value.
func (b *bench) keysThroughProxies(t *testing.T) {
	value := strings.Repeat("v", 1<<20)
	for program, long := range map[proxies.Program]int{proxies.Nginx: 4096, proxies.HAProxy: 1500} {
		proxy := proxies.Start(t, program, proxies.Blocks(t, "HTTP", program)[0], b.httpAddresses()...)
		for _, key := range []string{"a//b/../" + string(program), strings.Repeat("%FF", long)} {
			if got := through(t, proxy, "PUT /v1/kv/default/"+key, value); !strings.HasPrefix(got, "200 ") {
				t.Errorf("%s: %.20s: %s", program, key, got)
			}
			if b.want(t, 200, "", "GET /v1/kv/default/"+key, "").body != value {
				t.Errorf("%s has changed the value of %.20s", program, key)
			}
		}
		key := strings.Repeat("%FF", long)
		if got := through(t, proxy, "GET /v1/scan/default?keys_only&prefix="+key+"&start="+key+"&end="+key, ""); got != "200 " {
			t.Errorf("%s: a scan with long bounds: %.200s", program, got)
		}
	}
}

// A program that knows nothing of the end line, such as curl or a released client, sees that a scan has broken off.
func (b *bench) cutScan(t *testing.T) {
	const records = 80 // far more than the buffers on the way hold
	b.kvctl(t, "namespace", "create", "export")
	for i := range records {
		_, err := b.db.Put(t.Context(), fmt.Append(nil, i), bytes.Repeat([]byte("x"), 500_000), client.Namespace("export"))
		must(t, err)
	}
	const direct = `http { server { listen 80; location / { proxy_pass http://10.0.0.1:7405; } } }`
	node := b.nodes[0].HTTPAddr
	replies := map[string]*bufio.Reader{}
	for name, proxy := range map[string]string{"nginx": proxies.Start(t, proxies.Nginx, direct, node), "HAProxy": proxies.Start(t, proxies.HAProxy, defaultHAProxy, node, node, node)} {
		if got := through(t, proxy, "GET /v1/scan/export", ""); strings.Count(got, "\n") != records {
			t.Errorf("through %s, a scan has %d lines, want %d", name, strings.Count(got, "\n"), records)
		}
		reply, err := http.Get("http://" + proxy + "/v1/scan/export")
		must(t, err)
		defer reply.Body.Close()
		replies[name] = bufio.NewReader(reply.Body)
		_, err = replies[name].ReadString('\n')
		must(t, err)
	}
	must(t, b.Kill(t.Context(), "node1"))
	for name, reply := range replies {
		if rest, err := io.ReadAll(reply); err == nil {
			t.Errorf("through %s, a scan ends without an error after %d of %d lines", name, 1+bytes.Count(rest, []byte("\n")), records)
		}
	}
}

// Each client has one endpoint, a proxy, while one node after the other is killed.
func (b *bench) clientsThroughProxies(t *testing.T) {
	b.up(t)
	endpoints := map[string]string{
		"default nginx":   proxies.Start(t, proxies.Nginx, defaultNginx, b.httpAddresses()...),
		"default HAProxy": proxies.Start(t, proxies.HAProxy, defaultHAProxy, b.httpAddresses()...),
		"nginx":           proxies.Start(t, proxies.Nginx, proxies.Blocks(t, "HTTP", proxies.Nginx)[0], b.httpAddresses()...),
		"HAProxy":         proxies.Start(t, proxies.HAProxy, proxies.Blocks(t, "HTTP", proxies.HAProxy)[0], b.httpAddresses()...),
	}
	var drivers []*driver
	for _, l := range languages[:4] {
		if d := b.startDriver(t, l, "../../../client", l.name, endpoints); d != nil {
			drivers = append(drivers, d)
		}
	}
	var cases strings.Builder
	for i, proxy := range []string{"default nginx", "default HAProxy", "nginx", "HAProxy"} {
		fmt.Fprintf(&cases, `{"call":"connect","client":"shop","namespace":"shop","endpoints":[%[1]q],"before":"restart","want":"ok"}
			{"call":"connect","client":"plain","namespace":"plain","endpoints":[%[1]q],"want":"ok"}
			{"call":"mirror","client":"shop","prefix":"visits","want":"ok"}
			{"call":"increment","client":"shop","key":"visits","by":1,"times":60,"meanwhile":"kill node%[2]d","want":"%[3]d"}
			{"call":"scan","client":"plain","prefix":"large/","want":"5 <large/0> <large/4> 3000000"}
			{"call":"put","client":"plain","key":"k","value":%[1]q,"times":3,"want":"ok"}
			{"call":"get","client":"plain","key":"k","want":"<%[1]s>"}
			{"call":"put","client":"shop","key":%[1]q,"value":"mine","condition":"absent","want":"ok"}
			{"call":"mirrored","key":"visits","value":"%[3]d","want":"<visits>"}
`, proxy, i%3+1, 60*(i+1))
	}
	b.run(t, drivers, []byte(cases.String()))
}
