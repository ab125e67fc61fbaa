package importexport

import (
	"context"
	"crypto/tls"
	"crypto/x509"
	"errors"
	"fmt"
	"net"
	"net/url"
	"os"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/gomodule/redigo/redis"
	"github.com/spf13/cobra"

	"github.com/kvasirdb/kvasir/internal/cli/terminal"
)

// redisFlags are the flags of an import from a running Redis.
type redisFlags struct {
	ca, cert, key    string
	oneNode, replace bool
}

func (f *redisFlags) add(cmd *cobra.Command) {
	l := cmd.Flags()
	l.StringVar(&f.ca, "redis-ca", "", "with rediss://: PEM file with the authority of the server (default: those of the system)")
	l.StringVar(&f.cert, "redis-cert", "", "with rediss://: PEM file with a client certificate")
	l.StringVar(&f.key, "redis-key", "", "with rediss://: PEM file with the key of --redis-cert")
	l.BoolVar(&f.oneNode, "redis-one-node", false, "of a Redis Cluster, read only the named node instead of all primaries")
	l.BoolVar(&f.replace, "replace", false, "after a complete import from Redis, delete all other keys of the namespace")
	cmd.MarkFlagsRequiredTogether("redis-cert", "redis-key")
	cmd.MarkFlagsMutuallyExclusive("redis-one-node", "replace")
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

var (
	// anyAddress also matches other schemes than those of Redis: the error for a missing file would show the password.
	anyAddress   = regexp.MustCompile(`^\s*[A-Za-z][A-Za-z0-9+.-]*://`)
	redisSchemes = map[string]string{"redis": "redis", "rediss": "rediss", "valkey": "redis", "valkeys": "rediss"}
	databasePath = regexp.MustCompile(`^/?\d*$`)
	databaseInfo = regexp.MustCompile(`(?m)^db(\d+):keys=([1-9]\d*)`)
)

// redisDialer connects to the server that the user has named, and to the other nodes of its cluster.
type redisDialer struct {
	url     url.URL
	tls     *tls.Config
	timeout time.Duration
}

func newRedisDialer(address, password string, f redisFlags, timeout time.Duration) (*redisDialer, error) {
	u, err := url.Parse(address)
	if err != nil || redisSchemes[u.Scheme] == "" || !databasePath.MatchString(u.Path) { // err would show the password
		return nil, terminal.Usagef("bad address: want a file, or redis://[USER:PASSWORD@]HOST:PORT/DATABASE, also with rediss, valkey or valkeys")
	}
	if u.Scheme = redisSchemes[u.Scheme]; u.Scheme != "rediss" && f.ca+f.cert != "" {
		return nil, terminal.Usagef("--redis-ca and --redis-cert need TLS: let the address begin with rediss://")
	}
	if _, has := u.User.Password(); !has && password != "" {
		u.User = url.UserPassword(u.User.Username(), password)
	}
	cfg, err := f.tls()
	return &redisDialer{*u, cfg, timeout}, err
}

// name returns the address of a server without secrets.
func (d *redisDialer) name(host string) string { return d.url.Scheme + "://" + host + d.url.Path }

func (d *redisDialer) dial(ctx context.Context, host string) (redis.Conn, error) {
	u, cfg := d.url, d.tls.Clone()
	u.Host = host
	options := []redis.DialOption{redis.DialConnectTimeout(d.timeout), redis.DialReadTimeout(d.timeout), redis.DialWriteTimeout(d.timeout), redis.DialTLSConfig(cfg)}
	conn, err := redis.DialURLContext(ctx, u.String(), options...)
	if _, is := errors.AsType[x509.HostnameError](err); is && host != d.url.Host { // nodes announce IP addresses, and may share one certificate
		cfg.ServerName = d.url.Hostname()
		conn, err = redis.DialURLContext(ctx, u.String(), options...)
	}
	if _, is := errors.AsType[x509.UnknownAuthorityError](err); is {
		err = fmt.Errorf("%w: name the authority with --redis-ca", err)
	}
	if err != nil {
		return nil, fmt.Errorf("cannot connect to %s: %w", d.name(host), err)
	}
	return conn, nil
}

// isCluster reports whether a server is a node of a Redis Cluster. A user who may only read has no right to INFO, but everybody has to HELLO.
func isCluster(conn redis.Conn) bool {
	if info, err := redis.String(conn.Do("info", "cluster")); err == nil {
		return strings.Contains(info, "cluster_enabled:1")
	}
	hello, _ := conn.Do("hello", 2) // a failure of the connection shows at the next command
	return strings.Contains(fmt.Sprintf("%s", hello), " mode cluster ")
}

// otherDatabases describes the databases with keys that are not imported, or returns "".
func (d *redisDialer) otherDatabases(conn redis.Conn) (string, error) {
	own, _ := strconv.Atoi(strings.TrimPrefix(d.url.Path, "/"))
	info, err := redis.String(conn.Do("info", "keyspace"))
	var others []string
	for _, m := range databaseInfo.FindAllStringSubmatch(info, -1) {
		if m[1] != strconv.Itoa(own) {
			others = append(others, fmt.Sprintf("%s in database %s", m[2], m[1]))
		}
	}
	if others == nil {
		return "", err
	}
	return fmt.Sprintf("only database %d is imported, and Redis has further keys (%s): import each database by itself, with /NUMBER at the end of the address",
		own, strings.Join(others, ", ")), nil
}

// hashSlots is the number of slots of each Redis Cluster.
const hashSlots = 16384

// owners returns the address of the primary of each slot of a Redis Cluster.
func (d *redisDialer) owners(conn redis.Conn) ([]string, error) {
	ranges, err := redis.Values(conn.Do("cluster", "slots"))
	owners := make([]string, hashSlots)
	for len(ranges) > 0 && err == nil {
		var fields, primary []any
		var first, last, port int
		var host string
		if ranges, err = redis.Scan(ranges, &fields); err == nil {
			_, err = redis.Scan(fields, &first, &last, &primary)
		}
		if err == nil {
			_, err = redis.Scan(primary, &host, &port)
		}
		if host == "" {
			host = d.url.Hostname()
		}
		address := net.JoinHostPort(host, strconv.Itoa(port))
		for slot := max(first, 0); slot <= min(last, hashSlots-1); slot++ {
			owners[slot] = address
		}
	}
	if slot := slices.Index(owners, ""); err == nil && slot >= 0 {
		err = fmt.Errorf("no node serves slot %d", slot)
	}
	return owners, err
}

// checkSettled returns an error if keys may have left a primary that has just been read. They could have gone to one that was read before.
func (d *redisDialer) checkSettled(conn redis.Conn, before []string) error {
	nodes, err := redis.String(conn.Do("cluster", "nodes"))
	if err != nil {
		return err
	}
	now, err := d.owners(conn)
	if err == nil && (strings.Contains(nodes, "->-") || !slices.Equal(now, before)) {
		return errors.New("slots of the Redis Cluster are moving, so keys may have been missed: wait until that has ended")
	}
	return err
}

func errPrimaries(cause error) error {
	return fmt.Errorf("cannot read all primaries of the Redis Cluster: %w; to import them one by one, use --redis-one-node", cause)
}
