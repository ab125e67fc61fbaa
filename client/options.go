package client

import (
	"context"
	"crypto/tls"
	"fmt"
	"log/slog"
	"math"
	"net"
	"time"

	"github.com/kvasirdb/kvasir/internal/client/clientopt"
	"github.com/kvasirdb/kvasir/internal/core/quorum"
	"github.com/kvasirdb/kvasir/internal/transport/kverror"
	"github.com/kvasirdb/kvasir/internal/transport/secure"
	kvv1 "github.com/kvasirdb/kvasir/proto/kvasir/kv/v1"
)

// Option configures a Client.
type Option func(*config)

type config = clientopt.Client[Value]

// WithNamespace sets the namespace of calls without the option Namespace. Default "default".
func WithNamespace(name string) Option { return func(c *config) { c.Namespace = name } }

// WithTimeout limits the time of calls whose context has no deadline. Default 5 s.
func WithTimeout(d time.Duration) Option { return func(c *config) { c.Timeout = d } }

// WithPatience sets how long a call is retried while all nodes answer that too few replicas are alive, from when
// each node has been asked once. A node that restarts is back within a second or two. With 0 no node is asked
// again. Default 1 s.
func WithPatience(d time.Duration) Option { return func(c *config) { c.RetryWindow = d } }

// WithTLS encrypts connections with a configuration, which must contain a certificate of this client, unless
// the client has a token or a password.
func WithTLS(t *tls.Config) Option { return func(c *config) { c.TLS = t } }

// WithTLSFiles encrypts connections with three PEM files: the certificate of this client, its key, and the
// authority that signed the cluster's certificates. The files are read again when they change, so a renewed
// certificate needs no new Client. WithTLSFiles takes precedence over WithTLS.
//
// A client with a token or a password needs only the authority: the other two may be empty.
func WithTLSFiles(cert, key, authority string) Option {
	return func(c *config) { c.TLSFiles = secure.TLSFiles{Cert: cert, Key: key, CA: authority} }
}

// WithToken makes the client use a token of kvctl user token add, instead of a certificate. It needs TLS, so
// that nobody else can read the token.
func WithToken(token string) Option {
	return func(c *config) { c.Login = secure.Login{Token: token} }
}

// WithPassword makes the client use the name and the password of a user, instead of a certificate. It needs
// TLS. Programs should have a token instead, which can be replaced without a change for others.
func WithPassword(user, password string) Option {
	return func(c *config) { c.Login = secure.Login{User: user, Password: password} }
}

func securityOf(c *config) (*secure.TLS, error) {
	if c.TLSFiles == (secure.TLSFiles{}) {
		if c.TLS == nil && c.Login != (secure.Login{}) {
			return nil, fmt.Errorf("%w: a token or a password needs TLS: name the cluster's certificate authority (CA) with WithTLSFiles", ErrInvalidArgument)
		}
		return secure.FixedTLS(c.TLS), nil
	}
	return c.TLSFiles.Open(slog.New(slog.DiscardHandler))
}

// WithDialer sets the function that opens connections to host:port. It should give up after a few seconds if the host does
// not answer. Its context leaves time for a lookup, and lasts up to 30 s.
func WithDialer(dial func(ctx context.Context, address string) (net.Conn, error)) Option {
	return func(c *config) { c.Dial = dial }
}

// CallOption configures one call. The methods of Client say which options they use. They ignore others that cannot change their
// result, such as TTL for Get and Delete, so that calls can share a list of options. An option that asks for something that a method
// does not do is an ErrInvalidArgument: TTL for Batch, a condition for Get, Share for Scan.
type CallOption func(*callConfig)

type callConfig = clientopt.Call

// Namespace sets the namespace of a call.
func Namespace(name string) CallOption { return func(c *callConfig) { c.Namespace = name } }

// W sets how many replicas must have a write before it is acknowledged: a count ("2"), a share of the
// namespace's replicas ("40%" or "0.4"), "one", "quorum" (the majority) or "all".
func W(q string) CallOption { return func(c *callConfig) { c.W = checkQuorum(c, q) } }

// R sets how many replicas a read asks, written like the argument of W.
func R(q string) CallOption { return func(c *callConfig) { c.R = checkQuorum(c, q) } }

// checkQuorum returns the canonical form of a quorum. If that is invalid, it sets the error of the call.
func checkQuorum(c *callConfig, q string) string {
	spec, err := quorum.Parse(q)
	if err != nil && c.Err == nil {
		c.Err = &Error{
			Code: "InvalidArgument", Reason: "BAD_QUORUM", Message: err.Error(),
			Details: map[string]string{"value": q}, is: []error{ErrInvalidArgument},
		}
	}
	return spec.String()
}

// ReadRepair says when a read brings stale replicas up to date.
type ReadRepair uint8

// The settings of read repair.
const (
	// RepairBlocking repairs before the read returns, so that a later read never finds an older version.
	RepairBlocking = ReadRepair(kvv1.ReadRepair_READ_REPAIR_BLOCKING)
	// RepairAsync repairs after the read has returned.
	RepairAsync = ReadRepair(kvv1.ReadRepair_READ_REPAIR_ASYNC)
	// RepairOff leaves stale replicas as they are.
	RepairOff = ReadRepair(kvv1.ReadRepair_READ_REPAIR_OFF)
)

// Repair sets the read repair of a call, instead of that of the namespace.
func Repair(r ReadRepair) CallOption { return func(c *callConfig) { c.Repair = kvv1.ReadRepair(r) } }

// Never is the time to live of a value that does not expire, even if the namespace has a default. It can be used
// with TTL, Operation.TTL and SetTTL.
const Never = time.Duration(math.MaxInt64)

// KeepTTL is the time to live of a put that leaves the expiry of the key as it is. It can be used with TTL, in
// conditional namespaces only. A key without a value gets the default of the namespace.
const KeepTTL = Never - 1

// TTL sets the time to live of a put: at least 1 ms, and rounded down to whole milliseconds. Never stores the
// value for ever. 0 stands for the default of the namespace, and a negative time is an error.
func TTL(d time.Duration) CallOption { return func(c *callConfig) { c.TTL = d } }

// ExpiresAt makes the value of a put expire at a time, rounded down to whole milliseconds, however long the call takes. If
// the time has passed, the value expires at once. It counts instead of TTL, and instead of the argument of SetTTL.
func ExpiresAt(at time.Time) CallOption { return func(c *callConfig) { c.ExpiresAt = at } }

// Reverse makes Scan and ScanPage return a range from its last key to its first. Start and End keep their meaning.
func Reverse() CallOption { return func(c *callConfig) { c.Reverse = true } }

// Traced records the timeline of a call: see Client.Trace.
func Traced() CallOption { return func(c *callConfig) { c.Trace = true } }

// MinVersion makes a get fail instead of returning a record older than v. With the version of its own last write,
// a client always reads that write or a newer one, whatever the quorums are.
func MinVersion(v Version) CallOption { return func(c *callConfig) { c.MinVersion = v.proto() } }

// FromReplica makes a get return what one node holds, without quorum or repair. The node is given by its name, or
// by its incarnation as in "#17".
func FromReplica(node string) CallOption { return func(c *callConfig) { c.Replica = node } }

// RequestID gives a write of a conditional namespace an identifier of your own, so that it can be repeated after the
// call has ended, also by another process: the cluster then finds out what became of it instead of writing again. It
// finds the write by its key and the identifier, so writes of different keys can have the same one.
// first is when the write was first tried, and the same for all repetitions. Within a call, the client repeats writes in
// this way by itself.
//
// The cluster remembers a write for 30 seconds, or until its key was written 256 times. After that the error may be
// ErrOutcomeUnknown.
func RequestID(id string, first time.Time) CallOption {
	return func(c *callConfig) {
		if id == "" || len(id) > 64 {
			c.Err = invalid("request_id", "the identifier of the request has %d bytes: want 1 to 64", len(id))
		}
		c.RequestID, c.First = id, first
	}
}

// invalid returns an error for an argument that can never succeed.
func invalid(field, format string, args ...any) *Error {
	return &Error{
		Code: "InvalidArgument", Reason: kverror.ReasonBadRequest, Message: fmt.Sprintf(format, args...),
		Details: map[string]string{"field": field}, is: []error{ErrInvalidArgument},
	}
}

// WithoutRetries makes a write return at the first failure that leaves its outcome unknown.
func WithoutRetries() CallOption { return func(c *callConfig) { c.NoRetries = true } }
