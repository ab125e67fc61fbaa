// Package jsondoc describes records, receipts and changes in JSON, for kvctl and the HTTP port alike. It prints nothing itself.
//
// The names in documents are a contract with scripts: snake case, durations in _ms, sizes in _bytes, times as RFC 3339, and [] for
// an empty list.
package jsondoc

import (
	"bytes"
	"fmt"
	"reflect"
	"strings"

	"github.com/go-json-experiment/json"
	"github.com/go-json-experiment/json/jsontext"
	jsonv1 "github.com/go-json-experiment/json/v1"
)

var options = json.JoinOptions(jsonv1.DefaultOptionsV1(), json.FormatNilSliceAsNull(false), jsontext.EscapeForHTML(false))

// Marshal writes a document as encoding/json does, except that a nil list is [], and that <, >, & and the replacement character
// are not escaped.
func Marshal(doc any) ([]byte, error) { return json.Marshal(doc, options) }

// Object is a document, or a part of one: names and values in turn, in the order in which they are printed. As in the tag of
// a struct, "name,omitempty" is left out if its value is empty. A document that programs read again is a struct.
type Object []any

func (o Object) MarshalJSON() ([]byte, error) {
	var out bytes.Buffer
	out.WriteByte('{')
	for i := 0; i < len(o); i += 2 {
		name, optional := strings.CutSuffix(o[i].(string), ",omitempty")
		value, of := o[i+1], reflect.ValueOf(o[i+1])
		isEmpty := !of.IsValid() || of.IsZero()
		if of.Kind() == reflect.Slice && of.Len() == 0 {
			value, isEmpty = []any{}, true
		}
		if optional && isEmpty {
			continue
		}
		if out.Len() > 1 {
			out.WriteByte(',')
		}
		fmt.Fprintf(&out, "%q:", name)
		b, err := Marshal(value)
		if err != nil {
			return nil, err
		}
		out.Write(b)
	}
	out.WriteByte('}')
	return out.Bytes(), nil
}
