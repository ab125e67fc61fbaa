package httpkv_test

import (
	"bufio"
	"bytes"
	"compress/gzip"
	"context"
	"crypto/tls"
	"crypto/x509"
	"encoding/base64"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"net/url"
	"os"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"testing"

	"github.com/google/uuid"
	"google.golang.org/grpc/codes"

	"github.com/kvasirdb/kvasir/client"
	"github.com/kvasirdb/kvasir/internal/gateway/httpkv"
	"github.com/kvasirdb/kvasir/internal/test/harness/resp"
	"github.com/kvasirdb/kvasir/internal/transport/kverror"
)

// The parts share two clusters, because starting one takes longer than most of them.
func TestPort(t *testing.T) {
	t.Parallel()
	c, secured := start(t, 1, false), start(t, 1, true)
	c.eventually(t, 404, "GET /v1/kv/shop/k")
	parts := []struct {
		name string
		run  func(*testing.T)
	}{
		{"records", c.records}, {"conditions", c.conditions}, {"conditions on values", c.conditionsOnValues},
		{"repetitions", c.repetitions}, {"transactions", c.transactions},
		{"mistakes", c.mistakes}, {"keys through all doors", c.allDoors}, {"scan", c.scan}, {"pages", c.pages},
		{"watch", c.watch}, {"connect", c.connect},
		{"rights", secured.rights}, {"stop", c.stop},
	}
	ran := 0
	for _, part := range parts {
		t.Run(part.name, func(t *testing.T) {
			ran++
			part.run(t)
		})
	}
	for name, op := range described() {
		for status := range at(op, "responses") {
			_, seen := statusesSeen.Load(status)
			if ran == len(parts) && !seen && status != "default" && failures[status] == nil {
				t.Errorf("%s: docs/reference/openapi.yaml has the status %s, which no test has seen", name, status)
			}
		}
	}
}

// failures are those that a healthy cluster does not have.
var failures = map[string]error{
	"429": kverror.Errorf(codes.ResourceExhausted, kverror.ReasonOverloaded, "busy"),
	"500": errors.New("a defect"),
	"503": context.DeadlineExceeded,
	"504": fmt.Errorf("%w: %w", client.ErrClosed, client.ErrOutcomeUnknown),
	"507": &client.Error{Code: "ResourceExhausted", Reason: kverror.ReasonDiskFull},
}

func TestStatusesOfFailures(t *testing.T) {
	put := described()["PUT /v1/kv/{namespace}/{key}"]
	for want, err := range failures {
		status, reason := httpkv.StatusAndReasonOf(err)
		if strconv.Itoa(status) != want || at(put, "responses", want) == nil || (reason == kverror.ReasonOutcomeUnknown) != (status == 504) {
			t.Errorf("%v has status %d and reason %s: want %s, which docs/reference/openapi.yaml must describe", err, status, reason, want)
		}
	}
}

func (c *cluster) records(t *testing.T) {
	c.want(t, 200, "{}", "GET /v1/ready", "")
	tag := c.want(t, 200, `"acknowledged":1`, "PUT /v1/kv/default/page?w=100%25&ttl=1h", "<script>").Header.Get("ETag")
	r := c.want(t, 200, "", "GET /v1/kv/default/page?r=all", "")
	if h := r.Header; r.body != "<script>" || h.Get("ETag") != tag || h.Get("Kvasir-Expires-At") == "" ||
		h.Get("Content-Type") != "application/octet-stream" || h.Get("X-Content-Type-Options") != "nosniff" {
		t.Errorf("%q with %v", r.body, h)
	}
	if r := c.want(t, 200, "", "HEAD /v1/kv/default/page", ""); r.body != "" || r.ContentLength != 8 {
		t.Errorf("HEAD: %q, %d bytes", r.body, r.ContentLength)
	}
	c.want(t, 304, "", "GET /v1/kv/default/page", "", "If-None-Match", tag)
	c.want(t, 304, "", "GET /v1/kv/default/page", "", "If-None-Match", `"1.0@1", W/`+tag)
	c.want(t, 304, "", "GET /v1/kv/default/page?output=json", "", "If-None-Match", "*")
	c.want(t, 200, "<script>", "GET /v1/kv/default/page", "", "If-None-Match", `"1.0@1"`, "If-Match", tag)
	c.want(t, 200, "<script>", "GET /v1/kv/default/page", "", "If-Match", "*")
	c.want(t, 412, `"present":{"key":"page","value":"<script>"`, "GET /v1/kv/default/page", "", "If-Match", `"1.0@1"`)
	c.want(t, 200, "version", "POST /v1/ttl/default/page?ttl=never", "")
	var compact bytes.Buffer
	must(t, json.Compact(&compact, []byte(c.kvctl(t, "get", "page", "-o", "json"))))
	if r := c.want(t, 200, "", "GET /v1/kv/default/page?output=json", ""); r.body != compact.String()+"\n" || strings.Contains(r.body, "expires") {
		t.Errorf("the document is %s, and that of kvctl %s", r.body, &compact)
	}
	c.want(t, 200, "version", "DELETE /v1/kv/default/page", "")
	c.want(t, 404, "KEY_NOT_FOUND", "GET /v1/kv/default/page", "")
	c.want(t, 404, "KEY_NOT_FOUND", "POST /v1/ttl/default/page?ttl=1s", "")

	for size, status := range map[int]int{0: 200, 256 << 10: 200, 256<<10 + 1: 200, 1 << 20: 200, 1<<20 + 1: 413} {
		value := strings.Repeat("x", size)
		c.want(t, status, "", "PUT /v1/kv/default/known", value)
		if r := c.open(t, "PUT /v1/kv/default/chunked", io.MultiReader(strings.NewReader(value))); r.StatusCode != status {
			t.Errorf("%d bytes in chunks: %s", size, r.Status)
		}
		for _, key := range []string{"known", "chunked"} {
			if status == 200 && c.want(t, 200, "", "GET /v1/kv/default/"+key, "").body != value {
				t.Errorf("%s is not the value of %d bytes", key, size)
			}
		}
	}
	conn, err := net.Dial("tcp", c.nodes[0].HTTPAddr)
	must(t, err)
	defer conn.Close()
	fmt.Fprint(conn, "PUT /v1/kv/default/half HTTP/1.1\r\nHost: localhost\r\nContent-Length: 10\r\n\r\n12345")
	must(t, conn.(*net.TCPConn).CloseWrite())
	if all, _ := io.ReadAll(conn); !bytes.Contains(all, []byte("did not arrive whole")) {
		t.Errorf("half a body: %s", all)
	}
	c.want(t, 404, "KEY_NOT_FOUND", "GET /v1/kv/default/half", "")
}

func (c *cluster) conditions(t *testing.T) {
	tag := c.want(t, 200, "", "PUT /v1/kv/shop/job?ttl=1h", "me", "If-None-Match", "*").Header.Get("ETag")
	c.want(t, 412, `"present":{"key":"job","value":"me","version":`+tag, "PUT /v1/kv/shop/job", "you", "If-None-Match", "*")
	c.want(t, 412, "CONDITION_FAILED", "DELETE /v1/kv/shop/job", "", "If-Match", `"1.0@1"`)
	c.want(t, 200, "", "POST /v1/ttl/shop/job?ttl=2h", "", "If-Match", "W/"+tag)
	c.want(t, 200, "", "PUT /v1/kv/shop/job?ttl=keep", "again", "If-Match", tag)
	c.want(t, 200, "expires_at", "GET /v1/kv/shop/job?output=json", "")
	c.want(t, 200, "", "DELETE /v1/kv/shop/job", "", "If-Match", "*")
	c.want(t, 412, "CONDITION_FAILED", "PUT /v1/kv/shop/job", "", "If-Match", "*")
	c.want(t, 200, "version", "POST /v1/put/shop/job", "by POST", "If-None-Match", "*")
	c.want(t, 412, `"value":"by POST"`, "POST /v1/delete/shop/job", "", "If-None-Match", "*")
	c.want(t, 200, `{"records":[{"key":"job","value":"by POST",`, "POST /v1/getall/shop", `[{"key":"job"},{"key_base64":"/g=="}]`)
	var taken struct{ Snapshot string }
	if err := json.Unmarshal([]byte(c.want(t, 200, "snapshot", "POST /v1/snapshot/shop?keep=2m", "").body), &taken); err != nil {
		t.Fatal(err)
	}
	c.want(t, 200, "version", "POST /v1/delete/shop/job", "", "If-Match", "*")
	c.want(t, 200, "by POST", "GET /v1/kv/shop/job?snapshot="+taken.Snapshot, "")
	c.want(t, 200, "by POST", "GET /v1/scan/shop?snapshot="+taken.Snapshot, "")
	c.want(t, 200, "by POST", "POST /v1/getall/shop?snapshot="+taken.Snapshot, `[{"key":"job"}]`)
	c.want(t, 409, "SNAPSHOT_GONE", "GET /v1/kv/shop/job?snapshot=1767225600000.1025", "")
	c.want(t, 400, "not the timestamp of a snapshot", "GET /v1/kv/shop/job?snapshot=yesterday", "")
	c.want(t, 409, "NOT_CONDITIONAL", "POST /v1/snapshot/default", "")
	c.want(t, 200, `{"records":[null]}`, "POST /v1/getall/shop", `[{"key":"job"}]`)
	c.want(t, 400, "unknown field", "POST /v1/getall/shop", `[{"key":"job","if":"absent"}]`)
	c.want(t, 409, "NOT_CONDITIONAL", "POST /v1/getall/default", `[{"key":"job"}]`)
	c.want(t, 200, `"value":1,`, "POST /v1/incr/shop/n", "")
	c.want(t, 200, `"value":6,`, "POST /v1/incr/shop/n?by=+5", "")
	c.want(t, 200, `"value":2,`, "POST /v1/append/shop/n", "x")
	c.want(t, 409, "NOT_A_NUMBER", "POST /v1/incr/shop/n", "")
	c.want(t, 409, "NOT_CONDITIONAL", "PUT /v1/kv/default/job", "", "If-None-Match", "*")
	for _, headers := range [][]string{
		{"If-Match", ""}, {"If-Match", `"1.0@1", "2.0@1"`}, {"If-None-Match", tag}, {"If-Match", "*", "If-None-Match", "*"}, {"If-Unmodified-Since", "today"},
	} {
		c.want(t, 400, "BAD_REQUEST", "PUT /v1/kv/shop/job", "", headers...)
	}
}

func (c *cluster) repetitions(t *testing.T) {
	now, err := strconv.Atoi(c.want(t, 200, "", "GET /v1/ready", "").Header.Get("Kvasir-Clock"))
	must(t, err)
	once := []string{"Idempotency-Key", fmt.Sprint(now, ".abc")}
	past, future := []string{"Kvasir-Start-By", fmt.Sprint(now - 1)}, []string{"Kvasir-Start-By", fmt.Sprint(now + 3_600_000)}
	c.want(t, 200, `"value":1,`, "POST /v1/incr/shop/once", "", once...)
	c.want(t, 200, `"value":1,`, "POST /v1/incr/shop/once", "", slices.Concat(once, future)...)
	c.want(t, 200, `"value":1,`, "POST /v1/incr/shop/once", "", slices.Concat(once, past)...)
	c.want(t, 400, "Kvasir-Request-Id", "POST /v1/transaction/shop", `[{"operation":"delete","key":"k"}]`, future...)
	c.want(t, 409, "REQUEST_ID_REUSED", "POST /v1/incr/shop/once?by=2", "", once...)
	c.want(t, 200, `"value":2,`, "POST /v1/incr/shop/once", "", future...)
	c.want(t, 409, "NOT_CONDITIONAL", "PUT /v1/kv/default/once", "v", once...)
	if r := c.want(t, 503, "TOO_LATE", "PUT /v1/kv/default/once", "v", past...); r.Header.Get("Retry-After") != "1" {
		t.Errorf("headers %v", r.Header)
	}
	c.want(t, 404, "KEY_NOT_FOUND", "GET /v1/kv/default/once", "")
	c.want(t, 200, "", "PUT /v1/kv/default/once", "v", slices.Concat(once, future)...)
	c.want(t, 400, "MILLISECONDS.RANDOM", "POST /v1/incr/shop/once", "", "Idempotency-Key", "8e03978e-40d5-43e8")
	c.want(t, 400, "version 7", "POST /v1/incr/shop/once", "", "Idempotency-Key", uuid.NewString())
	id := uuid.Must(uuid.NewV7()).String()
	c.want(t, 200, `"value":3,`, "POST /v1/incr/shop/once", "", "Idempotency-Key", `"`+id+`"`)
	c.want(t, 200, `"value":3,`, "POST /v1/incr/shop/once", "", "Kvasir-Request-Id", id)
	c.want(t, 400, "milliseconds since 1970", "PUT /v1/kv/default/once", "", "Kvasir-Start-By", "soon")
}

func (c *cluster) transactions(t *testing.T) {
	const post = "POST /v1/transaction/shop"
	all := `[{"operation":"put","key_base64":"/w==","value":"","ttl":"1h","if":"absent"},{"operation":"incr","key":"zoe","by":-30},
		{"operation":"append","key":"log","value_base64":"AAE="},{"operation":"delete","key":"cart"},{"operation":"check","key":"ban","if":"absent"}]`
	checkJSON(t, all, at(described()[post[:21]+"{namespace}"], "requestBody", "content", "application/json", "schema"))
	c.want(t, 200, `{"operation":"incr","key":"zoe","value":-30},{"operation":"append","key":"log","value":2}`, post, all)
	c.want(t, 412, `"key_base64":"/w==","present":{"key_base64":"/w==","value":""`, post, all)
	c.want(t, 200, "-30", "GET /v1/kv/shop/zoe", "")
	for body, text := range map[string]string{
		``: "must be a list", `{}`: "must be a list", `[]`: "no operations", `[1]`: "unexpected number", `[null]`: "operation must be",
		`[{"operation":"delete","key":"k"}`: "does not end", `[{"operation":"delete","key":"k"}] []`: "continues", "[\"\xff\"]": "not UTF-8",
		`[{"operation":"put","key":"k"}]`: "need value", `[{"operation":"put","key":"k","value":1}]`: "unexpected number",
		`[{"operation":"delete"}]`: "want key", `[{"operation":"delete","key":"k","iff":"absent"}]`: "unknown field",
		`[{"operation":"delete","key":"k","if":null}]`: "if must be", `[{"operation":"delete","key":"k","if":""}]`: "if must be",
		`[{"operation":"delete","key":"k","ttl":"1s"}]`: "no ttl", `[{"operation":"check","key":"k"}]`: "BAD_REQUEST",
		`[{"operation":"delete","key":"k","condition":"absent"}]`:      `it is called \"if\"`,
		`[{"operation":"increment","key":"k"}]`:                        "incr, append",
		`[{"operation":"incr","key":"k","by":null}]`:                   "by must be",
		"[" + strings.Repeat(`{"operation":"delete","key":"k"},`, 300): "100 keys",
	} {
		c.want(t, 400, text, post, body)
	}
	c.want(t, 400, "condition", post, `[{"operation":"delete","key":"k"}]`, "If-Match", "*")
}

func FuzzTransaction(f *testing.F) {
	f.Add([]byte(`[{"operation":"put","key":"k","value_base64":"AA==","ttl":"1h","if":"1.0@1"},{"operation":"incr","key":"n","by":2,"if_at_most":7}]`))
	f.Fuzz(func(t *testing.T, body []byte) {
		if _, err := httpkv.ParseTransaction(body); err == nil && !json.Valid(body) {
			t.Errorf("%q was accepted", body)
		}
	})
}

func (c *cluster) mistakes(t *testing.T) {
	for request, text := range map[string]string{
		"GET /v1/kv/greeting": "/v1/kv/default/greeting", "GET /v1/kv//k": "no namespace", "GET /v1/kv/default/k?key=k": "one of the two",
		"PUT /v1/kv/default/k?tll=1s": "did you mean ttl", "PUT /v1/kv/default/k?ttl=30": "with its unit", "PUT /v1/kv/default/k?w=40%": "%25",
		"PUT /v1/kv/default/k?w=most": "BAD_QUORUM", "PUT /v1/kv/default/k?w=1&w=2": "2 times", "GET /v1/kv/default/what?now-or-never": "%3F",
		"GET /v1/kv/default/k?timeout=0s": "timeout", "GET /v1/kv/default/k?output=yaml": "value or json", "POST /v1/ttl/default/k": "ttl is missing",
		"POST /v1/incr/shop/n?by=1.5": "whole number", "GET /v1/scan/default/user": "continues after", "GET /v1/scan/default?limit=-1": "limit",
		"GET /v1/scan/default?keys_only=perhaps": "true or false", "GET /v1/watch/shop?token=!": "damaged",
		"PUT /v1/kv/default/k?ttl=0ms": "must be above 0", "PUT /v1/kv/default/k?ttl=-1d": "must be above 0",
		"PUT /v1/kv/default/" + strings.Repeat("%00", 4097): "4096",
	} {
		c.want(t, 400, text, request, "")
	}
	c.want(t, 400, "takes no body", "POST /v1/incr/shop/n", "5")
	if r := c.open(t, "POST /v1/incr/shop/chunked", io.MultiReader(strings.NewReader("5"))); r.StatusCode != 400 {
		t.Errorf("an increment with a body in chunks: %s", r.Status)
	}
	c.want(t, 400, "Content-Encoding", "PUT /v1/kv/default/k", "v", "Content-Encoding", "gzip")
	c.want(t, 404, "NAMESPACE_NOT_FOUND", "GET /v1/kv/nowhere/k", "")
	c.want(t, 404, "NAMESPACE_NOT_FOUND", "GET /v1/kv/default%2Fa/k", "")
	c.want(t, 404, "NAMESPACE_NOT_FOUND", "GET /v1/kv/%FF/k", "")
	c.want(t, 404, "/v1/kv/NAMESPACE/KEY", "GET /", "")
	c.want(t, 409, "FEED_OFF", "GET /v1/watch/default", "")
	if r := c.want(t, 405, "curl -X PUT", "POST /v1/kv/default/k", "v"); r.Header.Get("Allow") != "GET, PUT, DELETE" {
		t.Errorf("headers %v", r.Header)
	}
	c.want(t, 421, "http_hosts", "GET /v1/kv/default/k", "", "Host", "other.example")
	c.want(t, 421, "http_hosts", "GET /v1/kv/default/k", "", "Host", "upstream")
	c.want(t, 404, "KEY_NOT_FOUND", "GET /v1/kv/default/k", "", "Host", "localhost:7405")
	for request, status := range map[string]int{
		"GET /v1/kv/default/k HTTP/1.0\r\nHost: upstream": 404, "GET /v1/kv/default/k HTTP/1.0\r\nHost: other.example": 421,
		"GET /v1/ready HTTP/1.0": 200, "OPTIONS / HTTP/1.0": 200, "HEAD /v1/ready HTTP/1.1\r\nHost: other.example": 200,
		"HEAD /v1/scan/default HTTP/1.0": 200, "HEAD /v1/watch/shop HTTP/1.0": 200,
	} {
		conn, err := net.Dial("tcp", c.nodes[0].HTTPAddr)
		must(t, err)
		fmt.Fprint(conn, request, "\r\nConnection: close\r\n\r\n")
		if all, err := io.ReadAll(conn); err != nil || !bytes.Contains(all, fmt.Appendf(nil, " %d ", status)) {
			t.Errorf("%q: %v: %s, want %d", request, err, all, status)
		}
		conn.Close()
	}
	c.want(t, 403, "web pages", "POST /v1/incr/shop/n", "", "Sec-Fetch-Site", "cross-site")
	c.want(t, 403, "web pages", "POST /v1/incr/shop/n", "", "Origin", "http://other.example")
}

// allDoors stores odd keys through each door, and reads them through every other one.
func (c *cluster) allDoors(t *testing.T) {
	db, err := client.New(t.Context(), []string{c.nodes[0].ClientAddr})
	must(t, err)
	defer db.Close()
	conn, err := net.Dial("tcp", c.nodes[0].RedisAddr)
	must(t, err)
	defer conn.Close()
	port := resp.New(conn)
	redis := func(args ...string) string {
		must(t, port.Send(resp.Encode(args...)))
		reply, err := port.Receive()
		must(t, err)
		return reply
	}
	redis("select", "default")
	byURL := func(target func(key string) string) door {
		return door{
			func(key, value string) { c.want(t, 200, "", "PUT /v1/kv/default"+target(key), value) },
			func(key string) string { return c.want(t, 200, "", "GET /v1/kv/default"+target(key), "").body },
		}
	}
	b64 := func(s string) string { return base64.StdEncoding.EncodeToString([]byte(s)) }
	doors := map[string]door{
		"path":      byURL(func(key string) string { return "/" + strings.ReplaceAll(url.PathEscape(key), "%2F", "/") }),
		"escaped":   byURL(func(key string) string { return "/" + url.PathEscape(key) }),
		"parameter": byURL(func(key string) string { return "?key=" + url.QueryEscape(key) }),
		"Connect": {
			func(key, value string) {
				c.want(t, 200, "", "POST /kvasir.kv.v1.KVService/Put", fmt.Sprintf(`{"key":%q,"value":%q}`, b64(key), b64(value)), "Content-Type", "application/json")
			},
			func(key string) string {
				var got struct{ Value []byte }
				r := c.want(t, 200, "", "POST /kvasir.kv.v1.KVService/Get", fmt.Sprintf(`{"key":%q}`, b64(key)), "Content-Type", "application/json")
				must(t, json.Unmarshal([]byte(r.body), &got))
				return string(got.Value)
			},
		},
		"gRPC": {
			func(key, value string) { _, err := db.Put(t.Context(), []byte(key), []byte(value)); must(t, err) },
			func(key string) string {
				v, err := db.Get(t.Context(), []byte(key))
				must(t, err)
				return string(v.Value)
			},
		},
		"Redis": {
			func(key, value string) { redis("set", key, value) },
			func(key string) string { return strings.Split(redis("get", key), "\r\n")[1] },
		},
	}
	keys := []string{"/", "//", "a/", "/a", "a//b/../c", "a/c", ".", "..", "../..", "%2F", "%00", "\x00", "a b", "a+b", " ", "?", "#", "a?b#c&d=e;f", "\xff\xfe", "ü", "\r\n", `\`, strings.Repeat("\xff", 4096)}
	for in, writer := range doors {
		for i, key := range keys {
			writer.put(key, fmt.Sprint(in, i))
		}
		for out, reader := range doors {
			for i, key := range keys {
				if got := reader.get(key); got != fmt.Sprint(in, i) {
					t.Errorf("%.40q in by %s and out by %s: %q", key, in, out, got)
				}
			}
		}
	}
	var scanned []string
	for line := range strings.Lines(c.want(t, 200, "", "GET /v1/scan/default?keys_only", "").body) {
		var r struct {
			Key    string
			Base64 []byte `json:"key_base64"`
		}
		must(t, json.Unmarshal([]byte(line), &r))
		scanned = append(scanned, r.Key+string(r.Base64))
	}
	for _, key := range keys {
		if !slices.Contains(scanned, key) {
			t.Errorf("the scan lacks %.40q", key)
		}
	}
}

type door struct {
	put func(key, value string)
	get func(key string) string
}

func (c *cluster) scan(t *testing.T) {
	c.kvctl(t, "namespace", "create", "pages")
	c.kvctl(t, "namespace", "create", "copy")
	c.eventually(t, 200, "GET /v1/scan/pages")
	for i := range 12 { // more than a page
		c.want(t, 200, "", fmt.Sprintf("PUT /v1/kv/pages/k%02d?ttl=1h", i), strings.Repeat("\xff", 500_000))
	}
	for query, want := range map[string]int{"": 12, "limit=11": 11, "prefix=k1": 2, "start=k03&end=k05": 2, "prefix=x": 0, "keys_only&r=one": 12} {
		r := c.want(t, 200, "", "GET /v1/scan/pages?"+query, "")
		if got := strings.Count(r.body, "\n"); got != want || strings.HasPrefix(query, "keys_only") && strings.Contains(r.body, "value") {
			t.Errorf("%s: %d lines, want %d: %.200s", query, got, want, r.body)
		}
	}
	for _, s := range []struct{ query, prefer, end string }{
		{"", "end-line", `"records":12,"more":false`}, {"prefix=x", "page", `"records":0,"more":false`}, {"keys_only", "page", `"records":12,"more":false`},
		{"limit=12", "wait=1, End-Line", `"records":12,"more":false`},
	} {
		r := c.want(t, 200, "", "GET /v1/scan/pages?"+s.query, "", "Prefer", s.prefer)
		if !strings.HasSuffix(r.body, s.end+"}\n") || r.Header.Get("Preference-Applied") == "" {
			t.Errorf("%v ends with %q", s, r.body[max(0, len(r.body)-80):])
		}
	}
	lines := strings.Split(strings.TrimSpace(c.want(t, 200, `"more":true,"resume":`, "GET /v1/scan/pages", "", "Prefer", "end-line, page").body), "\n")
	var end struct{ Resume string }
	must(t, json.Unmarshal([]byte(lines[len(lines)-1]), &end))
	next := c.want(t, 200, `{"end":true,"records":1,"more":true,"resume":`, "GET /v1/scan/pages?limit=1", "", "Prefer", "page="+end.Resume).body
	if !strings.HasPrefix(next, fmt.Sprintf(`{"key":"k%02d"`, len(lines)-1)) {
		t.Errorf("after a page of %d records comes %.20s", len(lines)-1, next)
	}
	c.want(t, 400, "damaged", "GET /v1/scan/pages", "", "Prefer", "page=!")
	file := t.TempDir() + "/scan.jsonl"
	must(t, os.WriteFile(file, []byte(c.want(t, 200, "", "GET /v1/scan/pages?limit=1", "").body), 0o600))
	c.kvctl(t, "import", file, "-n", "copy")
	c.want(t, 200, "\xff\xff", "GET /v1/kv/copy/k00", "")
}

// events returns a function that waits for the next event that contains a text, and returns the last identifier before it.
func events(t *testing.T, r *http.Response) func(text string) (id string) {
	lines, id := bufio.NewScanner(r.Body), ""
	return func(text string) string {
		t.Helper()
		for lines.Scan() {
			if next, ok := strings.CutPrefix(lines.Text(), "id: "); ok {
				id = next
			} else if data, ok := strings.CutPrefix(lines.Text(), "data: "); ok {
				if checkJSON(t, data, at(description(), "components", "schemas", "Event")); strings.Contains(data, text) {
					return id
				}
			}
		}
		t.Fatalf("%s: no event with %s: %v", r.Status, text, lines.Err())
		return ""
	}
}

func (c *cluster) watch(t *testing.T) {
	c.want(t, 200, "", "PUT /v1/kv/shop/price/lamp", "30")
	r := c.open(t, "GET /v1/watch/shop?prefix=price/&from_start", nil)
	checkReply(t, reply{r, "data:"})
	await := events(t, r)
	await(`"listing"`)
	await(`"key":"price/lamp","value":"30"`)
	await(`"listed"`)
	id := await(`"watermark"`)
	c.want(t, 200, "", "PUT /v1/kv/shop/price/bulb", "2\n\ndata: no event")
	await(`"key":"price/bulb","value":"2\n\ndata: no event"`)
	r.Body.Close()
	c.want(t, 200, "", "DELETE /v1/kv/shop/price/lamp", "")
	events(t, c.open(t, "GET /v1/watch/shop?prefix=price/", nil, "Last-Event-ID", id))(`"kind":"del"`)
	events(t, c.open(t, "GET /v1/watch/shop?prefix=price/&keys_only&token="+id, nil))(`"key":"price/bulb","version"`)
	c.want(t, 400, "TOKEN_FOREIGN", "GET /v1/watch/shop?prefix=other/", "", "Last-Event-ID", id)
}

func (c *cluster) connect(t *testing.T) {
	const post = "POST /kvasir.kv.v1.KVService/"
	json := []string{"Content-Type", "application/json; charset=utf-8"}
	c.want(t, 200, `"receipt"`, post+"Increment", `{"namespace":"shop","key":"Yw==","by":"7"}`, append(json, "Connect-Timeout-Ms", "30000")...)
	c.want(t, 200, "\x12\x017", post+"Get", "\x0a\x04shop\x12\x01c", "Content-Type", "application/proto")
	r := c.want(t, 400, `"code":"failed_precondition","reason":"CONDITION_FAILED"`, post+"Put", `{"namespace":"shop","key":"Yw==","condition":{"absent":true}}`, json...)
	if !strings.Contains(r.body, `"type":"google.rpc.ErrorInfo"`) || !strings.Contains(r.body, `"type":"kvasir.kv.v1.PresentRecord"`) {
		t.Errorf("details are missing: %s", r.body)
	}
	c.want(t, 400, "base64", post+"Get", `{"key":"not base64!"}`, json...)
	c.want(t, 400, "unknown field", post+"Put", `{"key":"Yw==","conditon":{"absent":true}}`, json...)
	c.want(t, 404, `"code":"not_found"`, post+"Get", `{"namespace":"nowhere","key":"Yw=="}`, json...)
	c.want(t, 501, "unimplemented", post+"Session", "{}", json...)
	zipped := append(json, "Content-Encoding", "gzip")
	c.want(t, 200, `"value":"Nw=="`, post+"Get", gzipped(t, `{"namespace":"shop","key":"Yw=="}`), zipped...)
	c.want(t, 413, "limit", post+"Get", gzipped(t, strings.Repeat(" ", 8<<20)+"{}"), zipped...)
	c.want(t, 400, "not compressed", post+"Get", "{}", zipped...)
	c.want(t, 400, "did not arrive whole", post+"Get", gzipped(t, `{"namespace":"shop","key":"Yw=="}`)[:40], zipped...)
	c.want(t, 501, "want gzip", post+"Get", "{}", "Content-Type", "application/json", "Content-Encoding", "br")
	c.want(t, 400, "If-None-Match", post+"Put", `{"namespace":"shop","key":"Yw=="}`, append(json, "If-None-Match", "*")...)
	c.want(t, 415, "Content-Type", post+"Get", "{}")
}

func gzipped(t *testing.T, text string) string {
	var out strings.Builder
	w := gzip.NewWriter(&out)
	_, err := io.WriteString(w, text)
	must(t, errors.Join(err, w.Close()))
	return out.String()
}

func (c *cluster) rights(t *testing.T) {
	authority, err := os.ReadFile(c.admin.CA)
	must(t, err)
	config := &tls.Config{RootCAs: x509.NewCertPool()}
	config.RootCAs.AppendCertsFromPEM(authority)
	c.http = &http.Client{Transport: &http.Transport{TLSClientConfig: config}}
	clerk := []string{"Authorization", "Bearer " + c.addClerk(t)}
	c.kvctl(t, "namespace", "set", "shop", "--audit", "writes")
	c.eventually(t, 404, "GET /v1/kv/shop/k", clerk...)
	c.want(t, 200, "{}", "GET /v1/ready", "", "Host", "any.example")

	// Each line has the rights that it needs. All requests share a connection, as they do behind a proxy.
	const put = `[{"operation":"put","key":"k","value":"1"}]`
	requests := []struct {
		needs, request, body string
		headers              []string
	}{
		{"write", "PUT /v1/kv/shop/k", "1", nil}, {"read", "GET /v1/kv/shop/k", "", nil}, {"read", "GET /v1/scan/shop", "", nil},
		{"read,write", "PUT /v1/kv/shop/k", "1", []string{"If-Match", "*"}}, {"write", "POST /v1/ttl/shop/k?ttl=1h", "", nil},
		{"read,write", "POST /v1/ttl/shop/k?ttl=1h", "", []string{"If-Match", "*"}}, {"read,write", "POST /v1/incr/shop/k", "", nil},
		{"read,write", "POST /v1/append/shop/k", "1", nil}, {"read,write", "DELETE /v1/kv/shop/k", "", []string{"If-Match", "*"}},
		{"write", "PUT /v1/kv/shop/k", "1", nil}, {"read,write", "PUT /v1/kv/shop/k?if_equals=1", "1", nil},
		{"read,write", "POST /v1/ttl/shop/k?ttl=1h&if_at_most=1", "", nil}, {"read,write", "DELETE /v1/kv/shop/k?if_at_least=0", "", nil},
		{"write", "DELETE /v1/kv/shop/k", "", nil}, {"read,write", "POST /v1/transaction/shop", put, nil},
		{"write", "POST /v1/put/shop/k", "1", nil}, {"write", "POST /v1/delete/shop/k", "", nil}, {"read", "POST /v1/getall/shop", `[{"key":"k"}]`, nil},
		{"write", "PUT /v1/kv/shop/k", "1", nil}, {"read", "POST /v1/snapshot/shop", "", nil},
		{"read", "POST /kvasir.kv.v1.KVService/Get", `{"namespace":"shop","key":"aw=="}`, []string{"Content-Type", "application/json"}},
		{"write", "POST /kvasir.kv.v1.KVService/Put", `{"namespace":"shop","key":"aw=="}`, []string{"Content-Type", "application/json"}},
		{"operate", "POST /kvasir.kv.v1.KVService/Restore", `{"namespace":"shop"}`, []string{"Content-Type", "application/json"}},
	}
	for _, r := range requests {
		c.want(t, 401, "NOT_KNOWN", r.request, r.body, r.headers...)
		c.want(t, 401, "BAD_CREDENTIALS", r.request, r.body, append(r.headers, "Authorization", "Bearer wrong")...)
	}
	c.want(t, 412, "", "DELETE /v1/kv/shop/audited", "", append(clerk, "If-Match", "*")...)
	conn, err := tls.Dial("tcp", c.nodes[0].RedisAddr, config)
	must(t, err)
	defer conn.Close()
	fmt.Fprintf(conn, "auth %s\r\nselect shop\r\nset by-redis 1 xx\r\nquit\r\n", strings.TrimPrefix(clerk[1], "Bearer "))
	_, _ = io.ReadAll(conn) // the audit log says what became of it
	c.want(t, 403, "NOT_ALLOWED", "GET /v1/kv/default/k", "", clerk...)
	c.want(t, 403, "NOT_ALLOWED", "GET /v1/kv/nowhere/k", "", clerk...)
	await := events(t, c.open(t, "GET /v1/watch/shop", nil, clerk...))
	for _, has := range []string{"read,write", "read", "write"} {
		c.kvctl(t, "user", "grant", "clerk", has, "-n", "shop")
		if lacks := map[string]string{"read": "write", "write": "read"}[has]; lacks != "" {
			c.kvctl(t, "user", "revoke", "clerk", lacks, "-n", "shop")
		}
		for _, r := range requests {
			if strings.Contains(has, r.needs) {
				c.want(t, 200, "", r.request, r.body, append(r.headers, clerk...)...)
			} else {
				c.want(t, 403, "NOT_ALLOWED", r.request, r.body, append(r.headers, clerk...)...)
			}
		}
	}
	await(`"kind":"error","reason":"NOT_ALLOWED"`)
	c.want(t, 403, "NOT_ALLOWED", "GET /v1/watch/shop", "", clerk...)

	certificate, err := tls.LoadX509KeyPair(c.admin.Cert, c.admin.Key)
	must(t, err)
	c.http.CloseIdleConnections()
	c.http = &http.Client{Transport: &http.Transport{TLSClientConfig: &tls.Config{RootCAs: config.RootCAs, Certificates: []tls.Certificate{certificate}}}}
	c.want(t, 200, "", "GET /v1/kv/shop/k", "")
	plain, err := http.Get("http://" + c.nodes[0].HTTPAddr + "/v1/kv/shop/k")
	must(t, err)
	defer plain.Body.Close()
	if text, _ := io.ReadAll(plain.Body); plain.StatusCode != 400 || !bytes.Contains(text, []byte("wants TLS")) {
		t.Errorf("in plain text: %s: %s", plain.Status, text)
	}
	_, err = c.Stop(t.Context())
	must(t, err)
	if audit, err := os.ReadFile(c.Dir() + "/node1/audit.log"); !regexp.MustCompile(`"Delete".*CONDITION_FAILED(?s:.*)"Put".*CONDITION_FAILED`).Match(audit) {
		t.Errorf("the audit log lacks the reasons of the two writes that were refused: %v\n%.3000s", err, audit)
	}
}

// stop ends a node that has a watch and an idle connection.
func (c *cluster) stop(t *testing.T) {
	await := events(t, c.open(t, "GET /v1/watch/shop", nil))
	await(`"watermark"`)
	c.want(t, 200, "", "GET /v1/ready", "")
	_, err := c.Stop(t.Context(), "node1")
	must(t, err)
	await(`"kind":"error","reason":"STOPPING"`)
}
