package kverror

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"os"
	"regexp"
	"strconv"
	"strings"
	"syscall"
)

// ConnectError says why a connection to an address failed, in a whole sentence that begins with the address.
type ConnectError struct {
	Sentence string
	Cause    error
}

func (e *ConnectError) Error() string { return e.Sentence }
func (e *ConnectError) Unwrap() error { return e.Cause }

// gRPC turns the errors of its connections into text, in quotes and after words of its own. The sentence of a
// ConnectError follows one of these markers.
const (
	dialMarker = "Error while dialing: "
	// HandshakeMarker is that of a failed TLS handshake. gRPC says "authentication handshake failed: ".
	HandshakeMarker = "handshake failed: "
	// GreetingMarker is that of a peer that does not answer as a server of gRPC does.
	GreetingMarker = "no greeting: "
	// WrongPortMarker follows GreetingMarker if the peer has answered that this is not its port for gRPC.
	WrongPortMarker = "wrong port: "
)

var flattened = regexp.MustCompile(`connection error: desc = ("(?:[^"\\]|\\.)*")`)

// connectCause finds the sentence of a ConnectError in the message of a status. marker is the one that it follows,
// or "" if there is none.
func connectCause(message string) (sentence, marker string) {
	text := ""
	if m := flattened.FindStringSubmatch(message); m != nil {
		text, _ = strconv.Unquote(m[1]) // %q wrote it
	} else if strings.HasPrefix(message, GreetingMarker) || strings.HasPrefix(message, HandshakeMarker) {
		text = message // of a failed write, which gRPC passes on as it is
	}
	for _, marker := range []string{dialMarker, WrongPortMarker, GreetingMarker, HandshakeMarker} {
		if _, sentence, ok := strings.Cut(text, marker); ok {
			return sentence, marker
		}
	}
	return "", ""
}

// DialError returns a ConnectError for an address that could not be dialled.
func DialError(address string, err error) error {
	var dns *net.DNSError
	var known *ConnectError
	var sentence string
	switch {
	case err == nil:
		return nil
	case errors.As(err, &known):
		return known
	case IsRefused(err):
		sentence = fmt.Sprintf("%s refuses connections because no process listens there: start it, or correct the address", address)
	case errors.As(err, &dns) && dns.IsNotFound:
		sentence = fmt.Sprintf("%s has a name that does not resolve: correct it, or add it to the name service", address)
	case errors.As(err, &dns) && dns.IsTimeout:
		sentence = fmt.Sprintf("%s has a name that the name servers have not resolved in time: check those that this machine uses", address)
	case IsTimeout(err):
		sentence = Silence(address)
	default:
		sentence = fmt.Sprintf("%s cannot be reached: %v", address, err)
	}
	return &ConnectError{sentence, err}
}

// NoAnswer returns the error of an address that does not answer in time.
func NoAnswer(address string) error { return &ConnectError{Sentence: Silence(address)} }

// Silence returns the sentence about an address that does not answer in time.
func Silence(address string) string {
	return fmt.Sprintf("%s does not answer: its process may be paused or overloaded, its machine down, or the network cut", address)
}

// IsRefused reports whether nobody listens at an address.
func IsRefused(err error) bool { return errors.Is(err, syscall.ECONNREFUSED) }

// IsTimeout reports whether a peer has not answered in time, or is no longer waited for.
func IsTimeout(err error) bool {
	return errors.Is(err, context.DeadlineExceeded) || errors.Is(err, context.Canceled) || errors.Is(err, os.ErrDeadlineExceeded) || errors.Is(err, syscall.ETIMEDOUT)
}

// IsHangUp reports whether the peer closed the connection without a reason.
func IsHangUp(err error) bool {
	return errors.Is(err, io.EOF) || errors.Is(err, io.ErrUnexpectedEOF) || errors.Is(err, syscall.ECONNRESET) || errors.Is(err, syscall.EPIPE)
}
