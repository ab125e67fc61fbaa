package httpkv_test

import (
	"context"
	"fmt"
	"io"
	"log/slog"
	"testing"
	"testing/synctest"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	"google.golang.org/grpc/test/bufconn"

	"github.com/kvasirdb/kvasir/internal/gateway/httpkv"
	"github.com/kvasirdb/kvasir/internal/transport/rpc"
	"github.com/kvasirdb/kvasir/internal/transport/secure"
)

// Google Cloud's load balancer keeps an idle connection for 600 s. If the node closed it first, a request could meet the close.
func TestIdleConnectionOutlastsLoadBalancers(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		server := httpkv.New(httpkv.Config{
			Ready: func() error { return nil }, Wall: func() int64 { return 1 }, CheckClock: func() error { return nil },
			Transport: rpc.Transport{Security: &secure.TLS{}}, Logger: slog.New(slog.DiscardHandler), Metrics: prometheus.NewRegistry(),
		})
		l, ended := bufconn.Listen(1<<16), make(chan error)
		ctx, stop := context.WithCancel(t.Context())
		go func() { ended <- server.Serve(ctx, l) }()
		conn, err := l.Dial()
		must(t, err)
		began := time.Now()
		fmt.Fprint(conn, readyRequest+"\r\n")
		if _, err := io.ReadAll(conn); err != nil || time.Since(began) <= 600*time.Second {
			t.Errorf("the connection has ended after %s of virtual time: %v", time.Since(began), err)
		}
		stop()
		must(t, <-ended)
	})
}
