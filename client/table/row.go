package table

import (
	"bytes"
	"encoding/json"
	"fmt"
	"time"

	"google.golang.org/protobuf/proto"

	"github.com/kvasirdb/kvasir/client"
)

// row is a record together with its stored form.
type row[V any] struct {
	key []byte
	// value is nil if the key has no record.
	value     []byte
	record    V
	expiresAt time.Time
}

// rowOf returns the row that a read of a key has found.
func rowOf[V any](key []byte, found client.Value) (r row[V], err error) {
	r = row[V]{key: key, value: found.Value, expiresAt: found.ExpiresAt}
	if r.value != nil {
		r.record, err = decode[V](key, r.value)
	}
	return r, err
}

// newRow returns the row that stores a record. Its record is the one that a read will return, so that a later write computes the same
// entries from it, even if the encoding drops or changes a field.
func (t *Table[V]) newRow(record V) (r row[V], err error) {
	if r.key, err = t.recordKey(t.schema.Key(record)); err != nil {
		return r, err
	}
	value, err := encode(record)
	if err != nil {
		return r, invalid("a record of table %s cannot be encoded: %v", t.schema.Name, err)
	}
	if r, err = rowOf[V](r.key, client.Value{Value: value}); err != nil {
		return r, err
	}
	keyAsRead, err := t.recordKey(t.schema.Key(r.record))
	if err != nil || !bytes.Equal(keyAsRead, r.key) {
		return r, invalid("the record %q has another key after it was encoded: export the fields of the key, and use []byte for bytes that are no UTF-8", r.key)
	}
	return r, nil
}

// encode returns the stored form of a record. It is never nil.
func encode[V any](record V) ([]byte, error) {
	if message, isProtobuf := any(record).(proto.Message); isProtobuf {
		return proto.MarshalOptions{}.MarshalAppend([]byte{}, message)
	}
	return json.Marshal(record)
}

func decode[V any](key, value []byte) (record V, err error) {
	if none, isProtobuf := any(record).(proto.Message); isProtobuf {
		message := none.ProtoReflect().New().Interface()
		record, err = message.(V), proto.Unmarshal(value, message)
	} else {
		err = json.Unmarshal(value, &record)
	}
	if err != nil {
		return record, fmt.Errorf("the value of the key %q is no %T: %w", key, record, err)
	}
	return record, nil
}
