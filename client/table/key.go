package table

import (
	"fmt"
	"reflect"
	"time"
)

// Key has the parts of a key, most significant first. A part is a string, a []byte, an integer, a bool or a time.Time, or has one of
// these as its underlying type. Keys sort by their parts, and strings by their bytes.
type Key []any

// A stored key is readable, and sorts like its parts. For that, a part ends with a byte that is lower than all bytes within a part:
// otherwise "a-b" would sort before "a". A part has bytes up to the escape byte in hexadecimal.
const (
	// endOfIndexKey is between the index key and the primary key in an entry of an index that is not unique.
	endOfIndexKey = '!'
	endOfPart     = '#'
	escape        = '$'
)

// timeLayout has a fixed length for the years 0 to 9999.
const timeLayout = "2006-01-02T15:04:05.000000000Z"

// appendTo appends the stored form of the key.
func (k Key) appendTo(stored []byte) ([]byte, error) {
	for _, part := range k {
		text, err := textOf(part)
		if err != nil {
			return nil, err
		}
		for _, b := range []byte(text) {
			if b <= escape {
				stored = fmt.Appendf(stored, "%c%02X", escape, b)
			} else {
				stored = append(stored, b)
			}
		}
		stored = append(stored, endOfPart)
	}
	return stored, nil
}

// textOf returns a text that sorts like the part. All types of integers have the same text for the same number.
func textOf(part any) (string, error) {
	if at, isTime := part.(time.Time); isTime {
		if year := at.UTC().Year(); year < 0 || year > 9999 {
			return "", invalid("a time in a key must be in the years 0 to 9999, and this one is in %d", year)
		}
		return at.UTC().Format(timeLayout), nil
	}
	switch v := reflect.ValueOf(part); {
	case v.Kind() == reflect.String:
		return v.String(), nil
	case v.Kind() == reflect.Slice && v.Type().Elem().Kind() == reflect.Uint8:
		return string(v.Bytes()), nil
	case v.Kind() == reflect.Bool:
		return fmt.Sprint(v.Bool()), nil
	case v.CanUint():
		return fmt.Sprintf("%020d", v.Uint()), nil
	case v.CanInt() && v.Int() >= 0:
		return fmt.Sprintf("%020d", v.Int()), nil
	case v.CanInt(): // in two's complement, negative numbers keep their order
		return fmt.Sprintf("-%020d", uint64(v.Int())), nil
	}
	return "", invalid("a key has a part of the type %T: convert it to a string, a []byte, an integer, a bool or a time.Time", part)
}

func (t *Table[V]) recordPrefix() []byte { return fmt.Appendf(nil, "%s%c", t.schema.Name, endOfPart) }

func (t *Table[V]) entryPrefix(index string) []byte {
	return fmt.Appendf(nil, "%s.%s%c", t.schema.Name, index, endOfPart)
}

func (t *Table[V]) catalogKey(number int) []byte {
	return fmt.Appendf(nil, "%s:catalog%c%02d%[2]c", t.schema.Name, endOfPart, number)
}

// recordKey returns the key under which the record with a primary key is stored.
func (t *Table[V]) recordKey(key Key) ([]byte, error) {
	if len(key) == 0 {
		return nil, invalid("a primary key of table %s has no parts", t.schema.Name)
	}
	return key.appendTo(t.recordPrefix())
}

// entryKey returns the key of the entry that a row has in an index, or nil.
func (t *Table[V]) entryKey(index Index[V], r row[V]) ([]byte, error) {
	if r.value == nil {
		return nil, nil
	}
	key := index.Key(r.record)
	if len(key) == 0 {
		return nil, nil
	}
	stored, err := key.appendTo(t.entryPrefix(index.Name))
	if err != nil || index.Unique {
		return stored, err
	}
	primary := r.key[len(t.recordPrefix()):]
	return append(append(stored, endOfIndexKey), primary...), nil
}
