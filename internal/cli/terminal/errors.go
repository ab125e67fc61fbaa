package terminal

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"maps"
	"strings"

	"github.com/spf13/pflag"
	"google.golang.org/grpc/codes"

	"github.com/kvasirdb/kvasir/client"
	"github.com/kvasirdb/kvasir/internal/core/topology"
	"github.com/kvasirdb/kvasir/internal/gateway/jsondoc"
	"github.com/kvasirdb/kvasir/internal/present/display"
	"github.com/kvasirdb/kvasir/internal/transport/kverror"
)

// Exit codes of kvctl.
const (
	ExitOK          = 0
	ExitError       = 1
	ExitUsage       = 2
	ExitNotFound    = 3
	ExitUnavailable = 4
	ExitConflict    = 5
	exitNotAllowed  = 6
)

// UsageError is an error in the command line.
type UsageError struct{ Err error }

func (e UsageError) Error() string { return e.Err.Error() }
func (e UsageError) Unwrap() error { return e.Err }

func Usagef(format string, args ...any) error { return UsageError{fmt.Errorf(format, args...)} }

// ExitCodeError is the exit code of a failure that has already been reported.
type ExitCodeError int

func (e ExitCodeError) Error() string { return fmt.Sprintf("exit code %d", int(e)) }

// InterruptedError says what was interrupted with Ctrl-C.
type InterruptedError struct{ Text string }

func (e InterruptedError) Error() string { return e.Text }
func (InterruptedError) Unwrap() error   { return context.Canceled }

// NoClusterError says that no endpoint answers.
type NoClusterError struct {
	Endpoints []string
	Causes    []error // of each endpoint
	Advice    string  // where the endpoints come from, and which others there are
}

// What to do if a process refuses the handshake.
const (
	CertificateAdvice = "Give the client certificate, its key and the certificate authority (CA) with --tls-cert, --tls-key and --tls-ca, " +
		"or use a context that names them (see kvctl context add)."
	TokenAdvice = "A token is enough only while the cluster's setting access is warn or on. " +
		"Until then, name a certificate with --tls-cert and --tls-key."
)

func (e NoClusterError) Error() string {
	text := "no cluster answers: " + e.cause("")
	if len(e.Causes) > 1 {
		text = "no cluster answers at any of these endpoints:\n  " + e.cause("\n  ")
	}
	if e.Advice != "" {
		text += "\n" + e.Advice
	}
	return text
}

// cause returns why each endpoint did not answer.
func (e NoClusterError) cause(separator string) string {
	return strings.Join(topology.Convert(e.Causes, error.Error), separator)
}

func (e NoClusterError) Unwrap() []error { return append([]error{client.ErrNoCluster}, e.Causes...) }

// Fail reports an error, unless it has already been reported, and returns its exit code.
func (t *Terminal) Fail(err error) int {
	var code ExitCodeError
	switch {
	case err == nil:
		return ExitOK
	case errors.As(err, &code):
		return int(code)
	}
	t.report(err)
	return ExitCode(err)
}

// report writes an error for people, or with -o json and -o yaml for programs, in both cases as JSON, which is
// also YAML.
func (t *Terminal) report(err error) {
	if t.Format != OutputJSON && t.Format != OutputYAML {
		t.Warn("%s", err)
		return
	}
	f := Describe(err)
	_ = json.NewEncoder(t.Stderr).Encode(f) // there is nowhere left to report an error
}

// Failure is an error for programs.
type Failure struct {
	Code    string            `json:"code"`
	Message string            `json:"message"`
	Details map[string]string `json:"details"`
}

func Describe(err error) Failure {
	f := Failure{Code: codes.Unknown.String(), Message: err.Error(), Details: map[string]string{}}
	var (
		ce *client.Error
		re *kverror.Error
		ue UsageError
		nc NoClusterError
		me display.MissingError
	)
	switch {
	case errors.As(err, &ue):
		f.Code = codes.InvalidArgument.String()
		if bad, ok := errors.AsType[*pflag.InvalidValueError](err); ok {
			f.Details["flag"] = "--" + bad.GetFlag().Name
			f.Details["value"] = bad.GetValue()
		}
	case errors.As(err, &nc):
		f.Code = codes.Unavailable.String()
		f.Details["endpoints"] = strings.Join(nc.Endpoints, ",")
		f.Details["cause"] = nc.cause("; ")
	case errors.As(err, &me):
		f.Code = codes.NotFound.String()
		maps.Copy(f.Details, me.Details)
		f.Details["name"] = me.Name
	case errors.As(err, &ce):
		f.Code = ce.Code
		f.Details = withReason(ce.Details, ce.Reason)
		if ce.Present != nil {
			maps.Copy(f.Details, presentDetails(ce.Present))
		}
	case errors.As(err, &re):
		f.Code = re.Code.String()
		f.Details = withReason(re.Details, re.Reason)
	case errors.Is(err, client.ErrNotFound):
		f.Code = codes.NotFound.String()
	case errors.Is(err, client.ErrInvalidArgument):
		f.Code = codes.InvalidArgument.String()
	case errors.Is(err, context.DeadlineExceeded):
		f.Code = codes.DeadlineExceeded.String()
	case errors.Is(err, context.Canceled):
		f.Code = codes.Canceled.String()
	}
	return f
}

// presentDetails describes the record by which a write was refused, with the names that kvctl get uses.
func presentDetails(r *client.Record) map[string]string {
	value := jsondoc.Bytes("value", r.Value)
	out := map[string]string{"version": r.Version.String(), value[0].(string): value[1].(string)}
	if at := jsondoc.Expiry(r.ExpiresAt); at != nil {
		out["expires_at"] = *at
	}
	return out
}

func withReason(details map[string]string, reason string) map[string]string {
	out := map[string]string{"reason": reason}
	maps.Copy(out, details)
	return out
}

// ExitCode maps an error to kvctl's exit code.
func ExitCode(err error) int {
	switch {
	case errors.Is(err, client.ErrOutcomeUnknown):
		return ExitUnavailable
	case errors.Is(err, client.ErrConflict):
		return ExitConflict
	}
	switch Describe(err).Code {
	case codes.InvalidArgument.String():
		return ExitUsage
	case codes.NotFound.String():
		return ExitNotFound
	case codes.Unavailable.String(), codes.DeadlineExceeded.String(), codes.ResourceExhausted.String():
		return ExitUnavailable
	case codes.Aborted.String():
		return ExitConflict
	case codes.PermissionDenied.String(), codes.Unauthenticated.String():
		return exitNotAllowed
	}
	return ExitError
}

// Reworded is an error with another text and the same code.
func Reworded(err error, format string, args ...any) error {
	e := kverror.AsError(err)
	return kverror.Errorf(e.Code, e.Reason, format, args...)
}

// LacksNamespace reports whether the cause of an error is a missing namespace. For a bench only the text of the
// error is known.
func LacksNamespace(err error, name string) bool {
	if err == nil {
		return false
	}
	missing := topology.ErrNamespaceNotFound(name)
	var re *kverror.Error
	return errors.Is(err, client.ErrNamespaceNotFound) || errors.As(err, &re) && re.Reason == missing.Reason ||
		strings.HasSuffix(err.Error(), missing.Error())
}
