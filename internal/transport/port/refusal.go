package port

import (
	"bufio"
	"bytes"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"slices"
	"strconv"
	"strings"
	"time"

	"golang.org/x/net/http2"
	"golang.org/x/net/http2/hpack"
)

// Refusal is why a port does not serve a client. Over HTTP it is an error as those of the HTTP port are.
type Refusal struct {
	Reason  string `json:"reason"`
	Message string `json:"message"`
	status  int
}

func (r Refusal) body() []byte {
	b, _ := json.Marshal(r) // it has only strings
	return append(b, '\n')
}

// ServeHTTP implements http.Handler.
func (r Refusal) ServeHTTP(w http.ResponseWriter, _ *http.Request) {
	w.Header().Set("Content-Type", "application/json")
	w.WriteHeader(r.status)
	_, _ = w.Write(r.body()) // if the client has left, nobody can be told
}

// sendHTTP1 sends the refusal in one write, so that a client of gRPC gets all of it with its first read.
func (r Refusal) sendHTTP1(conn net.Conn, headOnly bool) {
	body := r.body()
	b := fmt.Appendf(nil, "HTTP/1.1 %d %s\r\nContent-Type: application/json\r\nContent-Length: %d\r\nConnection: close\r\n", r.status, http.StatusText(r.status), len(body))
	if r.status == http.StatusServiceUnavailable {
		b = append(b, "Retry-After: 1\r\n"...)
	}
	if b = append(b, "\r\n"...); !headOnly {
		b = append(b, body...)
	}
	sendLast(conn, b)
}

// lingerTime is how long a client may take to read why its connection ends.
const lingerTime = time.Second

func sendLast(conn net.Conn, b []byte) {
	if conn.SetWriteDeadline(time.Now().Add(lingerTime)) == nil {
		_, _ = conn.Write(b) // if the client has left, nobody can be told
		Linger(conn)
	}
}

// Linger reads what a client still sends. Closed at once, the connection would be reset, and the client would not see the last reply.
func Linger(conn net.Conn) {
	if conn.SetReadDeadline(time.Now().Add(lingerTime)) == nil {
		_, _ = io.Copy(io.Discard, conn)
	}
}

// RefuseRedis tells a client of Redis why its connection ends, again for each command, since some libraries ignore errors of their
// first ones.
func RefuseRedis(conn net.Conn, why string) {
	in := bufio.NewReader(conn)
	for err := conn.SetDeadline(time.Now().Add(lingerTime)); err == nil; {
		var line []byte
		switch line, err = in.ReadSlice('\n'); {
		case err != nil:
		case line[0] == '$': // an argument follows
			n, _ := strconv.Atoi(strings.TrimSpace(string(line[1:])))
			_, err = in.Discard(n + len("\r\n"))
		default:
			_, err = io.WriteString(conn, "-"+why+"\r\n")
		}
	}
}

// http2Conn is a connection to the gRPC port that checks its first request. With TLS, curl and many other HTTP clients speak HTTP/2 as
// gRPC does, and only the content type tells them apart. Check cannot wait for that: clients of gRPC send no request until the server
// has spoken.
type http2Conn struct {
	net.Conn
	listener *Listener
	// seen is what has been read, until checked is set.
	seen    []byte
	checked bool
}

// mostSeenBytes is after how many bytes a connection is left to gRPC, even if its first request is not among them.
const mostSeenBytes = 16 << 10

// Read implements net.Conn.
func (c *http2Conn) Read(p []byte) (int, error) {
	n, err := c.Conn.Read(p)
	if c.checked {
		return n, err
	}
	c.seen = append(c.seen, p[:min(n, mostSeenBytes-len(c.seen))]...)
	request, cut := firstRequest(c.seen)
	if cut && len(c.seen) < mostSeenBytes {
		return n, err
	}
	c.seen, c.checked = nil, true
	if request == nil || slices.ContainsFunc(request.Fields, func(f hpack.HeaderField) bool {
		return f.Name == "content-type" && strings.HasPrefix(f.Value, "application/grpc")
	}) {
		return n, err
	}
	c.listener.set.WrongPort(GRPC, HTTP).sendHTTP2(c.Conn, request)
	return 0, io.EOF
}

// firstRequest returns the head of the first request in the first bytes of a connection, or nil. cut reports that it may still come.
func firstRequest(b []byte) (_ *http2.MetaHeadersFrame, cut bool) {
	frames := http2.NewFramer(nil, bytes.NewReader(b[min(len(b), len(http2.ClientPreface)):]))
	frames.SetMaxReadFrameSize(mostSeenBytes)
	frames.ReadMetaHeaders, frames.MaxHeaderListSize = hpack.NewDecoder(4<<10, nil), 4*mostSeenBytes
	for {
		frame, err := frames.ReadFrame()
		if err != nil {
			return nil, errors.Is(err, io.EOF) || errors.Is(err, io.ErrUnexpectedEOF)
		}
		if request, ok := frame.(*http2.MetaHeadersFrame); ok {
			return request, false
		}
	}
}

// sendHTTP2 answers the first request of a connection. gRPC may or may not have sent its settings by now, and it has sent no headers.
func (r Refusal) sendHTTP2(conn net.Conn, request *http2.MetaHeadersFrame) {
	var head, out bytes.Buffer // writes to them do not fail
	fields, frames := hpack.NewEncoder(&head), http2.NewFramer(&out, nil)
	_ = fields.WriteField(hpack.HeaderField{Name: ":status", Value: strconv.Itoa(r.status)})
	_ = fields.WriteField(hpack.HeaderField{Name: "content-type", Value: "application/json"})
	headOnly := request.PseudoValue("method") == http.MethodHead
	_ = frames.WriteSettings()
	_ = frames.WriteHeaders(http2.HeadersFrameParam{StreamID: request.StreamID, BlockFragment: head.Bytes(), EndHeaders: true, EndStream: headOnly})
	if !headOnly {
		_ = frames.WriteData(request.StreamID, true, r.body())
	}
	_ = frames.WriteGoAway(request.StreamID, http2.ErrCodeNo, nil)
	sendLast(conn, out.Bytes())
}
