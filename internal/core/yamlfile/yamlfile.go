// Package yamlfile finds the mistakes in YAML files that the parser does not name. It is separate from parse, so that the client
// library does not depend on a YAML parser.
package yamlfile

import (
	"bytes"
	"errors"
	"fmt"
	"io"
	"strings"
	"unicode"
	"unicode/utf8"

	"go.yaml.in/yaml/v3"
)

// Explain returns the error of a YAML file with its probable cause in front, if the file has a character that comes from
// copying or from an editor: parsers say neither which character they met, nor always in which line. Otherwise it returns err.
func Explain(file []byte, err error) error {
	if !utf8.Valid(file) {
		return err
	}
	for i, line := range strings.Split(strings.TrimPrefix(string(file), "\ufeff"), "\n") {
		if cause := strayIn(line); cause != "" {
			return fmt.Errorf("line %d %s (%w)", i+1, cause, err)
		}
	}
	return err
}

// strayIn says what is wrong with a line up to the beginning of its value, or returns "". Values and comments may have any
// characters.
func strayIn(line string) string {
	text := strings.TrimLeft(line, " \t")
	switch {
	case strings.TrimSpace(text) == "" && !strings.ContainsFunc(text, isOddSpace), strings.HasPrefix(text, "#"):
		return ""
	case strings.HasPrefix(text, "```"):
		return "begins with ```, which encloses text copied from a chat or a README: delete this line and the one that closes it"
	case strings.Contains(line[:len(line)-len(text)], "\t"):
		return "is indented with a tab: YAML allows only spaces there"
	}
	afterColon := false
	for _, r := range text {
		switch {
		case r == '\u00a0' || r == '\u202f':
			return fmt.Sprintf("has a no-break space (%U): replace it with a space", r)
		case isOddSpace(r):
			return fmt.Sprintf("has a special space (%U): replace it with a space", r)
		case unicode.Is(unicode.Cf, r):
			return fmt.Sprintf("has an invisible character (%U): delete it, or type the line again", r)
		case afterColon, r == '#', r == '"', r == '\'':
			return ""
		case r == '：':
			return fmt.Sprintf("has a full-width colon (%U): replace it with a colon and a space", r)
		case unicode.In(r, unicode.Pi, unicode.Pf) || r == '„':
			return fmt.Sprintf("has a typographic quote (%U): delete it, or replace it with \"", r)
		case r != '-' && unicode.Is(unicode.Pd, r):
			return fmt.Sprintf("has a typographic dash (%U): replace it with -", r)
		}
		afterColon = r == ':'
	}
	return ""
}

func isOddSpace(r rune) bool { return r != ' ' && unicode.Is(unicode.Zs, r) }

// CheckOneDocument returns an error if a file has content after its first document, which parsers ignore.
func CheckOneDocument(file []byte) error {
	dec := yaml.NewDecoder(bytes.NewReader(file))
	for n := 1; ; n++ {
		var doc yaml.Node
		err := dec.Decode(&doc)
		switch {
		case errors.Is(err, io.EOF):
			return nil
		case err != nil:
			return fmt.Errorf("text after a line --- is not read: delete that line, or the text (%w)", err)
		case n > 1 && doc.Content[0].Tag != "!!null":
			return fmt.Errorf("line %d: settings after a line --- are not read: delete that line", doc.Content[0].Line)
		}
	}
}
