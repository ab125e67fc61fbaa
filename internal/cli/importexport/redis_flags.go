package importexport

import (
	"context"
	"crypto/tls"
	"crypto/x509"
	"errors"
	"os"
	"regexp"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"github.com/kvasirdb/kvasir/internal/cli/connect"
	"github.com/kvasirdb/kvasir/internal/cli/terminal"
	"github.com/kvasirdb/kvasir/internal/migration"
)

// redisFlags are the flags of commands that talk to a running Redis.
type redisFlags struct {
	ca, cert, key, master            string
	oneNode, replace, follow, dryRun bool
}

// add adds those that say how to reach it.
func (f *redisFlags) add(cmd *cobra.Command) {
	l := cmd.Flags()
	l.StringVar(&f.ca, "redis-ca", "", "with rediss://: PEM file with the server's certificate authority (CA) (default: the system's CAs)")
	l.StringVar(&f.cert, "redis-cert", "", "with rediss://: PEM file with a client certificate")
	l.StringVar(&f.key, "redis-key", "", "with rediss://: PEM file with the key of --redis-cert")
	l.StringVar(&f.master, "redis-master", "", "the `name` of the master, if the address is that of a Sentinel that monitors several")
	cmd.MarkFlagsRequiredTogether("redis-cert", "redis-key")
}

func (f *redisFlags) addForImport(cmd *cobra.Command) {
	f.add(cmd)
	l := cmd.Flags()
	l.BoolVar(&f.oneNode, "redis-one-node", false, "with a Redis Cluster: read only the named node instead of all primaries")
	l.BoolVar(&f.replace, "replace", false, "when importing from Redis: delete all other keys of the namespace")
	l.BoolVar(&f.follow, "follow", false, "keep the namespace in sync with a running Redis server, until Ctrl-C")
	l.BoolVar(&f.dryRun, "dry-run", false, "report what a Redis server contains, what would be refused, and which commands to run; store nothing")
	cmd.MarkFlagsMutuallyExclusive("redis-one-node", "replace")
	cmd.MarkFlagsMutuallyExclusive("redis-one-node", "follow")
}

func (f *redisFlags) tls() (*tls.Config, error) {
	cfg := &tls.Config{}
	if f.ca != "" {
		pem, err := os.ReadFile(f.ca)
		if err != nil {
			return nil, terminal.Usagef("--redis-ca: %w", err)
		}
		if cfg.RootCAs = x509.NewCertPool(); !cfg.RootCAs.AppendCertsFromPEM(pem) {
			return nil, terminal.Usagef("--redis-ca: %s has no certificate in PEM format", f.ca)
		}
	}
	if f.cert != "" {
		pair, err := tls.LoadX509KeyPair(f.cert, f.key)
		if err != nil {
			return nil, terminal.Usagef("--redis-cert and --redis-key: %w", err)
		}
		cfg.Certificates = []tls.Certificate{pair}
	}
	return cfg, nil
}

// anyAddress also matches other schemes than those of Redis: the error for a missing file would show the password.
var anyAddress = regexp.MustCompile(`^\s*[A-Za-z][A-Za-z0-9+.-]*://`)

// open connects to the Redis at an address.
func (f *redisFlags) open(ctx context.Context, cluster *connect.Connection, address string, timeout time.Duration) (*migration.Redis, error) {
	if scheme, _, _ := strings.Cut(strings.ToLower(address), ":"); f.ca+f.cert != "" && (scheme == "redis" || scheme == "valkey") {
		return nil, terminal.Usagef("--redis-ca and --redis-cert need TLS: let the address begin with rediss://")
	}
	cfg, err := f.tls()
	if err != nil {
		return nil, err
	}
	r, err := migration.Open(ctx, migration.Address{URL: address, Password: cluster.Getenv("REDISCLI_AUTH"), TLS: cfg, Master: f.master, OneNode: f.oneNode, Timeout: timeout})
	if errors.Is(err, migration.ErrAddress) {
		return nil, terminal.Usagef("%w", err)
	}
	return r, err
}
