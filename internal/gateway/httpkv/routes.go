package httpkv

import (
	"net/http"
	"net/url"
	"slices"
	"strings"

	"google.golang.org/grpc/codes"

	"github.com/kvasirdb/kvasir/internal/core/parse"
	"github.com/kvasirdb/kvasir/internal/transport/kverror"
)

// operation is a method of a path. docs/reference/openapi.yaml describes each one, and a test compares the two.
type operation struct {
	name, method string
	// path is what the path begins with, and shape what follows it.
	path  string
	shape shape
	// parameters are those of the query, besides the key.
	parameters []string
	// anybody is set if the client need not be known.
	anybody bool
	serve   func(*exchange) error
}

type shape uint8

const (
	nothing shape = iota
	aNamespace
	// aKey is a namespace and a key. The key may be the parameter key instead, because clients change paths that have . or .. in them.
	aKey
	aMethod
)

var operations = []*operation{
	{name: "get", method: http.MethodGet, path: "/v1/kv/", shape: aKey, parameters: []string{"r", "snapshot", "output", "timeout"}, serve: (*exchange).get},
	{name: "put", method: http.MethodPut, path: "/v1/kv/", shape: aKey, parameters: ofWrite("w", "ttl"), serve: (*exchange).put},
	{name: "delete", method: http.MethodDelete, path: "/v1/kv/", shape: aKey, parameters: ofWrite("w"), serve: (*exchange).delete},
	// Proxies repeat a PUT or DELETE whose reply they did not get, and the client then gets the answer to the repetition. They do not
	// repeat a POST.
	{name: "put", method: http.MethodPost, path: "/v1/put/", shape: aKey, parameters: ofWrite("w", "ttl"), serve: (*exchange).put},
	{name: "delete", method: http.MethodPost, path: "/v1/delete/", shape: aKey, parameters: ofWrite("w"), serve: (*exchange).delete},
	{name: "getall", method: http.MethodPost, path: "/v1/getall/", shape: aNamespace, parameters: []string{"snapshot", "timeout"}, serve: (*exchange).getAll},
	{name: "snapshot", method: http.MethodPost, path: "/v1/snapshot/", shape: aNamespace, parameters: []string{"snapshot", "keep", "timeout"}, serve: (*exchange).snapshot},
	{name: "ttl", method: http.MethodPost, path: "/v1/ttl/", shape: aKey, parameters: ofWrite("ttl", "w", "r"), serve: (*exchange).setTTL},
	{name: "incr", method: http.MethodPost, path: "/v1/incr/", shape: aKey, parameters: ofWrite("by", "ttl"), serve: (*exchange).increment},
	{name: "append", method: http.MethodPost, path: "/v1/append/", shape: aKey, parameters: ofWrite("ttl"), serve: (*exchange).append},
	{name: "transaction", method: http.MethodPost, path: "/v1/transaction/", shape: aNamespace, parameters: []string{"timeout"}, serve: (*exchange).transaction},
	{name: "scan", method: http.MethodGet, path: "/v1/scan/", shape: aNamespace, serve: (*exchange).scan,
		parameters: []string{"prefix", "start", "end", "limit", "keys_only", "reverse", "r", "snapshot", "timeout"}},
	{name: "watch", method: http.MethodGet, path: "/v1/watch/", shape: aNamespace, serve: (*exchange).watch,
		parameters: []string{"prefix", "start", "end", "keys_only", "from_start", "in_order", "expiries", "token"}},
	{name: "ready", method: http.MethodGet, path: "/v1/ready", anybody: true, serve: (*exchange).ready},
	// This is the check that HAProxy makes by default.
	{name: "ready", method: http.MethodOptions, path: "/", anybody: true, serve: (*exchange).ready},
	{name: "connect", method: http.MethodPost, path: connectPath, shape: aMethod, serve: (*exchange).connect},
}

// route finds the operation of a request, and its namespace and key. http.ServeMux cannot do that: it cleans paths, and would
// redirect a write of a//b/../c to the key a/c.
func (x *exchange) route() error {
	path, method := x.r.URL.EscapedPath(), x.r.Method
	if method == http.MethodHead {
		method = http.MethodGet
	}
	var others []string
	for _, op := range operations {
		switch rest, found := strings.CutPrefix(path, op.path); {
		case !found || op.shape == nothing && rest != "":
		case op.method != method:
			others = append(others, op.method)
		default:
			x.op = op
			return x.readTarget(rest)
		}
	}
	if others == nil || path == "/" {
		return kverror.Errorf(codes.NotFound, kverror.ReasonUnknownOperation, "there is no such path: a key is at /v1/kv/NAMESPACE/KEY, as in /v1/kv/default/greeting")
	}
	x.w.Header().Set("Allow", strings.Join(others, ", "))
	return statusError{http.StatusMethodNotAllowed, kverror.Errorf(codes.InvalidArgument, kverror.ReasonUnknownOperation,
		"this path does not have the method %.20s: use %s, as in curl -X %s", method, strings.Join(others, " or "), others[len(others)/2])}
}

// readTarget reads the query, and the rest of the path after that of the operation.
func (x *exchange) readTarget(rest string) (err error) {
	if x.query, err = url.ParseQuery(x.r.URL.RawQuery); err != nil {
		return badRequest("query", "the query cannot be read: %v; write %% as %%25 and ; as %%3B", err)
	}
	for name, values := range x.query {
		known := slices.Contains(x.op.parameters, name) || name == "key" && x.op.shape == aKey
		switch near := parse.Nearest(name[:min(len(name), 32)], x.op.parameters); {
		case !known && near != "":
			return badRequest(name, "unknown parameter %.32q: did you mean %s?", name, near)
		case !known:
			return badRequest(name, "unknown parameter %.32q: this operation has %q; in a key, write ? as %%3F", name, x.op.parameters)
		case len(values) > 1:
			return badRequest(name, "the parameter %s is given %d times: want it once", name, len(values))
		}
	}
	if x.op.shape == nothing || x.op.shape == aMethod {
		return nil
	}
	namespace, key, _ := strings.Cut(rest, "/")
	x.namespace, _ = url.PathUnescape(namespace) // EscapedPath returns only valid escapes
	key, _ = url.PathUnescape(key)
	switch {
	case namespace == "":
		return badRequest("namespace", "the path has no namespace: want %sNAMESPACE, as in %[1]sdefault", x.op.path)
	case x.op.shape == aNamespace && key != "":
		return badRequest("namespace", "the path continues after the namespace: want %sNAMESPACE, and keys as parameters or in the body", x.op.path)
	case x.op.shape == aNamespace:
	case key != "" && x.query.Has("key"):
		return badRequest("key", "the key is in the path and in the parameter key: want one of the two")
	case key == "" && x.query.Get("key") == "":
		return badRequest("key", "the path has a namespace and no key: want %sNAMESPACE/KEY, as in %[1]sdefault/greeting", x.op.path)
	default:
		x.key = []byte(key + x.query.Get("key"))
	}
	return nil
}
