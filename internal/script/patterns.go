package script

import (
	"fmt"
	"regexp"
	"strings"

	lua "github.com/yuin/gopher-lua"
	"github.com/yuin/gopher-lua/pm"
)

// A match cannot be interrupted. So patterns are refused for texts on which they could take longer than a script may run.
const (
	maxMatchedBytes = 64 << 10
	maxMatchSteps   = 1e8
)

// repetition matches what a pattern escapes, sets, and the signs that repeat something.
var repetition = regexp.MustCompile(`(?s)%b..|%.|\[\^?\]?(%.|[^\]%])*\]|[-*+?]`)

func (r *run) checkFind() {
	if r.ToBool(4) { // it is no pattern, which the interpreter notices only with four arguments
		r.SetTop(4)
	} else {
		r.checkPattern()
	}
}

func (r *run) checkPattern() {
	text, pattern := r.CheckString(1), r.CheckString(2)
	n, steps, free := float64(len(text)), float64(len(pattern)), 0.0
	anywhere := func() { free++; steps *= (n + free) / free } // the ways to divide the text among so many parts
	if !strings.HasPrefix(pattern, "^") {
		anywhere()
	}
	for _, part := range repetition.FindAllString(pattern[:min(len(pattern), maxMatchedBytes)], -1) {
		switch {
		case part == "?":
			steps *= 2
		case len(part) == 1, strings.HasPrefix(part, "%b"):
			anywhere()
		}
	}
	if max(len(text), len(pattern)) > maxMatchedBytes || steps > maxMatchSteps {
		r.abort(fmt.Errorf("the pattern %.60q could take too long for a text of %d bytes: begin it with ^, or use fewer repetitions; nothing was written", pattern, len(text)))
	}
}

// gsub replaces that of the interpreter, which copies the whole text for each match.
func (r *run) gsub(*lua.LState) int {
	r.checkPattern()
	r.CheckTypes(3, lua.LTString, lua.LTNumber, lua.LTTable, lua.LTFunction)
	text, limit := r.CheckString(1), r.OptInt(4, len(r.CheckString(1))+1)
	matches, err := pm.Find(r.CheckString(2), []byte(text), 0, limit)
	if err != nil {
		r.RaiseError("%s", err)
	}
	matches = matches[:min(len(matches), max(limit, 0))]
	var out strings.Builder
	copied := 0
	for _, m := range matches {
		captures := []lua.LValue{lua.LString(text[m.Capture(0):m.Capture(1)])}
		for i := 2; i < m.CaptureLength(); i += 2 {
			if m.IsPosCapture(i) {
				captures = append(captures, lua.LNumber(m.Capture(i)))
			} else {
				captures = append(captures, lua.LString(text[m.Capture(i):m.Capture(i+1)]))
			}
		}
		if len(captures) == 1 { // the whole match counts as the first one
			captures = append(captures, captures[0])
		}
		out.WriteString(text[copied:m.Capture(0)])
		r.replace(&out, r.Get(3), captures)
		copied = m.Capture(1)
	}
	r.Push(lua.LString(out.String() + text[copied:]))
	r.Push(lua.LNumber(len(matches)))
	return 2
}

// replace writes what stands for a match. The first of captures is the whole match.
func (r *run) replace(out *strings.Builder, with lua.LValue, captures []lua.LValue) {
	write := func(s string) {
		r.charge(float64(max(len(s), 1)))
		out.WriteString(s)
	}
	var v lua.LValue
	switch with.Type() {
	case lua.LTTable:
		v = r.GetTable(with, captures[1])
	case lua.LTFunction:
		_ = r.CallByParam(lua.P{Fn: with, NRet: 1}, captures[1:]...) // it raises its errors
		v = r.Get(-1)
		r.Pop(1)
	default:
		for s := toText(with); s != ""; s = s[1:] {
			escaped := s[0] == '%' && len(s) > 1
			if escaped {
				s = s[1:]
			}
			switch i := int(s[0] - '0'); {
			case !escaped || i > 9:
				write(s[:1])
			case i >= len(captures):
				r.RaiseError("invalid capture index")
			default:
				write(toText(captures[i]))
			}
		}
		return
	}
	if lua.LVIsFalse(v) {
		v = captures[0]
	} else if !lua.LVCanConvToString(v) {
		r.RaiseError("invalid replacement value (a %s)", v.Type())
	}
	write(toText(v))
}
