package httpkv

import (
	"cmp"
	"context"
	"errors"
	"net/http"
	"strconv"
	"strings"

	"github.com/kvasirdb/kvasir/client"
	"github.com/kvasirdb/kvasir/internal/gateway/jsondoc"
	"github.com/kvasirdb/kvasir/internal/transport/kverror"
	kvv1 "github.com/kvasirdb/kvasir/proto/kvasir/kv/v1"
)

func (x *exchange) get() error {
	a, err := x.readArguments()
	if err != nil {
		return err
	}
	// The header Accept does not choose: many libraries ask for JSON by default, and their users want the JSON that they stored.
	output := cmp.Or(x.query.Get("output"), "value")
	if output != "value" && output != "json" {
		return badRequest("output", "output %.32q: want value or json", output)
	}
	done, err := x.allowed(&kvv1.SessionCall{Request: &kvv1.SessionCall_Get{Get: &kvv1.GetRequest{Namespace: x.namespace, Key: x.key}}})
	if err != nil {
		return err
	}
	if err := x.memory.Resize(x.conn.ctx, 2*x.sizes.Expected(x.namespace, x.key)); err != nil {
		done(err)
		return err
	}
	v, err := x.db.Get(x.within(a.timeout), x.key, a.options...)
	if err == nil {
		x.sizes.Note(x.namespace, x.key, len(v.Value))
	}
	if errors.Is(err, client.ErrNotFound) {
		done(nil)
		return err
	}
	if done(err); err != nil {
		return err
	}
	tag := x.setTag(v.Receipt.Version)
	if at := jsondoc.Expiry(v.ExpiresAt); at != nil {
		x.w.Header().Set("Kvasir-Expires-At", *at)
	}
	match, noneMatch := x.r.Header.Values("If-Match"), x.r.Header.Values("If-None-Match")
	switch {
	case match != nil && !hasTag(match, tag):
		return &client.Error{
			Reason: kverror.ReasonConditionFailed, Message: "get refused: the key has version " + v.Receipt.Version.String(),
			Present: &client.Record{Value: v.Value, Version: v.Receipt.Version, ExpiresAt: v.ExpiresAt},
		}
	case hasTag(noneMatch, "*"), output == "value" && hasTag(noneMatch, tag): // the document may have another expiry under the same version
		x.begin(http.StatusNotModified, "")
		return nil
	case output == "json":
		return x.sendJSON(http.StatusOK, jsondoc.Value(x.key, v))
	}
	return x.send(http.StatusOK, "application/octet-stream", v.Value)
}

// hasTag reports whether the values of a header have an entity tag, or *. Tags may be weak, or lack their quotes, as those of writes.
func hasTag(values []string, tag string) bool {
	for given := range strings.SplitSeq(strings.Join(values, ","), ",") {
		if given = strings.TrimSpace(given); given == "*" || versionOfTag(given) == versionOfTag(tag) {
			return true
		}
	}
	return false
}

func (x *exchange) setTag(v client.Version) string {
	tag := `"` + v.String() + `"`
	x.w.Header().Set("ETag", tag)
	return tag
}

// write checks the right to a write that call describes, executes it, and sends its document.
func (x *exchange) write(a arguments, call *kvv1.SessionCall, do func(context.Context) (client.Receipt, jsondoc.Object, error)) error {
	done, err := x.allowed(call)
	if err != nil {
		return err
	}
	receipt, doc, err := do(x.within(a.timeout))
	if done(err); err != nil {
		return x.warnOfRepetition(x.retriable(err))
	}
	x.setTag(receipt.Version)
	return x.sendJSON(http.StatusOK, doc)
}

func withReceipt(r client.Receipt, err error) (client.Receipt, jsondoc.Object, error) {
	return r, jsondoc.Receipt(r), err
}

func withNumber(n client.Number, err error) (client.Receipt, jsondoc.Object, error) {
	return n.Receipt, jsondoc.Object{"value", n.Value, "receipt", jsondoc.Receipt(n.Receipt)}, err
}

// readValue reads a write whose body is a value.
func (x *exchange) readValue() (value []byte, a arguments, err error) {
	if encoding := x.r.Header.Get("Content-Encoding"); encoding != "" && encoding != "identity" || x.r.Header.Get("Content-Range") != "" {
		return nil, a, badRequest("body", "the body is stored as it is, so it cannot have a Content-Encoding or a Content-Range")
	}
	t := x.cfg.Topology()
	if value, err = x.readBody(t.Settings.ValueBytes(t.Namespace(x.namespace))); err == nil {
		a, err = x.readWriteArguments()
	}
	return value, a, err
}

// readWithoutBody reads a write that takes no body. One that is there anyway means something to its client.
func (x *exchange) readWithoutBody() (arguments, error) {
	if _, err := x.readBody(0); err != nil {
		return arguments{}, badRequest("body", "this operation takes no body: it has the parameters %q", x.op.parameters)
	}
	return x.readWriteArguments()
}

func (x *exchange) put() error {
	value, a, err := x.readValue()
	if err != nil {
		return err
	}
	call := &kvv1.SessionCall_Put{Put: &kvv1.PutRequest{Namespace: x.namespace, Key: x.key, Value: value, Condition: a.condition}}
	return x.write(a, &kvv1.SessionCall{Request: call}, func(ctx context.Context) (client.Receipt, jsondoc.Object, error) {
		return withReceipt(x.db.Put(ctx, x.key, value, a.options...))
	})
}

func (x *exchange) delete() error {
	a, err := x.readWithoutBody()
	if err != nil {
		return err
	}
	call := &kvv1.SessionCall_Delete{Delete: &kvv1.DeleteRequest{Namespace: x.namespace, Key: x.key, Condition: a.condition}}
	return x.write(a, &kvv1.SessionCall{Request: call}, func(ctx context.Context) (client.Receipt, jsondoc.Object, error) {
		return withReceipt(x.db.Delete(ctx, x.key, a.options...))
	})
}

func (x *exchange) setTTL() error {
	a, err := x.readWithoutBody()
	if err != nil {
		return err
	}
	if a.ttl == 0 {
		return badRequest("ttl", "the parameter ttl is missing: want a time such as ttl=30s, or ttl=never")
	}
	call := &kvv1.SessionCall_SetTtl{SetTtl: &kvv1.SetTTLRequest{Namespace: x.namespace, Key: x.key, Condition: a.condition}}
	return x.write(a, &kvv1.SessionCall{Request: call}, func(ctx context.Context) (client.Receipt, jsondoc.Object, error) {
		return withReceipt(x.db.SetTTL(ctx, x.key, a.ttl, a.options...))
	})
}

func (x *exchange) increment() error {
	a, err := x.readWithoutBody()
	if err != nil {
		return err
	}
	by := int64(1)
	if x.query.Has("by") {
		// A + in a query is a space.
		if by, err = strconv.ParseInt(strings.TrimSpace(x.query.Get("by")), 10, 64); err != nil {
			return badRequest("by", "by %.32q: want a whole number of at most 64 bits", x.query.Get("by"))
		}
	}
	call := &kvv1.SessionCall_Increment{Increment: &kvv1.IncrementRequest{Namespace: x.namespace, Key: x.key, By: by}}
	return x.write(a, &kvv1.SessionCall{Request: call}, func(ctx context.Context) (client.Receipt, jsondoc.Object, error) {
		return withNumber(x.db.Increment(ctx, x.key, by, a.options...))
	})
}

func (x *exchange) append() error {
	suffix, a, err := x.readValue()
	if err != nil {
		return err
	}
	call := &kvv1.SessionCall_Append{Append: &kvv1.AppendRequest{Namespace: x.namespace, Key: x.key, Suffix: suffix}}
	return x.write(a, &kvv1.SessionCall{Request: call}, func(ctx context.Context) (client.Receipt, jsondoc.Object, error) {
		return withNumber(x.db.Append(ctx, x.key, suffix, a.options...))
	})
}
