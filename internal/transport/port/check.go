package port

import (
	"bytes"
	"errors"
	"fmt"
	"net"
	"net/http"
	"regexp"
	"slices"

	"github.com/kvasirdb/kvasir/internal/transport/kverror"
	"github.com/kvasirdb/kvasir/internal/transport/secure"
)

// What a client speaks, besides the protocols of GRPC, Redis and HTTP.
const (
	speaksTLS Kind = Kinds + iota
	speaksOther
	// undecided: more bytes are needed.
	undecided
)

const (
	// firstBytes is how much of a connection is read at first, and lineBytes how much at most to find the end of its first line.
	firstBytes = 512
	lineBytes  = 8 << 10
	// handshakeRecord is the first byte of TLS.
	handshakeRecord = 22
)

// requestLine matches the first line of an HTTP request, or one that is cut within its target. "GET /key" is a command of Redis.
var requestLine = regexp.MustCompile(`^[A-Z]+ (?:/|\*|https?://)\S*(?: HTTP/1\.[01]\r?\n|$)`)

// spoken returns what a client speaks, given its first bytes.
func spoken(first []byte) Kind {
	switch {
	case len(first) == 0:
		return undecided
	case first[0] == handshakeRecord:
		return speaksTLS
	case first[0] == '*', bytes.EqualFold(first[:min(len(first), 4)], []byte("ping")):
		return Redis
	case bytes.HasPrefix(first, []byte("PRI * HTTP/2.0")):
		return GRPC
	case first[0] < 'A' || first[0] > 'Z':
		return speaksOther
	case len(first) < lineBytes && bytes.IndexByte(first, '\n') < 0:
		return undecided
	case requestLine.Match(first):
		return HTTP
	}
	return speaksOther
}

// ErrRefused: the client has been told why the port does not serve it, and the connection must be closed.
var ErrRefused = errors.New("the port has refused the client")

// Check reads the first bytes of the connection from conn, which is c or has TLS over c. If the client is at the wrong port, or the
// port has no room for it, Check tells the client so in the client's protocol. Otherwise it returns conn as if nothing had been read.
// It lets the beginning of a TLS handshake pass.
func (c *Conn) Check(conn net.Conn) (net.Conn, error) {
	if c == nil {
		return conn, nil
	}
	var first []byte
	wanted := undecided
	for wanted == undecided {
		first = slices.Grow(first, firstBytes)
		n, err := conn.Read(first[len(first):cap(first)])
		if n == 0 && err != nil {
			return nil, err
		}
		first = first[:len(first)+n]
		wanted = spoken(first)
	}
	conn = secure.Unread(conn, first)
	l := c.listener
	own := l.kind
	if own == Admin {
		own = HTTP
	}
	var r Refusal
	switch {
	case wanted < Kinds && wanted != own:
		r = l.set.WrongPort(l.kind, wanted)
	case c.refused && wanted != speaksTLS:
		r, wanted = l.noRoom(), own
	case wanted == GRPC:
		return &http2Conn{Conn: conn, listener: l}, nil
	default:
		return conn, nil
	}
	if wanted == Redis {
		RefuseRedis(conn, "ERR "+r.Message)
	} else {
		r.sendHTTP1(conn, bytes.HasPrefix(first, []byte("HEAD "))) // Kvasir's clients of gRPC read that, too
	}
	return nil, ErrRefused
}

// WrongPort returns the answer of a port to a client that wants another one. s may be nil.
func (s *Set) WrongPort(at, wanted Kind) Refusal {
	r := Refusal{status: http.StatusMisdirectedRequest, Reason: kverror.ReasonWrongPort}
	switch setting := kinds[wanted].setting; {
	case s != nil && s.Addresses[wanted] != "":
		r.Message = fmt.Sprintf("this is the %s port: %s is at %s", at, wanted, s.Addresses[wanted])
	case s != nil && s.Orchestrator:
		r.Message = fmt.Sprintf("this is the %s port of an orchestrator: %s is at the nodes, at the address in their setting %s", at, wanted, setting)
	default:
		r.Message = fmt.Sprintf("this is the %s port: %s is off at this node; turn it on with the setting %s", at, wanted, setting)
	}
	return r
}

func (l *Listener) noRoom() Refusal {
	r := Refusal{status: http.StatusServiceUnavailable, Reason: kverror.ReasonOverloaded,
		Message: fmt.Sprintf("too many connections: all %d that the %s port may have are in use; try again later, or at another node", l.most, l.kind)}
	if l.kind == Redis {
		r.Message = "max number of clients reached" // client libraries know the words of Redis
	}
	return r
}
