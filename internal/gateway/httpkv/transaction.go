package httpkv

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net/http"
	"strconv"
	"strings"
	"unicode/utf8"

	"github.com/kvasirdb/kvasir/client"
	"github.com/kvasirdb/kvasir/internal/core/txn"
	"github.com/kvasirdb/kvasir/internal/gateway/jsondoc"
	"github.com/kvasirdb/kvasir/internal/transport/rpc"
	kvv1 "github.com/kvasirdb/kvasir/proto/kvasir/kv/v1"
)

// keyFields name a key.
type keyFields struct {
	Key       *string `json:"key"`
	KeyBase64 []byte  `json:"key_base64"`
}

func (f keyFields) key() ([]byte, error) {
	switch {
	case (f.Key == nil) == (f.KeyBase64 == nil):
		return nil, errors.New("want key or key_base64")
	case f.Key != nil:
		return []byte(*f.Key), nil
	}
	return f.KeyBase64, nil
}

// step is an operation of a transaction, as clients write it.
type step struct {
	keyFields
	conditionFields
	Operation   string  `json:"operation"`
	Value       *string `json:"value"`
	ValueBase64 []byte  `json:"value_base64"`
	TTL         *string `json:"ttl"`
	// By stays as it came. null comes from a number that a program lacks, and must not mean the default.
	By json.RawMessage `json:"by"`
}

func (x *exchange) transaction() error {
	body, err := x.readBody(x.mostJSONBytes())
	if err != nil {
		return err
	}
	ops, err := parseTransaction(body)
	if err != nil {
		return err
	}
	a, err := x.readWriteArguments()
	if err != nil {
		return err
	}
	commit := &kvv1.CommitRequest{Namespace: x.namespace}
	for _, op := range ops {
		commit.Operations = append(commit.Operations, &kvv1.BatchOperation{Key: op.Key, Value: op.Value, Delete: op.Delete, Check: op.Check})
	}
	call := &kvv1.SessionCall{Request: &kvv1.SessionCall_Commit{Commit: commit}}
	return x.write(a, call, func(ctx context.Context) (client.Receipt, jsondoc.Object, error) {
		done, err := x.db.Commit(ctx, ops, a.options...)
		if err != nil {
			return client.Receipt{}, nil, err
		}
		return done.Receipt, jsondoc.Committed(ops, done), nil
	})
}

// getAll sends the records of several keys as they were at one moment.
func (x *exchange) getAll() error {
	body, err := x.readBody(rpc.LargeBytes)
	if err != nil {
		return err
	}
	keys, err := parseList(body, txn.MaxKeys, `[{"key":"a"},{"key":"b"}]`, keyFields.key)
	if err != nil {
		return err
	}
	a, err := x.readArguments()
	if err != nil {
		return err
	}
	done, err := x.allowed(&kvv1.SessionCall{Request: &kvv1.SessionCall_GetAll{GetAll: &kvv1.GetAllRequest{Namespace: x.namespace, Keys: keys}}})
	if err != nil {
		return err
	}
	values, err := x.db.GetAll(x.within(a.timeout), keys, a.options...)
	if done(err); err != nil {
		return err
	}
	records := make([]any, len(values))
	for i, v := range values {
		if v.Value != nil {
			records[i] = jsondoc.Record(client.Record{Key: keys[i], Value: v.Value, Version: v.Receipt.Version, ExpiresAt: v.ExpiresAt}, false)
		}
	}
	return x.sendJSON(http.StatusOK, jsondoc.Object{"records", records})
}

// maxSteps allows a check and a write of each key.
const maxSteps = 2 * txn.MaxKeys

// parseTransaction reads a list of operations.
func parseTransaction(body []byte) ([]client.Operation, error) {
	return parseList(body, maxSteps, `[{"operation":"put","key":"k","value":"v"}]`, step.operation)
}

// parseList reads a list of objects, and converts them. It reads one at a time, since millions of empty ones would fit into a body.
func parseList[In, Out any](body []byte, most int, example string, convert func(In) (Out, error)) (list []Out, _ error) {
	if !utf8.Valid(body) { // package json would replace the bytes
		return nil, badRequest("body", "the body is not UTF-8: write other bytes as key_base64 and value_base64")
	}
	in := json.NewDecoder(bytes.NewReader(body))
	in.DisallowUnknownFields()
	if first, _ := in.Token(); first != json.Delim('[') {
		return nil, badRequest("body", "the body must be a list in JSON, such as %s", example)
	}
	for in.More() {
		if len(list) == most {
			return nil, badRequest("operations", "a request can have %d keys", txn.MaxKeys).With("limit", txn.MaxKeys)
		}
		var object In
		var converted Out
		err := in.Decode(&object)
		if e, ok := errors.AsType[*json.UnmarshalTypeError](err); ok {
			err = fmt.Errorf("unexpected %s: an operation is an object, its fields by, if_at_least and if_at_most are whole numbers, and all others are strings", e.Value)
		}
		if err == nil {
			converted, err = convert(object)
		}
		if err != nil {
			cause := strings.Replace(strings.TrimPrefix(err.Error(), "json: "), `field "condition"`, `field "condition": it is called "if"`, 1)
			return nil, badRequest("operations", "operation %d: %.200s", len(list), cause).With("operation", len(list))
		}
		list = append(list, converted)
	}
	if _, err := in.Token(); err != nil {
		return nil, badRequest("body", "the list of operations does not end with ]")
	}
	if _, err := in.Token(); err != io.EOF {
		return nil, badRequest("body", "the body continues after the list of operations")
	}
	return list, nil
}

func (s step) operation() (op client.Operation, err error) {
	op = client.Operation{
		Value:  s.ValueBase64,
		Delete: s.Operation == "delete", Check: s.Operation == "check", Increment: s.Operation == "incr", Append: s.Operation == "append",
	}
	writes := !op.Delete && !op.Check
	switch hasValue := s.Value != nil || s.ValueBase64 != nil; {
	case jsondoc.Verb(op) != s.Operation:
		return op, errors.New("operation must be put, delete, incr, append or check")
	case s.Value != nil && s.ValueBase64 != nil, hasValue != (writes && !op.Increment):
		return op, errors.New("put and append need value or value_base64, and the others have neither")
	case s.By != nil && !op.Increment:
		return op, errors.New("only incr has by")
	case s.TTL != nil && !writes:
		return op, errors.New("delete and check have no ttl")
	}
	if op.Key, err = s.key(); err != nil {
		return op, err
	}
	if s.Value != nil {
		op.Value = []byte(*s.Value)
	}
	if s.By != nil {
		if op.By, err = strconv.ParseInt(string(s.By), 10, 64); err != nil {
			return op, errors.New("by must be a whole number of at most 64 bits")
		}
	} else if op.Increment {
		op.By = 1
	}
	if s.TTL != nil {
		if op.TTL, err = parseTTL(*s.TTL); err != nil {
			return op, err
		}
	}
	op.If, err = s.condition()
	return op, err
}
