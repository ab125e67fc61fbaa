package jsondoc

import (
	"encoding/base64"
	"errors"
	"time"
	"unicode/utf8"

	"google.golang.org/grpc/codes"

	"github.com/kvasirdb/kvasir/client"
	"github.com/kvasirdb/kvasir/internal/core/partition"
	"github.com/kvasirdb/kvasir/internal/transport/kverror"
)

// Bytes is a key or a value. Bytes that are not UTF-8 are in base64, and the name then says so.
func Bytes(name string, b []byte) Object {
	if utf8.Valid(b) {
		return Object{name, string(b)}
	}
	return Object{name + "_base64", base64.StdEncoding.EncodeToString(b)}
}

// Expiry is when a record expires, or null if it never does.
func Expiry(at time.Time) *string {
	if at.IsZero() {
		return nil
	}
	return new(at.UTC().Format(time.RFC3339Nano))
}

// Receipt says which replicas an answer is based on.
func Receipt(r client.Receipt) Object {
	return Object{
		"version", r.Version.String(), "epoch", r.Epoch, "n", r.N, "needed", r.Needed, "acknowledged", r.Acknowledged,
		"strength", r.Strength.String(), "vnode", r.Vnode, "coordinator", r.Coordinator, "repaired", r.Repaired,
		"regions,omitempty", r.Regions, "strong_in,omitempty", r.StrongIn,
	}
}

// typedValue is a value, after its type if it is a label or looks like one. A label stays in the field value, because released clients
// take a row without that for an empty value.
func typedValue(kind string, value []byte) Object {
	if kind == "" && partition.MayBeLabel(value) {
		kind = partition.PlainType
	}
	if kind == "" {
		return Bytes("value", value)
	}
	return append(Object{"type", kind}, Bytes("value", value)...)
}

// Record is a record of a scan.
func Record(r client.Record, keysOnly bool) Object {
	d := Bytes("key", r.Key)
	if !keysOnly {
		d = append(d, typedValue(r.Type, r.Value)...)
	}
	return append(d, "version", r.Version.String(), "expires_at,omitempty", Expiry(r.ExpiresAt))
}

// Value is the result of a get.
func Value(key []byte, v client.Value) Object {
	r := client.Record{Key: key, Value: v.Value, Version: v.Receipt.Version, ExpiresAt: v.ExpiresAt}
	return append(Record(r, false), "receipt", Receipt(v.Receipt))
}

// Committed is the result of a transaction.
func Committed(ops []client.Operation, done client.Committed) Object {
	results := make([]Object, len(ops))
	for i, op := range ops {
		results[i] = append(Object{"operation", Verb(op)}, Bytes("key", op.Key)...)
		if op.Increment || op.Append {
			results[i] = append(results[i], "value", done.Numbers[i])
		}
	}
	return Object{"results", results, "receipt", Receipt(done.Receipt)}
}

// Verb is the name of an operation of a transaction.
func Verb(op client.Operation) string {
	switch {
	case op.Delete:
		return "delete"
	case op.Check:
		return "check"
	case op.Increment:
		return "incr"
	case op.Append:
		return "append"
	}
	return "put"
}

// Token is the position of a watch, as text.
func Token(token []byte) string { return base64.StdEncoding.EncodeToString(token) }

// Change is what a watch tells.
func Change(c client.Change) Object {
	at := time.UnixMilli(c.Time.UnixMilli()).UTC().Format(time.RFC3339Nano)
	switch c.Kind {
	case client.Listing, client.Listed:
		return Object{"kind", c.Kind.String(), "stalled,omitempty", c.Stalled}
	case client.Watermark:
		return Object{"kind", "watermark", "at", at, "token", Token(c.Token), "stalled,omitempty", c.Stalled}
	}
	d := append(Object{"kind", "put", "at", at}, Bytes("key", c.Key)...)
	if c.Kind == client.Deleted {
		d[1] = "del"
	} else if c.Kind == client.Expired {
		d[1] = "expired"
	} else if !c.WithoutValue {
		d = append(d, typedValue(c.Type, c.Value)...)
	}
	return append(d, "version", c.Version.String(), "expires_at,omitempty", Expiry(c.ExpiresAt), "late,omitempty", c.Late)
}

// Fault returns an error of the client library with the reason that users and audit logs are told. It returns other errors, and nil, as
// they are.
func Fault(err error) error {
	e, ofClient := errors.AsType[*client.Error](err)
	switch {
	case errors.Is(err, client.ErrOutcomeUnknown):
		return kverror.Errorf(codes.Unavailable, kverror.ReasonOutcomeUnknown, "%s", err)
	case errors.Is(err, client.ErrNotFound):
		return kverror.Errorf(codes.NotFound, kverror.ReasonKeyNotFound, "the key has no value")
	case ofClient:
		return &kverror.Error{Reason: e.Reason, Message: e.Message}
	}
	return err
}
