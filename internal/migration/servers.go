// Package migration moves the keys of a running Redis into a namespace, and back: it surveys, follows, compares and exports. It is for kvctl,
// and prints nothing. Only an export writes to Redis. DESIGN.md says how a follower applies each command once.
package migration

import (
	"cmp"
	"context"
	"crypto/tls"
	"crypto/x509"
	"errors"
	"fmt"
	"net"
	"net/url"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"sync"
	"time"

	"github.com/gomodule/redigo/redis"

	"github.com/kvasirdb/kvasir/internal/redis/rdb"
)

// Address says how to reach a Redis.
type Address struct {
	// URL names a server, a Sentinel, or any node of a cluster. Password is used if the URL has none.
	URL, Password string
	// TLS is for the scheme rediss.
	TLS *tls.Config
	// Master is the name by which Sentinels know the Redis. It may be "" if they watch only one.
	Master string
	// OneNode takes a node of a cluster for all of it.
	OneNode bool
	Timeout time.Duration
}

// ErrAddress is the error of a URL that cannot be that of a Redis. It does not show the URL, which may have a password.
var ErrAddress = errors.New("bad address: want redis://[USER:PASSWORD@]HOST:PORT/DATABASE, also with rediss, valkey or valkeys")

var (
	schemes      = map[string]string{"redis": "redis", "rediss": "rediss", "valkey": "redis", "valkeys": "rediss"}
	databasePath = regexp.MustCompile(`^/?\d{0,9}$`)
)

// Redis is one server, one that Sentinels watch, or a cluster.
type Redis struct {
	address Address
	url     url.URL
	// Database is the one that the URL names, or AllDatabases.
	Database int
	// Mode is as INFO names it: standalone, sentinel or cluster.
	Mode string
	mu   struct {
		sync.Mutex
		// seeds are the servers that can say where the primaries are.
		seeds []string
	}
}

// AllDatabases stands for all, where the number of one is expected.
const AllDatabases = -1

// Open finds out what kind of Redis is at an address.
func Open(ctx context.Context, a Address) (*Redis, error) {
	u, err := url.Parse(a.URL)
	if err != nil || schemes[u.Scheme] == "" || !databasePath.MatchString(u.Path) {
		return nil, ErrAddress
	}
	if _, has := u.User.Password(); !has && a.Password != "" {
		u.User = url.UserPassword(u.User.Username(), a.Password)
	}
	u.Scheme = schemes[u.Scheme]
	r := &Redis{address: a, url: *u, Database: AllDatabases, Mode: "standalone"}
	if n, err := strconv.Atoi(strings.TrimPrefix(u.Path, "/")); err == nil {
		r.Database = n
	}
	r.mu.seeds = []string{u.Host}
	conn, err := r.dialSeed(ctx, u.Host)
	if err != nil {
		return nil, err
	}
	defer conn.Close()
	if mode := modeOf(conn); mode == "sentinel" || mode == "cluster" && !a.OneNode {
		r.Mode = mode
	}
	return r, nil
}

// modeOf asks a server what it is. A user who may only read has no right to INFO, but everybody has to HELLO.
func modeOf(conn redis.Conn) string {
	info, _ := redis.String(conn.Do("info", "server")) // a failure of the connection shows at the next command
	if mode := cmp.Or(infoField(info, "redis_mode"), infoField(info, "server_mode")); mode != "" {
		return mode
	}
	return helloField(conn, "mode")
}

// infoField returns a field of a reply to INFO, or "".
func infoField(info, name string) string {
	_, rest, _ := strings.Cut("\n"+info, "\n"+name+":")
	value, _, _ := strings.Cut(rest, "\r")
	return value
}

// String returns the address without secrets.
func (r *Redis) String() string { return r.name(r.url.Host) }

// HasLogin reports whether a user or a password is sent.
func (r *Redis) HasLogin() bool { return r.url.User != nil }

func (r *Redis) name(host string) string { return r.url.Scheme + "://" + host + r.url.Path }

// Conn is a connection to a server.
type Conn struct {
	redis.Conn
	// raw is the connection below it.
	raw net.Conn
}

// Dial connects to a server, and selects the database of the URL.
func (r *Redis) Dial(ctx context.Context, host string) (Conn, error) { return r.dial(ctx, host, r.url) }

// dialSeed is Dial for a server that may be a Sentinel. That has no databases, and often no password.
func (r *Redis) dialSeed(ctx context.Context, host string) (Conn, error) {
	conn, err := r.dial(ctx, host, url.URL{User: r.url.User})
	if _, refused := errors.AsType[redis.Error](err); refused {
		if open, failed := r.dial(ctx, host, url.URL{}); failed == nil && modeOf(open) == "sentinel" {
			return open, nil
		} else if failed == nil {
			open.Close()
		}
	}
	return conn, err
}

func (r *Redis) dial(ctx context.Context, host string, u url.URL) (conn Conn, err error) {
	u.Scheme, u.Host = "redis", host
	timeout := r.address.Timeout
	conn.Conn, err = redis.DialURLContext(ctx, u.String(), redis.DialReadTimeout(timeout), redis.DialWriteTimeout(timeout),
		redis.DialContextFunc(func(ctx context.Context, _, address string) (_ net.Conn, err error) {
			conn.raw, err = r.connect(ctx, address)
			return conn.raw, err
		}))
	if _, is := errors.AsType[x509.UnknownAuthorityError](err); is {
		err = fmt.Errorf("%w: name the certificate authority (CA) with --redis-ca", err)
	}
	if err != nil {
		return Conn{}, fmt.Errorf("cannot connect to %s: %w", r.name(host), err)
	}
	return conn, nil
}

func (r *Redis) connect(ctx context.Context, address string) (net.Conn, error) {
	plain := &net.Dialer{Timeout: r.address.Timeout}
	if r.url.Scheme == "redis" {
		return plain.DialContext(ctx, "tcp", address)
	}
	secure := &tls.Dialer{NetDialer: plain, Config: cmp.Or(r.address.TLS, &tls.Config{}).Clone()}
	conn, err := secure.DialContext(ctx, "tcp", address)
	if _, is := errors.AsType[x509.HostnameError](err); is { // nodes announce IP addresses, and may share one certificate
		secure.Config.ServerName = r.url.Hostname()
		return secure.DialContext(ctx, "tcp", address)
	}
	return conn, err
}

// Layout says which servers take the writes.
type Layout struct {
	// Primaries are in the order of their first slots, so a failover changes no index. shards has the index for each slot of a cluster.
	Primaries []string
	shards    []uint16
}

// Equal reports whether nothing has changed.
func (l Layout) Equal(o Layout) bool {
	return slices.Equal(l.Primaries, o.Primaries) && slices.Equal(l.shards, o.shards)
}

// Layout returns the present one.
func (r *Redis) Layout(ctx context.Context) (l Layout, err error) {
	r.mu.Lock()
	seeds := r.mu.seeds
	r.mu.Unlock()
	if r.Mode == "standalone" {
		return Layout{Primaries: seeds}, nil
	}
	for _, seed := range seeds {
		var conn Conn
		if conn, err = r.dialSeed(ctx, seed); err != nil {
			continue
		}
		ask, others := r.askCluster, []string(nil)
		if r.Mode == "sentinel" {
			ask = r.askSentinel
		}
		l, others, err = ask(conn)
		if conn.Close(); err == nil {
			r.mu.Lock()
			r.mu.seeds = append([]string{seed}, slices.DeleteFunc(others, func(other string) bool { return other == seed })...)
			r.mu.Unlock()
			return l, nil
		}
	}
	if r.Mode == "cluster" {
		err = ErrPrimaries(err)
	}
	return l, err
}

// ErrPrimaries returns the error for a cluster that cannot be reached as a whole.
func ErrPrimaries(cause error) error {
	return fmt.Errorf("cannot read all primaries of the Redis Cluster: %w; to import them one by one, use --redis-one-node", cause)
}

func (r *Redis) askSentinel(conn redis.Conn) (l Layout, sentinels []string, _ error) {
	list := func(words ...any) (names, addresses []string, _ error) {
		all, err := redis.Values(conn.Do("sentinel", words...))
		for _, one := range all {
			fields, _ := redis.StringMap(one, nil)
			names, addresses = append(names, fields["name"]), append(addresses, net.JoinHostPort(fields["ip"], fields["port"]))
		}
		return names, addresses, err
	}
	names, _, err := list("masters")
	master := r.address.Master
	if master == "" && len(names) == 1 {
		master = names[0]
	}
	if err != nil {
		return l, nil, err
	} else if !slices.Contains(names, master) {
		return l, nil, fmt.Errorf("the Sentinel watches %q: name one of them with --redis-master", names)
	}
	at, err := redis.Strings(conn.Do("sentinel", "get-master-addr-by-name", master))
	if len(at) != 2 {
		return l, nil, cmp.Or(err, errors.New("the Sentinel knows no master"))
	}
	_, sentinels, err = list("sentinels", master)
	return Layout{Primaries: []string{net.JoinHostPort(at[0], at[1])}}, sentinels, err
}

func (r *Redis) askCluster(conn redis.Conn) (l Layout, nodes []string, _ error) {
	ranges, err := redis.Values(conn.Do("cluster", "slots"))
	owners := make([]string, rdb.Slots)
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
		address := net.JoinHostPort(cmp.Or(host, r.url.Hostname()), strconv.Itoa(port))
		for slot := max(first, 0); slot <= min(last, rdb.Slots-1); slot++ {
			owners[slot] = address
		}
	}
	if slot := slices.Index(owners, ""); err != nil || slot >= 0 {
		return l, nil, cmp.Or(err, fmt.Errorf("no node serves slot %d", slot))
	}
	for _, owner := range owners {
		if !slices.Contains(l.Primaries, owner) {
			l.Primaries = append(l.Primaries, owner)
		}
		l.shards = append(l.shards, uint16(slices.Index(l.Primaries, owner)))
	}
	return l, slices.Clone(l.Primaries), nil
}

// shardOf returns the index of the primary that has a key.
func (l Layout) shardOf(key string) int {
	if l.shards == nil {
		return 0
	}
	return int(l.shards[rdb.Slot(key)])
}

// CheckSettled returns an error if keys may have left a primary of a cluster that has just been read. They could have gone to one that was
// read before.
func (r *Redis) CheckSettled(conn redis.Conn, before Layout) error {
	if r.Mode != "cluster" {
		return nil
	}
	nodes, err := redis.String(conn.Do("cluster", "nodes"))
	if err != nil {
		return fmt.Errorf("cannot tell whether slots of the Redis Cluster are moving: %w", err)
	}
	now, _, err := r.askCluster(conn)
	moving := strings.Contains(nodes, "->-") || strings.Contains(nodes, "-<-")
	if err == nil && (moving || !now.Equal(before)) {
		return errors.New("slots of the Redis Cluster are moving, so keys may have been missed: wait until that has ended")
	}
	return err
}

// Keyspace is what a server says of one of its databases that has keys.
type Keyspace struct {
	Database, Keys int
	// ExpiringHashes counts those whose fields expire.
	ExpiringHashes int
}

var keyspaceLine = regexp.MustCompile(`(?m)^db(\d+):keys=([1-9]\d*)(?:.*(?:subexpiry|keys_with_volatile_items)=(\d+))?`)

// Keyspaces asks a server for them.
func Keyspaces(conn redis.Conn) (all []Keyspace, _ error) {
	info, err := redis.String(conn.Do("info", "keyspace"))
	for _, m := range keyspaceLine.FindAllStringSubmatch(info, -1) {
		all = append(all, Keyspace{int(numberOf(m[1])), int(numberOf(m[2])), int(numberOf(m[3]))})
	}
	return all, err
}

// Databases is Keyspaces, and also works without the permission for INFO where there is only database 0. That is so in a Redis
// Cluster, but a Valkey 9 Cluster can have several.
func (r *Redis) Databases(conn redis.Conn) ([]Keyspace, error) {
	spaces, err := Keyspaces(conn)
	if r.Mode != "cluster" || !isRefusal(err) {
		return spaces, err
	}
	if helloField(conn, "server") == "valkey" && versionOf(conn) >= version(9, 0) {
		return nil, err
	}
	return []Keyspace{{Database: 0}}, nil
}

func numberOf(text string) int64 {
	n, _ := strconv.ParseInt(text, 10, 64)
	return n
}
