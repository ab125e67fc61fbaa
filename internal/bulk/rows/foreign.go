package rows

import (
	"bufio"
	"bytes"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"slices"
	"strings"
	"time"
)

// Origin is another database that wrote a file of JSON.
type Origin string

// The origins, by the names of the databases. Unknown stands for any other file.
const (
	Unknown Origin = ""
	// DynamoDB stands for the output of aws dynamodb scan, and for exports to S3 in DynamoDB JSON.
	DynamoDB Origin = "DynamoDB"
	// Etcd stands for the output of etcdctl get -w json.
	Etcd Origin = "etcd"
	// Consul stands for the output of consul kv export.
	Consul Origin = "Consul"
)

// OriginOf recognises the file of another database by its beginning. f are the fields that the user has named.
func OriginOf(in *bufio.Reader, f Fields) (Origin, error) {
	if strings.HasPrefix(f.Key, "Item.") || strings.HasPrefix(f.Key, "Items.") {
		return Unknown, nil // a path in the file as it is
	}
	for n := 1; ; n = in.Buffered() + 1 {
		_, err := in.Peek(min(n, in.Size()))
		head, _ := in.Peek(in.Buffered())
		o, more := originOf(head)
		switch {
		case err != nil && !errors.Is(err, io.EOF):
			return Unknown, err
		case more && err == nil && n <= in.Size():
		case o != DynamoDB && f.Key != "": // the user knows the fields of the objects
			return Unknown, nil
		default:
			return o, nil
		}
	}
}

// originOf returns the origin of a file that begins with head. more is set if that depends on what follows.
func originOf(head []byte) (o Origin, more bool) {
	dec := json.NewDecoder(bytes.NewReader(head))
	cut := func(err error) bool { return errors.Is(err, io.EOF) || errors.Is(err, io.ErrUnexpectedEOF) }
	t, err := dec.Token()
	if err != nil {
		return Unknown, cut(err)
	}
	var value json.RawMessage
	if t == json.Delim('[') {
		if err := dec.Decode(&value); err != nil {
			return Unknown, cut(err)
		}
		if isConsul(value) {
			return Consul, false
		}
		return Unknown, false
	}
	if t != json.Delim('{') {
		return Unknown, false
	}
	for dec.More() {
		name, err := dec.Token()
		if err != nil {
			return Unknown, cut(err)
		}
		if name == "Items" { // there may be thousands
			if t, err := dec.Token(); err != nil || t != json.Delim('[') {
				return Unknown, cut(err)
			}
			if !dec.More() {
				if _, err := dec.Token(); err != nil {
					return Unknown, cut(err)
				}
				return DynamoDB, false
			}
		}
		if err := dec.Decode(&value); err != nil {
			return Unknown, cut(err)
		}
		switch name {
		case "Items", "Item":
			if isItem(value) {
				return DynamoDB, false
			}
			return Unknown, false
		case "header":
			var header struct {
				Cluster  json.RawMessage `json:"cluster_id"`
				Revision json.RawMessage `json:"revision"`
			}
			if json.Unmarshal(value, &header) == nil && header.Cluster != nil && header.Revision != nil {
				return Etcd, false
			}
			return Unknown, false
		case "Count", "ScannedCount", "ConsumedCapacity", "LastEvaluatedKey", "NextToken": // they may come before Items
		default:
			return Unknown, false
		}
	}
	_, err = dec.Token()
	return Unknown, cut(err)
}

// ForeignFields says how to read the records of another database.
type ForeignFields struct {
	Fields
	// Expires is the attribute of DynamoDB with the time at which an item expires.
	Expires string
	// SortDigits is the length to which zeros fill a sort key of DynamoDB that is a number, or 0.
	SortDigits int
	// LeaseTTL is how long keys of etcd with a lease have to live. It is zero if that is not known, and negative if
	// they are to be kept.
	LeaseTTL time.Duration
	Now      func() time.Time
}

// Foreign reads the records of another database. It ends with an AmbiguousError if the file does not say all that
// a record needs.
type Foreign struct {
	fields ForeignFields
	origin Origin
	dec    *json.Decoder
	in     *lineCounter
	// where says what the next token belongs to.
	where foreignPlace
	// partial is set if the last document says that there are further records elsewhere.
	partial         bool
	flagged, valued int
	rows            int
	// unordered is set if keys have numbers without leading zeros.
	unordered bool
}

type foreignPlace uint8

const (
	betweenDocuments foreignPlace = iota
	inDocument
	inRecords
)

// NewForeign returns a reader of the records of a database. Records of more than maxBytes end the input.
func NewForeign(in io.Reader, o Origin, f ForeignFields, maxBytes int) *Foreign {
	c := &lineCounter{in: in, line: 1, most: int64(maxBytes)}
	return &Foreign{fields: f, origin: o, dec: json.NewDecoder(c), in: c}
}

// Next implements Source.
func (r *Foreign) Next() (Row, error) {
	for {
		r.in.allowed = r.dec.InputOffset() + r.in.most + 1<<20 // which the decoder may have read already
		if r.where == inRecords && r.dec.More() {
			return r.record()
		}
		t, err := r.dec.Token()
		switch {
		case r.where == betweenDocuments && errors.Is(err, io.EOF):
			return Row{}, io.EOF
		case err != nil:
			return Row{}, r.failure(err)
		case r.where == betweenDocuments && t == json.Delim('{'):
			r.where, r.partial = inDocument, false
		case r.where == betweenDocuments && t == json.Delim('[') && r.origin == Consul:
			r.where = inRecords
		case r.where == betweenDocuments:
			return Row{}, r.failure(fmt.Errorf("this is no output of %s", r.origin))
		case r.where == inRecords && r.origin == Consul, r.where == inDocument && t == json.Delim('}'):
			r.where = betweenDocuments
		case r.where == inRecords:
			r.where = inDocument
		case t == "Item":
			return r.record()
		case t == "Items" || t == "kvs":
			if t, err = r.dec.Token(); err != nil {
				return Row{}, r.failure(err)
			}
			if t == json.Delim('[') {
				r.where = inRecords
			} else if t != nil {
				return Row{}, r.failure(errors.New("the records are no array"))
			}
		default:
			var value json.RawMessage
			if err := r.dec.Decode(&value); err != nil {
				return Row{}, r.failure(err)
			}
			if name, _ := t.(string); slices.Contains([]string{"LastEvaluatedKey", "NextToken", "more"}, name) {
				r.partial = r.partial || string(value) != "null" && string(value) != "false"
			}
		}
	}
}

func (r *Foreign) failure(err error) error { return malformedAt(r.dec, r.in, err) }

// record reads the value that follows.
func (r *Foreign) record() (Row, error) {
	var raw json.RawMessage
	if err := r.dec.Decode(&raw); err != nil {
		return Row{}, r.failure(err)
	}
	r.rows++
	out := Row{Line: r.in.lineAt(r.dec.InputOffset() - int64(len(raw)))}
	switch err := checkJSON(raw); {
	case err != nil:
		out.Err = err
	case r.origin == DynamoDB:
		out.Record, out.Err = r.item(raw)
	case r.origin == Etcd:
		out.Record, out.Err = r.etcd(raw)
	default:
		out.Record, out.Err = r.consul(raw)
	}
	if out.Err == nil && len(out.Key) == 0 {
		out.Err = errEmptyKey
	}
	if doubt, ok := errors.AsType[AmbiguousError](out.Err); ok {
		return Row{}, doubt
	}
	if out.Err != nil {
		out.Record = Record{}
	}
	return out, nil
}

// Omissions returns what the database has and the records lack, once the file has been read to its end.
func (r *Foreign) Omissions() (out []string) {
	if r.partial {
		out = append(out, fmt.Sprintf("the file is not complete: %s says at its end that there are further records", r.origin))
	}
	if r.flagged > 0 {
		out = append(out, fmt.Sprintf("the flags of Consul are not stored: %d of the keys have some", r.flagged))
	}
	return out
}

// Notes returns other remarks about such a file.
func (r *Foreign) Notes() (out []string) {
	if r.unordered {
		out = append(out, "the sort key is a number, but scans order keys as strings, with 10 before 9: use --sort-digits 20 to keep the order by leading zeros")
	}
	if r.origin == Etcd && r.rows > 0 && r.valued == 0 {
		out = append(out, "no key of the file has a value: if they have values in etcd, export them again without --keys-only")
	}
	return out
}
