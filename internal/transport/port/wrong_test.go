package port_test

import (
	"context"
	"crypto/tls"
	"crypto/x509"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"os"
	"strings"
	"testing"

	"github.com/kvasirdb/kvasir/client"
	"github.com/kvasirdb/kvasir/internal/test/harness/resp"
)

func TestWrongPortNamesTheRightOne(t *testing.T) {
	for _, secure := range []bool{false, true} {
		t.Run(fmt.Sprint("secure=", secure), func(t *testing.T) {
			t.Parallel()
			c := start(t, "--nodes=1", fmt.Sprint("--secure=", secure))
			node := c.nodes[0]
			configs := []*tls.Config{nil} // a client that has the wrong port may have forgotten TLS, too
			if secure {
				files, _, err := c.Credentials()
				must(t, err)
				authority, err := os.ReadFile(files.CA)
				must(t, err)
				configs = append(configs, &tls.Config{RootCAs: x509.NewCertPool(), ServerName: "127.0.0.1"})
				configs[1].RootCAs.AppendCertsFromPEM(authority)
			}
			ports := map[string]string{"gRPC": node.ClientAddr, "Redis": node.RedisAddr, "HTTP": node.HTTPAddr, "admin": node.AdminAddr}
			for _, config := range configs {
				for at, address := range ports {
					for wanted, ask := range askers {
						if wanted == at {
							continue
						}
						if got, want := ask(t, address, config), fmt.Sprintf("this is the %s port: %s is at %s", at, wanted, ports[wanted]); got != want {
							t.Errorf("with TLS %t: %q, want %q", config != nil, got, want)
						}
					}
				}
				for at, address := range map[string]string{"gRPC": c.orch.ClientAddr, "admin": c.orch.AdminAddr} {
					for wanted, setting := range map[string]string{"HTTP": "http_listen", "Redis": "redis_listen"} {
						if got := askers[wanted](t, address, config); !strings.HasPrefix(got, "this is the "+at+" port of an orchestrator") || !strings.HasSuffix(got, setting) {
							t.Errorf("%s at an orchestrator, with TLS %t: %q", wanted, config != nil, got)
						}
					}
				}
			}
			for _, command := range []string{"get a", "health"} {
				if out, err := c.run(fmt.Sprintf("kvctl --endpoints %s %s", node.HTTPAddr, command)); err == nil || !strings.Contains(out, "is the HTTP port: gRPC is at "+node.ClientAddr) {
					t.Errorf("kvctl %s: %v: %s", command, err, out)
				}
			}
			if !secure {
				db, err := client.New(t.Context(), []string{node.HTTPAddr, node.ClientAddr})
				must(t, err) // one right endpoint is enough
				db.Close()
				checkBodiesDoNotRun(t, node.RedisAddr)
			}
		})
	}
}

// askers ask at an address as clients of a port do, and return the message of the refusal.
var askers = map[string]func(t *testing.T, address string, config *tls.Config) string{
	"HTTP": func(t *testing.T, address string, config *tls.Config) string {
		url := map[bool]string{false: "http://", true: "https://"}[config != nil] + address + "/v1/kv/default/a//b"
		transport := &http.Transport{TLSClientConfig: config.Clone(), ForceAttemptHTTP2: true} // as curl does
		defer transport.CloseIdleConnections()
		r, err := (&http.Client{Transport: transport, Timeout: patience}).Post(url, "text/plain", strings.NewReader(strings.Repeat("x", 30_000)))
		if err != nil {
			return err.Error()
		}
		defer r.Body.Close()
		body, err := io.ReadAll(r.Body)
		message, ok := strings.CutPrefix(string(body), `{"reason":"WRONG_PORT","message":"`)
		if err != nil || !ok || r.StatusCode != http.StatusMisdirectedRequest || r.Header.Get("Content-Type") != "application/json" || r.Header.Get("Kvasir-Clock") != "" {
			return fmt.Sprint(r.Status, r.Header, string(body), err)
		}
		return strings.TrimSuffix(message, "\"}\n")
	},
	"Redis": func(t *testing.T, address string, config *tls.Config) string {
		var conn net.Conn = dial(t, address, "").Conn
		if config != nil {
			conn = tls.Client(conn, config)
		}
		r := resp.New(conn)
		defer r.Close()
		// Libraries ignore the errors of their first commands.
		must(t, r.Send(append(resp.Encode("client", "setinfo", "lib-name", "*\r\n"), resp.Encode("get", "a")...)))
		first, _ := r.Receive()
		second, err := r.Receive()
		if first != second || err != nil {
			return fmt.Sprint(first, second, err)
		}
		return strings.TrimSpace(strings.TrimPrefix(first, "-ERR "))
	},
	"gRPC": func(t *testing.T, address string, config *tls.Config) string {
		ctx, cancel := context.WithTimeout(t.Context(), patience)
		defer cancel()
		var options []client.Option
		if config != nil {
			options = append(options, client.WithTLS(config))
		}
		_, err := client.New(ctx, []string{address}, options...)
		if !errors.Is(err, client.ErrNoCluster) || ctx.Err() != nil { // it does not wait for its deadline
			return fmt.Sprint(err, ctx.Err())
		}
		_, message, _ := strings.Cut(err.Error(), address)
		return "this" + message
	},
}

// Any web page can make a browser post to a port on the same machine.
func checkBodiesDoNotRun(t *testing.T, address string) {
	r := inShop(t, address)
	const rest = " HTTP/1.1\r\nHost: localhost\r\n\r\nselect shop\r\nset posted 1\r\n"
	for _, begin := range []string{"POST /", "PROPFIND /", "POST /" + strings.Repeat("x", 40_000), "post /", "\r\nPOST /", "ping\r\nPOST /"} {
		conn := dial(t, address, begin+rest)
		must(t, conn.Conn.(*net.TCPConn).CloseWrite())
		_, err := io.ReadAll(conn.Conn)
		must(t, err)
		want(t, r, "$-1", "get", "posted")
	}
	if got, err := dial(t, address, "GET /path\r\n").Receive(); got != "$-1\r\n" {
		t.Errorf("a command that looks a little like HTTP is answered with %q, %v", got, err)
	}
}
