package client

import (
	"errors"
	"slices"
	"time"

	"google.golang.org/grpc/codes"

	"github.com/kvasirdb/kvasir/internal/transport/kverror"
)

// Errors to match with errors.Is.
var (
	// ErrNotFound: the key does not exist, was deleted or has expired.
	ErrNotFound = errors.New("key not found")
	// ErrNamespaceNotFound: there is no such namespace.
	ErrNamespaceNotFound = errors.New("namespace not found")
	// ErrNamespaceExists: a namespace has the name of the one that was to be created.
	ErrNamespaceExists = errors.New("namespace exists")
	// ErrConflict: the condition of a write is not met. Error.Present has the present record. Nothing was written.
	ErrConflict = errors.New("conflict")
	// ErrInvalidArgument: the request can never succeed as it is. Error.Details names the field and its
	// limit. Nothing was written.
	ErrInvalidArgument = errors.New("invalid argument")
	// ErrUnavailable: too few replicas are alive, or too few answered. Nothing was written, unless the
	// error also matches ErrOutcomeUnknown.
	ErrUnavailable = errors.New("unavailable")
	// ErrOutcomeUnknown: the write may or may not have taken effect.
	ErrOutcomeUnknown = errors.New("outcome unknown")
	// ErrTimeout: the deadline passed.
	ErrTimeout = errors.New("timed out")
	// ErrOverloaded: the node, the client or the rate of the namespace has reached a limit. Nothing was done.
	ErrOverloaded = errors.New("overloaded")
	// ErrNotAllowed: the cluster does not know the user, or the user has no right to the request. Nothing
	// was done.
	ErrNotAllowed = errors.New("not allowed")
	// ErrReadOnly: the namespace is read-only. The error also matches ErrNotAllowed.
	ErrReadOnly = errors.New("namespace is read-only")
	// ErrNamespaceFull: the namespace has reached its size limit. Deletes still work. The error also matches ErrNotAllowed.
	ErrNamespaceFull = errors.New("namespace is full")
	// ErrNotInSync: copies for reports may lack acknowledged writes, and are staler than
	// Report.MaxStaleness allows.
	ErrNotInSync = errors.New("not in sync")
	// ErrFeedOff: the namespace keeps no log of changes, so it cannot be watched.
	ErrFeedOff = errors.New("feed is off")
	// ErrTokenTooOld: the log no longer has all changes that a watch with NoList asks for.
	ErrTokenTooOld = errors.New("token is too old")
	// ErrSnapshotGone: the snapshot that a read needs has expired, or its replicas have lost it. A new one may be taken.
	ErrSnapshotGone = errors.New("snapshot is gone")
	// ErrNoCluster: no endpoint answered.
	ErrNoCluster = errors.New("no cluster")
	// ErrClosed: the client has been closed.
	ErrClosed = errors.New("client is closed")
)

// Error is the error of a request that a node refused or that failed.
type Error struct {
	// Code is the name of the gRPC status code, for example "Unavailable".
	Code string
	// Reason is a stable upper-case identifier, for example "NOT_ENOUGH_REPLICAS".
	Reason string
	// Message is for people, and changes between versions.
	Message string
	// Details holds facts for programs, such as limits, names and counts.
	Details map[string]string
	// RetryAfter, when above zero, says that a retry after this time may succeed.
	RetryAfter time.Duration
	// Present is the record by which a write of a conditional namespace was refused. It is nil if the key had no value.
	// If Details["repeated"] is set, a reply was lost and Present was read after the refusal: it may meet the condition by now.
	Present *Record
	// Key is the key of a transaction that the error is about, or nil.
	Key []byte
	// Receipt leads to the timeline of a traced call that failed: see Client.Trace. Its TraceID is 0 if
	// the call was not traced.
	Receipt Receipt

	is []error
}

// Error implements error.
func (e *Error) Error() string { return e.Message }

// Is makes errors.Is match the package's variables.
func (e *Error) Is(target error) bool { return slices.Contains(e.is, target) }

// publicError converts an error that came from an address. sent says whether a write may have reached a
// replica. The error also matches the variables in too.
func publicError(e *kverror.Error, address string, sent bool, too ...error) error {
	if e == nil {
		return nil
	}
	out := &Error{Code: e.Code.String(), Reason: e.Reason, Message: e.Message, Details: e.Details, RetryAfter: e.RetryAfter, is: too}
	if p := e.Present; p.GetFound() {
		out.Present = &Record{
			Value: p.GetValue(), Version: Version{Timestamp: p.GetTimestamp(), Incarnation: p.GetIncarnation()}, ExpiresAt: expiry(p.GetExpiresAtMs()),
			Type: collectionType(e.Details["type"]),
		}
	}
	if e.TraceID != 0 {
		out.Receipt = Receipt{TraceID: e.TraceID, address: address}
	}
	switch e.Code {
	case codes.NotFound:
		if e.Reason == "NAMESPACE_NOT_FOUND" {
			out.is = append(out.is, ErrNamespaceNotFound)
		}
	case codes.AlreadyExists:
		if e.Reason == "NAMESPACE_EXISTS" {
			out.is = append(out.is, ErrNamespaceExists)
		}
	case codes.FailedPrecondition:
		switch e.Reason {
		case kverror.ReasonNotInSync:
			out.is = append(out.is, ErrNotInSync)
		case kverror.ReasonConditionFailed:
			out.is = append(out.is, ErrConflict)
		case kverror.ReasonSnapshotGone:
			out.is = append(out.is, ErrSnapshotGone)
		case kverror.ReasonFeedOff:
			out.is = append(out.is, ErrFeedOff)
		case kverror.ReasonTokenTooOld:
			out.is = append(out.is, ErrTokenTooOld)
		}
	case codes.InvalidArgument:
		out.is = append(out.is, ErrInvalidArgument)
	case codes.PermissionDenied, codes.Unauthenticated:
		out.is = append(out.is, ErrNotAllowed)
		switch e.Reason {
		case kverror.ReasonReadOnly:
			out.is = append(out.is, ErrReadOnly)
		case kverror.ReasonNamespaceFull:
			out.is = append(out.is, ErrNamespaceFull)
		}
	case codes.Unavailable:
		out.is = append(out.is, ErrUnavailable)
	case codes.DeadlineExceeded:
		out.is = append(out.is, ErrTimeout)
	case codes.ResourceExhausted:
		out.is = append(out.is, ErrOverloaded)
	}
	if sent {
		out.is = append(out.is, ErrOutcomeUnknown)
	}
	return out
}
