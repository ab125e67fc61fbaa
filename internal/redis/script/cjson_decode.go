package script

import (
	"strconv"
	"strings"
	"unicode"
	"unicode/utf16"

	"github.com/kvasirdb/kvasir/internal/redis/script/lua"
)

// jsonToken has the name that errors give it. For a mistake, that says what is wrong.
type jsonToken struct {
	name  string
	start int
	// value is that of a string, a number, a boolean or null.
	value lua.Value
}

const (
	objectBegin = "T_OBJ_BEGIN"
	objectEnd   = "T_OBJ_END"
	arrayBegin  = "T_ARR_BEGIN"
	arrayEnd    = "T_ARR_END"
	colon       = "T_COLON"
	comma       = "T_COMMA"
	jsonString  = "T_STRING"
	jsonEnd     = "T_END"
)

var jsonSigns = map[byte]string{'{': objectBegin, '}': objectEnd, '[': arrayBegin, ']': arrayEnd, ':': colon, ',': comma}

var jsonWords = map[string]jsonToken{"true": {name: "T_BOOLEAN", value: true}, "false": {name: "T_BOOLEAN", value: false}, "null": {name: "T_NULL", value: lua.Null{}}}

type jsonDecoder struct {
	*lua.Thread
	*jsonSettings
	// rest is what has not been read of a text of size bytes.
	rest string
	size int
}

func decodeJSON(a lua.Args, s *jsonSettings) []lua.Value {
	a.Check(len(a.Values) == 1, 1, "expected 1 argument")
	text := a.Text(1)
	if len(text) >= 2 && (text[0] == 0 || text[1] == 0) {
		a.Errorf("JSON parser does not support UTF-16 or UTF-32")
	}
	a.Scan(len(text))
	text = lua.CString(text)
	d := jsonDecoder{a.Thread, s, text, len(text)}
	v := d.value(d.next(), 0)
	d.expect(d.next(), jsonEnd, "the end")
	return lua.Results(v)
}

func (d *jsonDecoder) position() int { return d.size - len(d.rest) }

func (d *jsonDecoder) expect(token jsonToken, name, what string) {
	if token.name != name {
		d.Errorf("Expected %s but found %s at character %d", what, token.name, token.start+1)
	}
}

func (d *jsonDecoder) value(token jsonToken, depth int) lua.Value {
	if token.value != nil {
		return token.value
	}
	end, afterItem := arrayEnd, "comma or array end"
	if token.name == objectBegin {
		end, afterItem = objectEnd, "comma or object end"
	} else {
		d.expect(token, arrayBegin, "value")
	}
	if depth++; depth > d.decodeMaxDepth {
		d.Errorf("Found too many nested data structures (%d) at character %d", depth, d.position())
	}
	d.Descend(jsonLevelBytes)
	table := d.NewTable(0, 0)
	if end == arrayEnd && d.markArrays == 1 {
		d.SetMetatable(table, d.Library(lua.Field{Name: arrayMark, Value: true}))
	}
	for i, token := 1, d.next(); token.name != end; i, token = i+1, d.next() {
		if i > 1 {
			d.expect(token, comma, afterItem)
			token = d.next()
		}
		if end == arrayEnd {
			d.SetElement(table, i, d.value(token, depth))
			continue
		}
		d.expect(token, jsonString, "object key string")
		d.expect(d.next(), colon, "colon")
		d.Set(table, token.value, d.value(d.next(), depth))
	}
	d.Ascend(jsonLevelBytes)
	return table
}

func (d *jsonDecoder) next() jsonToken {
	d.Step(1)
	d.rest = strings.TrimLeft(d.rest, " \t\n\r")
	start := d.position()
	if d.rest == "" {
		return jsonToken{jsonEnd, start, nil}
	}
	c := d.rest[0]
	if name := jsonSigns[c]; name != "" {
		d.rest = d.rest[1:]
		return jsonToken{name, start, nil}
	}
	if c == '"' {
		return d.text()
	}
	n, length := lua.NumberPrefix(d.rest)
	signed := c == '-' || c == '+' && d.decodeInvalidNumbers == 1
	if length > 0 && c != '.' && (d.decodeInvalidNumbers == 1 || plainNumeral(d.rest)) {
		d.rest = d.rest[length:]
		return jsonToken{"T_NUMBER", start, n}
	} else if signed || c >= '0' && c <= '9' {
		return jsonToken{"invalid number", start, nil}
	}
	for word, token := range jsonWords {
		if strings.HasPrefix(d.rest, word) {
			d.rest, token.start = d.rest[len(word):], start
			return token
		}
	}
	return jsonToken{"invalid token", start, nil}
}

// plainNumeral reports whether the number at the start of a text has no plus, no leading zero, and is neither hexadecimal nor a word.
func plainNumeral(s string) bool {
	s = strings.TrimPrefix(s[:min(len(s), 3)], "-") + " "
	if s[0] == '0' {
		return !strings.Contains("0123456789xX", s[1:2])
	}
	return s[0] != '+' && s[0] <= '9'
}

func (d *jsonDecoder) text() jsonToken {
	start, b := d.position(), lua.Buffer{Thread: d.Thread}
	for d.rest = d.rest[1:]; ; {
		plain := strings.IndexAny(d.rest, `"\`)
		if plain < 0 {
			return jsonToken{"unexpected end of string", d.size, nil}
		}
		b.Write(d.rest[:plain])
		if d.rest = d.rest[plain:]; d.rest[0] == '"' {
			d.rest = d.rest[1:]
			return jsonToken{jsonString, start, b.String()}
		}
		if strings.HasPrefix(d.rest, `\u`) {
			r, length := unicodeEscape(d.rest)
			if length == 0 {
				return jsonToken{"invalid unicode escape code", d.position(), nil}
			}
			b.Write(string(r))
			d.rest = d.rest[length:]
		} else if len(d.rest) > 1 && strings.Contains(escapeLetters, d.rest[1:2]) {
			b.Byte(escapedBytes[strings.IndexByte(escapeLetters, d.rest[1])])
			d.rest = d.rest[2:]
		} else {
			return jsonToken{"invalid escape code", d.position(), nil}
		}
	}
}

// unicodeEscape reads \uXXXX, or a surrogate pair of them. The length is 0 if there is neither.
func unicodeEscape(s string) (r rune, length int) {
	const one = len(`\uXXXX`)
	unit := func(s string) rune {
		if len(s) < one || s[:2] != `\u` {
			return -1
		}
		n, err := strconv.ParseUint(s[2:one], 16, 16)
		if err != nil {
			return -1
		}
		return rune(n)
	}
	switch r = unit(s); {
	case r < 0:
		return 0, 0
	case !utf16.IsSurrogate(r):
		return r, one
	}
	if r = utf16.DecodeRune(r, unit(s[one:])); r == unicode.ReplacementChar {
		return 0, 0
	}
	return r, 2 * one
}
