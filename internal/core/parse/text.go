package parse

import (
	"strconv"
	"strings"
	"unicode"
	"unicode/utf8"
)

// Legible reports whether a text can be written to a terminal as it is. It must be one line of valid
// UTF-8, without characters that control the terminal, reverse the text around them, or are
// invisible without being part of a word.
func Legible(s string) bool {
	before := rune(0)
	for i, r := range s {
		size := utf8.RuneLen(r)
		if r == utf8.RuneError {
			_, size = utf8.DecodeRuneInString(s[i:])
		}
		after, _ := utf8.DecodeRuneInString(s[i+size:])
		if r == utf8.RuneError && size == 1 || !legible(before, r, after) {
			return false
		}
		before = r
	}
	return true
}

// Quote writes a text as a Go string that strconv.Unquote reads, and escapes only what is not
// legible. strconv.Quote also escapes the joiners inside Persian and Hindi words and emoji.
func Quote(s string) string {
	var out strings.Builder
	out.WriteByte('"')
	before := rune(0)
	for len(s) > 0 {
		r, size := utf8.DecodeRuneInString(s)
		after, _ := utf8.DecodeRuneInString(s[size:])
		if r != '"' && r != '\\' && (r != utf8.RuneError || size > 1) && legible(before, r, after) {
			out.WriteRune(r)
		} else {
			escaped := strconv.Quote(s[:size])
			out.WriteString(escaped[1 : len(escaped)-1])
		}
		before, s = r, s[size:]
	}
	out.WriteByte('"')
	return out.String()
}

// legible reports whether a character between two others can be written as it is. Characters that join
// or separate letters, or mark a direction, are invisible. Next to a letter or an emoji that is not
// ASCII they belong to the text. Elsewhere they are there by accident, or to deceive, and must be shown.
func legible(before, r, after rune) bool {
	switch {
	case unicode.IsPrint(r), unicode.Is(unicode.Zs, r), unicode.Is(unicode.Prepended_Concatenation_Mark, r):
		return true
	case r >= 0xE0020 && r <= 0xE007F: // the flag of Scotland is a black flag followed by such letters
		return before == '🏴' || before >= 0xE0020 && before <= 0xE007F
	case r >= '\u200b' && r <= '\u200f' || r == '\u061c':
		return before > unicode.MaxASCII && unicode.IsPrint(before) || after > unicode.MaxASCII && after != utf8.RuneError && unicode.IsPrint(after)
	}
	return false
}

// ShellWord writes an argument as it is typed in a shell.
func ShellWord(s string) string {
	if s != "" && !strings.ContainsAny(s, " \t\n'\"\\$`!*?[]{}()<>|&;#~") {
		return s
	}
	return "'" + strings.ReplaceAll(s, "'", `'\''`) + "'"
}
