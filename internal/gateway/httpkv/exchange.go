package httpkv

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"io"
	"net/http"
	"net/url"
	"strconv"
	"time"

	"google.golang.org/grpc/codes"

	"github.com/kvasirdb/kvasir/client"
	"github.com/kvasirdb/kvasir/internal/gateway/jsondoc"
	"github.com/kvasirdb/kvasir/internal/transport/access"
	"github.com/kvasirdb/kvasir/internal/transport/budget"
	"github.com/kvasirdb/kvasir/internal/transport/kverror"
	"github.com/kvasirdb/kvasir/internal/transport/rpc"
	"github.com/kvasirdb/kvasir/internal/transport/slowlog"
	kvv1 "github.com/kvasirdb/kvasir/proto/kvasir/kv/v1"
)

const jsonType = "application/json"

// exchange is a request and its reply.
type exchange struct {
	*Server
	w    http.ResponseWriter
	r    *http.Request
	conn *conn
	// clockError is set if the clock of this node is off.
	clockError error

	// What route has found.
	op        *operation
	namespace string
	key       []byte
	query     url.Values
	// What admit has found.
	caller *access.Caller
	db     *client.Client
	// unsureOfNamespace is set if a write is identified only because this node does not know its namespace.
	unsureOfNamespace bool

	// parts has the times of the requests that were made for it.
	parts slowlog.Collector

	// status is 0 until the reply has begun.
	status int
	// memory counts its body, or the pages of a scan, in the budget.
	memory budget.Reservation
	// leave gives back the room of a large body, and cancel ends the context of the request. Both may be nil.
	leave, cancel func()
}

// allowed checks the right to a request, which call describes. done must be called with the outcome. The client library then acts
// for the node, which may do everything.
func (x *exchange) allowed(call *kvv1.SessionCall) (done func(error), err error) {
	var note func(error)
	if t := x.cfg.Topology(); !x.caller.Free(t) {
		note, err = x.caller.Begin(t, call)
	}
	began := time.Now()
	return func(err error) {
		if x.logIfSlow(call, time.Since(began), err); note != nil {
			note(jsondoc.Fault(err))
		}
	}, err
}

func (x *exchange) logIfSlow(call *kvv1.SessionCall, took time.Duration, err error) {
	t := x.cfg.Topology()
	ns := t.Namespace(x.namespace)
	if took < t.Settings.SlowRequest || ns == nil {
		return
	}
	e := slowlog.Entry{
		Ended: time.Now(), Took: took, Times: x.parts.Longest().Times, Namespace: ns.ID, Command: x.op.name, Key: x.key, Keys: min(len(x.key), 1),
		User: x.caller.Who().User, Address: x.r.RemoteAddr, Bytes: int(max(x.r.ContentLength, 0)), Aborted: errors.Is(err, context.DeadlineExceeded),
	}
	if ops := call.GetCommit().GetOperations(); len(ops) > 0 {
		e.Key, e.Keys = ops[0].GetKey(), len(ops)
	}
	if err != nil && !errors.Is(err, client.ErrNotFound) {
		e.Failure = describe(err).Reason
	}
	x.cfg.SlowLog.Add(e)
}

// mostJSONBytes is how many bytes a body in JSON may have. What its values may have is checked later.
func (x *exchange) mostJSONBytes() int {
	return 2*x.cfg.Topology().Settings.MaxBatchBytes + rpc.LargeBytes
}

// readBody reads a body of at most so many bytes. It waits for memory first, as it does at every port.
func (x *exchange) readBody(most int) ([]byte, error) {
	size := x.r.ContentLength // below 0 if the client does not say
	if size > int64(most) {
		return nil, errTooLarge(most)
	}
	var body bytes.Buffer
	// A body of unknown size is read in steps that grow.
	step := min(most, budget.SmallBytes/budget.Expansion)
	if size >= 0 {
		step = int(size)
	}
	for {
		if err := x.admitBody(step); err != nil {
			return nil, err
		}
		body.Grow(step + 1 + bytes.MinRead - body.Len())
		// It fails on a closed connection, and so does the read. Package http removes the deadline at the end of the body.
		_ = x.conn.SetReadDeadline(time.Now().Add(readTimeout + rpc.TransferTime(int64(step))))
		if _, err := body.ReadFrom(io.LimitReader(x.r.Body, int64(step+1-body.Len()))); err != nil {
			return nil, badRequest("body", "the body did not arrive whole, and nothing was written: %v", err)
		}
		if body.Len() <= step || step == most {
			break
		}
		step = min(8*step, most)
	}
	if body.Len() > most {
		return nil, errTooLarge(most)
	}
	return body.Bytes(), nil
}

// admitBody waits until a body of a size may be read.
func (x *exchange) admitBody(size int) (err error) {
	if err := x.memory.Resize(x.conn.ctx, budget.Expansion*size); err != nil {
		return err
	}
	if size <= rpc.LargeBytes {
		return nil
	}
	if x.leave != nil {
		x.leave()
	}
	x.leave, err = x.conn.transport.Receive(x.conn.ctx, size)
	return err
}

func errTooLarge(most int) error {
	return statusError{http.StatusRequestEntityTooLarge, badRequest("value",
		"the body has more than %d bytes, which is the limit: see the settings max_value_bytes and max_batch_bytes in kvctl config show", most).With("limit", most)}
}

// begin sends the head of the reply.
func (x *exchange) begin(status int, contentType string) {
	h := x.w.Header()
	h.Set("Content-Type", contentType)
	if x.clockError == nil {
		h.Set(clockHeader, strconv.FormatInt(x.cfg.Wall(), 10))
		if x.r.Header.Get(sinceHeader) != "" {
			h.Set(timestampHeader, strconv.FormatUint(uint64(x.cfg.Timestamp()), 10))
		}
	}
	x.status = status
	x.w.WriteHeader(status)
}

// send sends a whole reply. That of a read is refused if too many replies wait for their clients already.
func (x *exchange) send(status int, contentType string, body []byte) error {
	if !x.conn.transport.Reply(len(body), x.r.Method == http.MethodGet || x.op.name == "getall") {
		return errNoRoom()
	}
	defer x.conn.transport.Written(len(body))
	x.w.Header().Set("Content-Length", strconv.Itoa(len(body)))
	x.begin(status, contentType)
	_, _ = x.w.Write(body) // if the client has left, nobody can be told
	return nil
}

func errNoRoom() error {
	return kverror.Errorf(codes.ResourceExhausted, kverror.ReasonOverloaded, "too many replies wait for clients to read them").RetryIn(50 * time.Millisecond)
}

func (x *exchange) sendJSON(status int, doc jsondoc.Object) error {
	return x.send(status, jsonType, appendLine(nil, doc))
}

// appendLine appends a document as one line.
func appendLine(b []byte, doc any) []byte {
	out := bytes.NewBuffer(b)
	enc := json.NewEncoder(out)
	enc.SetEscapeHTML(false)
	if err := enc.Encode(doc); err != nil {
		panic(err) // documents have only texts and whole numbers
	}
	return out.Bytes()
}

// Bounds of the parameter timeout.
const (
	defaultTimeout = 5 * time.Second
	maxTimeout     = time.Minute
)

// within returns the context of a request. It does not end when the client leaves: a write that is cut short helps nobody.
func (x *exchange) within(timeout time.Duration) context.Context {
	if x.cancel != nil {
		x.cancel()
	}
	ctx, cancel := context.WithTimeout(slowlog.WithCollector(x.conn.ctx, &x.parts), min(timeout, maxTimeout))
	x.cancel = cancel
	return ctx
}
