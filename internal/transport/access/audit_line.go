package access

import (
	"bytes"
	"encoding/base64"
	"encoding/json"
	"fmt"
	"regexp"
	"strconv"
	"strings"
	"time"
	"unicode"
	"unicode/utf16"
	"unicode/utf8"

	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/reflect/protoreflect"

	"github.com/kvasirdb/kvasir/internal/core/parse"
	"github.com/kvasirdb/kvasir/internal/transport/kverror"
)

// auditLine is a line of the audit log. docs/operate/monitoring.md describes its fields.
type auditLine struct {
	Time stamp `json:"time"`
	// Server is the process that writes the log.
	Server    string         `json:"server"`
	Event     string         `json:"event"`
	User      string         `json:"user,omitempty"`
	Process   bool           `json:"process,omitempty"`
	By        string         `json:"by,omitempty"`
	From      string         `json:"from,omitempty"`
	Call      string         `json:"call,omitempty"`
	Right     string         `json:"right,omitempty"`
	Namespace string         `json:"namespace,omitempty"`
	Request   map[string]any `json:"request,omitempty"`
	// Cut says that Request lacks something because it would be too long.
	Cut    bool   `json:"request_cut,omitempty"`
	Result string `json:"result,omitempty"`
	Error  string `json:"error,omitempty"`
	// Count is how many further events since Since the line stands for. If Various is set, they differ in what is missing.
	Count   uint64 `json:"count,omitempty"`
	Since   stamp  `json:"since,omitzero"`
	Various bool   `json:"various,omitempty"`
}

// stamp is a time in milliseconds. All have the same length, so that lines can be sorted as text.
type stamp struct{ time.Time }

// MarshalJSON implements json.Marshaler.
func (s stamp) MarshalJSON() ([]byte, error) {
	return s.UTC().AppendFormat(nil, `"2006-01-02T15:04:05.000Z"`), nil
}

// maxTextBytes bounds each text of a line. Clients choose some of them.
const maxTextBytes = 256

// shorten returns a text as the log may contain it.
func shorten(s string) string {
	s = parse.HidePasswords(s)
	if len(s) <= maxTextBytes {
		return s
	}
	return strings.ToValidUTF8(s[:maxTextBytes], "") + "..."
}

func (l *AuditLog) lineOf(e Event, now time.Time) *auditLine {
	s := seriesOf(e)
	line := l.countLine(count{series: s}, now)
	line.From = shorten(e.Who.Address)
	if e.Err != nil && e.Kind != Use { // it may contain a key
		line.Error = shorten(e.Err.Error())
	}
	return line
}

func (l *AuditLog) countLine(c count, now time.Time) *auditLine {
	return &auditLine{
		Time: stamp{now}, Server: l.server, Event: c.kind.String(), User: c.user, Process: c.process, By: c.by, From: c.host,
		Call: c.method, Right: c.right, Namespace: c.namespace, Result: c.result, Count: c.more, Since: stamp{c.since}, Various: c.various,
	}
}

// lostLine is written in the place of lines that are lost.
func (l *AuditLog) lostLine(lines uint64) []byte {
	return (&auditLine{Time: stamp{time.Now()}, Server: l.server, Event: "lost", Count: lines}).encode()
}

// resultOf returns "ok" or the reason of an error.
func resultOf(err error) string {
	if err == nil {
		return "ok"
	}
	return kverror.AsError(err).Reason
}

// encode returns the line with its end. JSON escapes line breaks. Other characters that a terminal would not show, or would
// obey, are escaped as well, so that a name cannot hide or fake a part of a line.
func (line *auditLine) encode() []byte {
	var out bytes.Buffer
	e := json.NewEncoder(&out)
	e.SetEscapeHTML(false)
	if err := e.Encode(line); err != nil { // texts, numbers and times have a JSON
		panic("access: encode a line of the audit log: " + err.Error())
	}
	b := out.Bytes()
	if !bytes.ContainsFunc(b[:len(b)-1], isHidden) {
		return b
	}
	escaped := make([]byte, 0, 2*len(b))
	for _, r := range string(b[:len(b)-1]) {
		if !isHidden(r) {
			escaped = utf8.AppendRune(escaped, r)
			continue
		}
		for _, unit := range utf16.AppendRune(nil, r) {
			escaped = fmt.Appendf(escaped, `\u%04x`, unit)
		}
	}
	return append(escaped, '\n')
}

func isHidden(r rune) bool { return r != ' ' && !unicode.IsPrint(r) }

// maxRequestBytes bounds the names and texts of a request in a line. The last text may exceed it.
const maxRequestBytes = 8 << 10

// describe returns what an audit log may contain of a request: with keys, only the keys of records; otherwise all fields but
// bytes, which are values and hashes, and texts whose names say that they are secret. cut says that something is missing
// because the request is long.
func describe(request any, keys bool) (fields map[string]any, cut bool) {
	m, ok := request.(proto.Message)
	if !ok {
		return nil, false
	}
	d := describer{keys: keys, left: maxRequestBytes}
	fields = d.message(m.ProtoReflect())
	return fields, d.left <= 0
}

type describer struct {
	keys bool
	left int // how many bytes may follow
}

var (
	secretText = regexp.MustCompile(`password|secret|hash|^token$`)
	// keyField matches keys of records, and the messages with keys inside a request.
	keyField = regexp.MustCompile(`^(keys?|prefix|start|end|operations|query)$`)
)

// includes reports whether a field may be in the log.
func (d *describer) includes(f protoreflect.FieldDescriptor) bool {
	if d.keys {
		return keyField.MatchString(string(f.Name()))
	}
	return f.Kind() != protoreflect.BytesKind && (f.Kind() != protoreflect.StringKind || !secretText.MatchString(string(f.Name())))
}

func (d *describer) message(m protoreflect.Message) map[string]any {
	out := map[string]any{}
	all := m.Descriptor().Fields()
	for i := range all.Len() {
		f := all.Get(i)
		if !m.Has(f) || !d.includes(f) {
			continue
		}
		name := string(f.Name())
		if d.left -= len(name); d.left <= 0 {
			break
		}
		if v := m.Get(f); f.Kind() == protoreflect.BytesKind && !f.IsList() && !utf8.Valid(v.Bytes()) {
			text := base64.StdEncoding.EncodeToString(v.Bytes())
			out[name+"_base64"] = text
			d.left -= len(text)
		} else {
			out[name] = d.field(f, v)
		}
	}
	return out
}

func (d *describer) field(f protoreflect.FieldDescriptor, v protoreflect.Value) any {
	switch {
	case f.IsMap():
		out := map[string]any{}
		v.Map().Range(func(k protoreflect.MapKey, v protoreflect.Value) bool {
			if d.left -= len(k.String()); d.left > 0 {
				out[shorten(k.String())] = d.single(f.MapValue(), v)
			}
			return d.left > 0
		})
		return out
	case f.IsList():
		out := []any{}
		for i := range v.List().Len() {
			if d.left--; d.left <= 0 {
				break
			}
			out = append(out, d.single(f, v.List().Get(i)))
		}
		return out
	}
	return d.single(f, v)
}

func (d *describer) single(f protoreflect.FieldDescriptor, v protoreflect.Value) any {
	text := ""
	switch f.Kind() {
	case protoreflect.MessageKind:
		return d.message(v.Message())
	case protoreflect.EnumKind:
		if name := f.Enum().Values().ByNumber(v.Enum()); name != nil {
			return string(name.Name())
		}
		return v.Enum()
	case protoreflect.BytesKind:
		text = string(v.Bytes()) // a key, which is short
	case protoreflect.StringKind:
		text = shorten(v.String())
	case protoreflect.DoubleKind, protoreflect.FloatKind:
		return strconv.FormatFloat(v.Float(), 'g', -1, 64) // JSON has no NaN
	default:
		return v.Interface()
	}
	d.left -= len(text)
	return text
}
