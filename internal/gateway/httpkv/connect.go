package httpkv

import (
	"cmp"
	"compress/gzip"
	"encoding/base64"
	"mime"
	"net/http"
	"path"
	"slices"
	"strconv"
	"strings"
	"time"

	"google.golang.org/genproto/googleapis/rpc/code"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/metadata"
	"google.golang.org/protobuf/encoding/protojson"
	"google.golang.org/protobuf/proto"

	"github.com/kvasirdb/kvasir/internal/gateway/jsondoc"
	"github.com/kvasirdb/kvasir/internal/transport/kverror"
	"github.com/kvasirdb/kvasir/internal/transport/secure"
	"github.com/kvasirdb/kvasir/internal/transport/slowlog"
	kvv1 "github.com/kvasirdb/kvasir/proto/kvasir/kv/v1"
)

// This file serves the unary calls of KVService by the Connect protocol (https://connectrpc.com/docs/protocol). They take the way
// of calls by gRPC, through the guard to the coordinator of this node, and not that of the client library.

const connectPath = "/kvasir.kv.v1.KVService/"

type codec struct {
	marshal   func(proto.Message) ([]byte, error)
	unmarshal func([]byte, proto.Message) error
}

var codecs = map[string]codec{jsonType: {protojson.Marshal, protojson.Unmarshal}, "application/proto": {proto.Marshal, proto.Unmarshal}}

// maxConnectBytes bounds a message. It is less than gRPC allows, because a body of empty operations takes fifty times its size once
// it is read.
func (x *exchange) maxConnectBytes() int { return 2*x.cfg.Topology().Settings.MaxValueBytes + 64<<10 }

func (x *exchange) connect() error {
	methods := kvv1.KVService_ServiceDesc.Methods
	i := slices.IndexFunc(methods, func(m grpc.MethodDesc) bool { return connectPath+m.MethodName == x.r.URL.Path })
	if i < 0 {
		return kverror.Errorf(codes.Unimplemented, kverror.ReasonUnknownOperation, "KVService has no unary method of this name")
	}
	for _, name := range []string{"If-Match", "If-None-Match", startByHeader, sinceHeader, againHeader, requestIDHeader, idempotencyHeader} {
		if reads := strings.HasPrefix(methods[i].MethodName, "Get") || methods[i].MethodName == "Scan"; !reads && x.r.Header.Get(name) != "" {
			return badRequest(name, "a call by Connect cannot have the header %s: use the fields condition and attempt of its message", name)
		}
	}
	contentType, _, _ := mime.ParseMediaType(x.r.Header.Get("Content-Type")) // empty if it cannot be read
	in, known := codecs[contentType]
	if !known {
		return statusError{http.StatusUnsupportedMediaType, badRequest("Content-Type", "want Content-Type: application/json or application/proto")}
	}
	if err := x.decompressBody(); err != nil {
		return err
	}
	timeout := defaultTimeout
	if text := x.r.Header.Get("Connect-Timeout-Ms"); text != "" {
		millis, err := strconv.ParseUint(text, 10, 40)
		if err != nil {
			return badRequest("Connect-Timeout-Ms", "Connect-Timeout-Ms %.32q: want a number of milliseconds", text)
		}
		timeout = time.Duration(millis) * time.Millisecond
	}
	body, err := x.readBody(x.maxConnectBytes())
	if err != nil {
		return err
	}
	ctx := slowlog.WithCollector(x.within(timeout), nil) // the coordinator knows who asks, and logs it
	if x.conn.authorization != "" {
		ctx = metadata.NewIncomingContext(ctx, metadata.Pairs(secure.MDAuthorization, x.conn.authorization))
	}
	response, err := methods[i].Handler(x.cfg.Service, ctx, func(request any) error {
		if err := in.unmarshal(body, request.(proto.Message)); err != nil {
			// That includes unknown fields in JSON: a misspelt condition must not be dropped.
			return badRequest("body", "the message cannot be read, in which keys and values are in base64: %.200s", err)
		}
		return nil
	}, x.cfg.Guard.Unary)
	if err != nil {
		return err
	}
	if body, err = in.marshal(response.(proto.Message)); err != nil {
		return err
	}
	return x.send(http.StatusOK, contentType, body)
}

// decompressBody makes readBody return the message of a compressed request. Its bounds then hold for the message, whose size nobody knows
// beforehand.
func (x *exchange) decompressBody() error {
	switch x.r.Header.Get("Content-Encoding") {
	case "", "identity":
		return nil
	case "gzip":
		if x.r.ContentLength == 0 { // the protocol does not compress an empty message
			return nil
		}
		message, err := gzip.NewReader(http.MaxBytesReader(x.w, x.r.Body, int64(x.maxConnectBytes())))
		if err != nil {
			return badRequest("body", "the body is not compressed by gzip, as Content-Encoding says: %v", err)
		}
		x.r = x.r.WithContext(x.r.Context()) // a copy: package http reads the rest of the original body
		x.r.Body, x.r.ContentLength = message, -1
		return nil
	}
	x.w.Header().Set("Accept-Encoding", "gzip")
	return kverror.Errorf(codes.Unimplemented, kverror.ReasonBadRequest, "this Content-Encoding is not supported: want gzip or identity")
}

// connectStatus has the statuses that the protocol prescribes. All other codes have 500.
var connectStatus = map[codes.Code]int{
	codes.Canceled: 499, codes.InvalidArgument: 400, codes.DeadlineExceeded: 504, codes.NotFound: 404, codes.AlreadyExists: 409,
	codes.PermissionDenied: 403, codes.ResourceExhausted: 429, codes.FailedPrecondition: 400, codes.Aborted: 409, codes.OutOfRange: 400,
	codes.Unimplemented: 501, codes.Unavailable: 503, codes.Unauthenticated: 401,
}

// failConnect sends an error in the form of the protocol, with the reason beside it for people and scripts.
func (x *exchange) failConnect(err error) {
	e := kverror.AsError(err)
	var details []jsondoc.Object
	for _, d := range e.GRPCStatus().Proto().GetDetails() {
		details = append(details, jsondoc.Object{"type", path.Base(d.GetTypeUrl()), "value", base64.RawStdEncoding.EncodeToString(d.GetValue())})
	}
	name := strings.Replace(strings.ToLower(code.Code(e.Code).String()), "cancelled", "canceled", 1)
	status := cmp.Or(connectStatus[e.Code], http.StatusInternalServerError)
	if own, ok := err.(statusError); ok {
		status = own.status
	}
	_ = x.sendJSON(status, jsondoc.Object{"code", name, "reason", e.Reason, "message", e.Message, "details", details}) // as in fail
}
