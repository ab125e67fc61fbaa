package httpkv_test

import (
	"context"
	"fmt"
	"io"
	"log/slog"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/test/bufconn"

	"github.com/kvasirdb/kvasir/internal/gateway/httpkv"
	"github.com/kvasirdb/kvasir/internal/transport/kverror"
	"github.com/kvasirdb/kvasir/internal/transport/rpc"
	"github.com/kvasirdb/kvasir/internal/transport/secure"
)

// talk sends bytes to a server without a cluster, in virtual time, and returns what it gets until the server ends the connection.
func talk(t *testing.T, clock error, request string) (reply string) {
	synctest.Test(t, func(t *testing.T) {
		server := httpkv.New(httpkv.Config{
			Ready: func() error { return nil }, Wall: func() int64 { return 1 }, CheckClock: func() error { return clock },
			Transport: rpc.Transport{Security: &secure.TLS{}}, Logger: slog.New(slog.DiscardHandler), Metrics: prometheus.NewRegistry(),
		})
		l, ended := bufconn.Listen(1<<16), make(chan error)
		ctx, stop := context.WithCancel(t.Context())
		go func() { ended <- server.Serve(ctx, l) }()
		conn, err := l.Dial()
		must(t, err)
		must(t, conn.SetDeadline(time.Now().Add(time.Hour)))
		fmt.Fprint(conn, request)
		all, err := io.ReadAll(conn)
		if reply = string(all); err != nil {
			t.Errorf("%q keeps its connection: %v", request, err)
		}
		stop()
		must(t, <-ended)
	})
	return reply
}

const readyRequest = "GET /v1/ready HTTP/1.1\r\nHost: localhost\r\n"

func TestSilentClientsAreEnded(t *testing.T) {
	for _, request := range []string{"", readyRequest, readyRequest + "\r\n", readyRequest + "Content-Length: 10\r\n\r\n", readyRequest + "Transfer-Encoding: chunked\r\n\r\n"} {
		talk(t, nil, request)
	}
}

// A client that took over a clock that is ahead would let its writes begin later than it believes.
func TestWrongClockIsNotTold(t *testing.T) {
	if reply := talk(t, nil, readyRequest+"\r\n"); !strings.Contains(reply, "Kvasir-Clock: 1\r\n") {
		t.Errorf("with a good clock: %s", reply)
	}
	off := kverror.Errorf(codes.Unavailable, kverror.ReasonClockSkew, "it is off")
	if reply := talk(t, off, readyRequest+"\r\n"); strings.Contains(reply, "Kvasir-Clock") || !strings.Contains(reply, " 503 ") {
		t.Errorf("with a clock that is off: %s", reply)
	}
}

// An EventSource gives up for good at any status other than 200.
func TestEventSourceIsAskedToComeAgain(t *testing.T) {
	const watch = "GET /v1/watch/shop HTTP/1.1\r\nHost: localhost\r\n"
	off := kverror.Errorf(codes.Unavailable, kverror.ReasonClockSkew, "it is off")
	reply := talk(t, off, watch+"Accept: text/event-stream\r\n\r\n")
	if !strings.Contains(reply, " 200 ") || !strings.Contains(reply, "\r\n\r\nretry: 1000\ndata: "+`{"kind":"error","reason":"CLOCK_SKEW"`) {
		t.Errorf("an EventSource gets %s", reply)
	}
	if reply := talk(t, off, watch+"\r\n"); !strings.Contains(reply, " 503 ") {
		t.Errorf("another client gets %s", reply)
	}
}
