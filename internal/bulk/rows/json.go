package rows

import (
	"bytes"
	"encoding/base64"
	"encoding/json"
	"errors"
	"fmt"
	"slices"
	"strings"
	"unicode/utf8"

	jsonv2 "github.com/go-json-experiment/json"
	"github.com/go-json-experiment/json/jsontext"
	"github.com/tidwall/gjson"
)

// expiresAt is the field with the time at which a record expires, as in kvctl get -o json.
const expiresAt = "expires_at"

// jsonFields are the fields of records that kvctl writes. Key and value are text, or base64 if they are not UTF-8. The
// version comes from kvctl scan -o json and is ignored, because a stored record gets a new one.
var jsonFields = []string{"key", "key_base64", "value", "value_base64", expiresAt, "version"}

// Fields says which fields of an object are the key and the value. The zero value stands for objects that kvctl wrote.
type Fields struct {
	// Key is the name of the field with the key, or a path to it (address.zip).
	Key string
	// Value is the same for the value. If it is empty, the value is the whole object.
	Value string
}

// record reads a JSON object. It is stricter than encoding/json, which ignores the case of names, uses the last of
// several equal names, and replaces what is not Unicode.
func (f Fields) record(object []byte) (Record, error) {
	if err := checkJSON(object); err != nil {
		return Record{}, err
	}
	fields, err := readObject(object)
	if err != nil {
		return Record{}, err
	}
	if f.Key == "" {
		return ownRecord(fields)
	}
	rec := Record{}
	raw, err := field(object, fields, f.Key)
	if err != nil {
		return Record{}, err
	}
	if raw[0] == '{' || raw[0] == '[' {
		return Record{}, fmt.Errorf("%q is %s, which cannot be a key: name the field inside it, as in --key-field %s.id", f.Key, shortJSON(raw), f.Key)
	}
	if rec.Key, err = text(f.Key, raw); err != nil {
		return Record{}, err
	}
	if len(rec.Key) == 0 {
		return Record{}, errEmptyKey
	}
	if f.Value == "" {
		rec.Value, err = text("the row", object)
		return rec, err
	}
	if raw, err = field(object, fields, f.Value); err != nil {
		return Record{}, err
	}
	rec.Value, err = text(f.Value, raw)
	return rec, err
}

// field returns a field that is given by its name, or by a path.
func field(object []byte, fields map[string]json.RawMessage, name string) (json.RawMessage, error) {
	raw, ok := fields[name]
	if !ok {
		raw = json.RawMessage(gjson.GetBytes(object, name).Raw)
	}
	if len(raw) == 0 {
		return nil, fmt.Errorf("the object has no field %q: it has %s", name, fieldNames(fields))
	}
	return raw, nil
}

// shortJSON returns the beginning of a JSON value, for a message.
func shortJSON(raw json.RawMessage) string {
	const most = 60
	if len(raw) > most {
		return strings.ToValidUTF8(string(raw[:most]), "") + "…"
	}
	return string(raw)
}

// text returns the text of a JSON string, and any other value as it is written, without white space.
func text(name string, raw json.RawMessage) ([]byte, error) {
	switch {
	case raw[0] == '"':
		var s string
		err := json.Unmarshal(raw, &s)
		return []byte(s), err
	case raw[0] == 'n':
		return nil, fmt.Errorf("%q is null, which cannot be stored: leave the row out, or write \"\" for an empty string", name)
	}
	var out bytes.Buffer
	err := json.Compact(&out, raw)
	return out.Bytes(), err
}

// ownRecord reads a record in the form that kvctl writes.
func ownRecord(fields map[string]json.RawMessage) (rec Record, err error) {
	if isCollection(fields) {
		if err := rec.takeMembers(fields); err != nil {
			return Record{}, err
		}
	}
	switch kind := string(fields["type"]); kind {
	case `"string"`:
		rec.Plain = true
		delete(fields, "type")
	case `"hash"`, `"list"`, `"set"`, `"zset"`, `"stream"`:
		key, _ := half(fields, "key")
		return Record{}, fmt.Errorf("key %.100q has a %s, and the row lacks its members: copy collections with kvctl export --format jsonl", key, strings.Trim(kind, `"`))
	}
	for name := range fields {
		if !slices.Contains(jsonFields, name) {
			return Record{}, fmt.Errorf("unknown field %q: want key or key_base64, value or value_base64, and perhaps expires_at; for other objects, give the field of the key with --key-field", name)
		}
	}
	if rec.Key, err = half(fields, "key"); err != nil {
		return Record{}, err
	}
	if len(rec.Key) == 0 {
		return Record{}, errEmptyKey
	}
	if rec.Value, err = half(fields, "value"); err != nil {
		return Record{}, err
	}
	raw, ok := fields[expiresAt]
	if !ok {
		rec.Never = fields["version"] != nil // a scan names every expiry
		return rec, nil
	}
	if rec.Never = string(raw) == "null"; rec.Never {
		return rec, nil
	}
	at, err := text(expiresAt, raw)
	if err == nil {
		rec.ExpiresAt, err = parseTime(string(at))
	}
	if err != nil {
		return Record{}, err
	}
	return rec, nil
}

func isCollection(fields map[string]json.RawMessage) bool {
	return fields["type"] != nil && fields["members"] != nil && fields["value"] == nil
}

// takeMembers reads the fields of a collection, and leaves the members as the value.
func (r *Record) takeMembers(fields map[string]json.RawMessage) error {
	valid := true
	for name, to := range map[string]any{"type": &r.Type, "continued": &r.Continued, "offset": &r.Offset, "more": &r.More} {
		valid = valid && (fields[name] == nil || json.Unmarshal(fields[name], to) == nil)
		delete(fields, name)
	}
	if !valid || r.Type == "" || r.Offset < 0 {
		return errors.New(`want "type" to be a name, "offset" a number from 0, and "continued" and "more" true or false`)
	}
	r.Continued, fields["value"] = r.Continued || r.Offset > 0, fields["members"]
	delete(fields, "members")
	if fields["value"][0] == '{' && (r.Type == "hash" || r.Type == "zset") {
		fields["value"] = pairsOf(fields["value"])
	}
	return nil
}

// pairsOf turns an object into an array of names and values.
func pairsOf(object json.RawMessage) json.RawMessage {
	var pairs []string
	gjson.ParseBytes(object).ForEach(func(name, value gjson.Result) bool {
		pairs = append(pairs, "["+name.Raw+","+value.Raw+"]")
		return true
	})
	return json.RawMessage("[" + strings.Join(pairs, ",") + "]")
}

// checkJSON returns an error unless a row is one JSON value whose strings are Unicode. Names may repeat, because an object
// inside a value is stored as it is written.
func checkJSON(row []byte) error {
	if !utf8.Valid(row) {
		return errNotUTF8
	}
	err := jsonv2.Unmarshal(row, new(jsontext.Value), jsontext.AllowDuplicateNames(true))
	if syntax, ok := errors.AsType[*jsontext.SyntacticError](err); ok {
		return fmt.Errorf("malformed JSON: %w, at byte %d of the row", syntax.Err, syntax.ByteOffset+1)
	}
	return err
}

// readObject returns the fields of an object. REQUIRES: the syntax of the row has been checked.
func readObject(row []byte) (map[string]json.RawMessage, error) {
	object := gjson.ParseBytes(row)
	if !object.IsObject() {
		return nil, errors.New("the row is not a JSON object")
	}
	fields := map[string]json.RawMessage{}
	for name, value := range object.ForEach {
		if fields[name.Str] != nil {
			return nil, fmt.Errorf("the object has %q twice", name.Str)
		}
		fields[name.Str] = json.RawMessage(value.Raw)
	}
	return fields, nil
}

// half returns the key or the value, which may be given as text or in base64.
func half(fields map[string]json.RawMessage, name string) ([]byte, error) {
	raw, isText := fields[name]
	encoded, isEncoded := fields[name+"_base64"]
	switch {
	case isText && isEncoded:
		return nil, fmt.Errorf("both %s and %s_base64 are given", name, name)
	case isText && name == "key" && raw[0] != '"' && raw[0] != '-' && (raw[0] < '0' || raw[0] > '9'):
		return nil, errors.New(`"key" is neither a string nor a number`)
	case isText:
		return text(name, raw)
	case !isEncoded:
		return nil, fmt.Errorf("neither %s nor %s_base64 is given", name, name)
	}
	var s string
	if err := json.Unmarshal(encoded, &s); err != nil {
		return nil, fmt.Errorf("%q is not a string", name+"_base64")
	}
	b, err := base64.StdEncoding.Strict().DecodeString(s)
	if err != nil {
		return nil, fmt.Errorf("%s_base64: %w", name, err)
	}
	return b, nil
}

// AppendJSON appends a record as a JSON object.
func AppendJSON(dst []byte, rec Record) ([]byte, error) {
	if len(rec.Key) == 0 {
		return dst, errEmptyKey
	}
	dst = appendHalf(append(dst, '{'), "key", rec.Key)
	if rec.Continued {
		dst = fmt.Appendf(dst, `,"continued":true,"offset":%d`, rec.Offset)
	}
	if rec.More {
		dst = append(dst, `,"more":true`...)
	}
	if rec.Plain {
		dst = append(dst, `,"type":"string"`...)
	}
	if rec.Type == "" {
		dst = appendHalf(append(dst, ','), "value", rec.Value)
	} else {
		dst = fmt.Appendf(dst, `,"type":%q,"members":%s`, rec.Type, rec.Value)
	}
	switch {
	case rec.Never:
		dst = append(dst, `,"`+expiresAt+`":null`...)
	case !rec.ExpiresAt.IsZero():
		dst = append(dst, `,"`+expiresAt+`":"`...)
		dst = append(appendTime(dst, rec.ExpiresAt), '"')
	}
	return append(dst, '}'), nil
}

func appendHalf(dst []byte, name string, content []byte) []byte {
	if utf8.Valid(content) {
		dst = append(dst, `"`+name+`":`...)
		return appendString(dst, string(content))
	}
	dst = append(dst, `"`+name+`_base64":"`...)
	dst = base64.StdEncoding.AppendEncode(dst, content)
	return append(dst, '"')
}

// appendString appends a JSON string, in which <, > and & are not escaped.
func appendString(dst []byte, s string) []byte {
	if !strings.ContainsFunc(s, func(r rune) bool { return r < ' ' || r > '~' || r == '"' || r == '\\' }) { // as most are
		return append(append(append(dst, '"'), s...), '"')
	}
	buf := bytes.NewBuffer(dst)
	enc := json.NewEncoder(buf)
	enc.SetEscapeHTML(false)
	if err := enc.Encode(s); err != nil {
		panic("rows: encoding a string: " + err.Error())
	}
	return bytes.TrimSuffix(buf.Bytes(), []byte{'\n'})
}
