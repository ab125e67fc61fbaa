// Payments is an HTTP service with accounts, payments and holds. docs/guides/payments.md walks through it.
//
// It connects to the cluster of kvctl dev, or to the endpoints in KVCTL_ENDPOINTS, and creates the namespace payments.
package main

import (
	"cmp"
	"context"
	"flag"
	"log"
	"log/slog"
	"net/http"
	"os"
	"strings"
	"time"

	"github.com/kvasirdb/kvasir/client"
	"github.com/kvasirdb/kvasir/client/kvasirotel"
)

func main() {
	listen := flag.String("listen", "127.0.0.1:8080", "address of the HTTP API")
	migrate := flag.Bool("migrate", false, "build the indexes that are new, and exit")
	flag.Parse()
	if err := run(context.Background(), *listen, *migrate); err != nil {
		log.Fatal(err)
	}
}

func run(ctx context.Context, listen string, migrate bool) error {
	endpoints := strings.Split(cmp.Or(os.Getenv("KVCTL_ENDPOINTS"), "127.0.0.1:7400,127.0.0.1:7410"), ",")
	// Spans and metrics go to the providers that the program registers with OpenTelemetry.
	db, err := client.New(ctx, endpoints, client.WithNamespace(namespace), client.WithLogger(slog.Default()), kvasirotel.Instrument(kvasirotel.Config{}))
	if err != nil {
		return err
	}
	defer db.Close()
	s, err := Open(ctx, db, time.Now)
	if err != nil {
		return err
	}
	if migrate {
		return s.Migrate(ctx)
	}
	go func() {
		for ; ; time.Sleep(time.Second) {
			slog.Warn("releasing holds was interrupted", "err", s.ReleaseExpired(ctx))
		}
	}()
	slog.Info("serving", "address", listen)
	return (&http.Server{Addr: listen, Handler: routes(s), ReadTimeout: 10 * time.Second}).ListenAndServe()
}
