package rows

import (
	"bytes"
	"encoding/json"
	"fmt"
	"strconv"
	"strings"
	"time"

	"github.com/tidwall/gjson"
)

// attributeTypes are the types of DynamoDB, with the JSON type of their values in a file.
var attributeTypes = map[string]func(gjson.Result) bool{
	"S": isString, "N": isString, "B": isString, "SS": gjson.Result.IsArray, "NS": gjson.Result.IsArray, "BS": gjson.Result.IsArray,
	"L": gjson.Result.IsArray, "M": gjson.Result.IsObject, "BOOL": gjson.Result.IsBool, "NULL": gjson.Result.IsBool,
}

func isString(v gjson.Result) bool { return v.Type == gjson.String }

// attribute splits {"N":"12"} into the type and the value.
func attribute(v gjson.Result) (kind string, value gjson.Result, err error) {
	fields := 0
	if v.IsObject() {
		v.ForEach(func(name, inner gjson.Result) bool {
			fields++
			kind, value = name.Str, inner
			return fields == 1
		})
	}
	if fits := attributeTypes[kind]; fields != 1 || fits == nil || !fits(value) {
		return "", value, fmt.Errorf("%s is not a DynamoDB value", shortJSON([]byte(v.Raw)))
	}
	return kind, value, nil
}

// isItem reports whether an object has only attributes of DynamoDB.
func isItem(object json.RawMessage) bool {
	fields, err := readObject(object)
	for _, raw := range fields {
		if _, _, aerr := attribute(gjson.ParseBytes(raw)); aerr != nil {
			return false
		}
	}
	return err == nil && len(fields) > 0
}

// appendAttribute appends a value of DynamoDB as JSON without its type. Numbers keep their digits, of which there can
// be 38. Bytes stay in base64.
func appendAttribute(dst []byte, v gjson.Result) ([]byte, error) {
	kind, value, err := attribute(v)
	if err != nil {
		return dst, err
	}
	switch kind {
	case "S", "B":
		return appendString(dst, value.Str), nil
	case "N":
		return appendNumber(dst, value)
	case "NULL":
		return append(dst, "null"...), nil
	case "BOOL":
		return append(dst, value.Raw...), nil
	}
	return appendValues(dst, kind, value)
}

// appendValues appends a map, a list or a set.
func appendValues(dst []byte, kind string, value gjson.Result) (_ []byte, err error) {
	ends := "[]"
	if kind == "M" {
		ends = "{}"
	}
	dst = append(dst, ends[0])
	first := true
	value.ForEach(func(name, inner gjson.Result) bool {
		if !first {
			dst = append(dst, ',')
		}
		first = false
		switch kind {
		case "M":
			dst = append(appendString(dst, name.Str), ':')
			dst, err = appendAttribute(dst, inner)
		case "L":
			dst, err = appendAttribute(dst, inner)
		case "NS":
			dst, err = appendNumber(dst, inner)
		default:
			if !isString(inner) {
				err = fmt.Errorf("%s is not a string", shortJSON([]byte(inner.Raw)))
			}
			dst = appendString(dst, inner.Str)
		}
		return err == nil
	})
	return append(dst, ends[1]), err
}

func appendNumber(dst []byte, v gjson.Result) ([]byte, error) {
	if !isString(v) || v.Str == "" || v.Str[0] != '-' && (v.Str[0] < '0' || v.Str[0] > '9') || !json.Valid([]byte(v.Str)) {
		return dst, fmt.Errorf("%s is not a number", shortJSON([]byte(v.Raw)))
	}
	return append(dst, v.Str...), nil
}

// attributeOf returns an attribute of an item, or a result that does not exist.
func attributeOf(item gjson.Result, name string) (found gjson.Result) {
	item.ForEach(func(n, v gjson.Result) bool {
		if n.Str == name {
			found = v
		}
		return !found.Exists()
	})
	return found
}

func attributeNames(item gjson.Result) string {
	fields := map[string]json.RawMessage{}
	item.ForEach(func(name, _ gjson.Result) bool {
		fields[name.Str] = nil
		return true
	})
	return fieldNames(fields)
}

// plainAttribute returns an attribute as a key or a value of its own: a text and bytes as they are, and anything else
// as JSON.
func plainAttribute(item gjson.Result, name string) (kind string, out []byte, err error) {
	v := attributeOf(item, name)
	if !v.Exists() {
		return "", nil, fmt.Errorf("the item has no attribute %q: it has %s", name, attributeNames(item))
	}
	kind, value, err := attribute(v)
	if err != nil {
		return "", nil, err
	}
	switch kind {
	case "S":
		out = []byte(value.Str)
	case "B":
		out, err = fromBase64("attribute "+name, value.Str)
	default:
		out, err = appendAttribute(nil, v)
	}
	return kind, out, err
}

// item reads an item of DynamoDB, which is valid JSON.
func (r *Foreign) item(raw json.RawMessage) (rec Record, err error) {
	f, item := r.fields, gjson.ParseBytes(raw)
	if !item.IsObject() {
		return rec, fmt.Errorf("%s is not a DynamoDB item", shortJSON(raw))
	}
	if f.Key == "" {
		return rec, Ambiguous("the items of DynamoDB do not say which attribute is the key: name it with --key-field, or both parts of the key as in --key-field PARTITION,SORT (the first item has %s)", attributeNames(item))
	}
	parts := []string{f.Key}
	if strings.Contains(f.Key, ",") && !attributeOf(item, f.Key).Exists() {
		parts = strings.Split(f.Key, ",")
	}
	for i, name := range parts {
		kind, part, err := plainAttribute(item, name)
		if err != nil {
			return rec, err
		}
		if kind != "S" && kind != "N" && kind != "B" {
			return rec, fmt.Errorf("attribute %q is not a string, a number or bytes, so it cannot be a key", name)
		}
		if i > 0 {
			rec.Key = append(rec.Key, '/')
		}
		if i > 0 && kind == "N" {
			if part, err = r.sortKey(part); err != nil {
				return rec, err
			}
		}
		rec.Key = append(rec.Key, part...)
	}
	if f.Expires != "" {
		rec.ExpiresAt = expiryOf(attributeOf(item, f.Expires), f.Now())
		rec.Never = rec.ExpiresAt.IsZero()
	}
	if f.Value != "" {
		_, rec.Value, err = plainAttribute(item, f.Value)
		return rec, err
	}
	rec.Value, err = appendValues(make([]byte, 0, len(raw)), "M", item)
	return rec, err
}

// sortKey returns the part of a key for a sort key that is a number. Keys are ordered as bytes, so only leading zeros keep 9 before 10.
func (r *Foreign) sortKey(number []byte) ([]byte, error) {
	digits := r.fields.SortDigits
	if r.unordered = digits == 0; r.unordered {
		return number, nil
	}
	if len(number) > digits || bytes.ContainsAny(number, "-.eE") {
		return nil, Ambiguous("the sort key %s cannot keep its order: --sort-digits %d needs whole numbers from 0 with at most so many digits", number, digits)
	}
	return append(bytes.Repeat([]byte{'0'}, digits-len(number)), number...), nil
}

// expiryOf returns when an item expires, and zero if it never does. As in DynamoDB, only numbers count, in seconds
// since 1970, and a time more than five years ago is none.
func expiryOf(v gjson.Result, now time.Time) time.Time {
	kind, value, err := attribute(v)
	if err != nil || kind != "N" {
		return time.Time{}
	}
	seconds, err := strconv.ParseFloat(value.Str, 64)
	at := time.Unix(int64(seconds), 0).UTC()
	if err != nil || at.Before(now.AddDate(-5, 0, 0)) || at.Year() > 9999 {
		return time.Time{}
	}
	return at
}
