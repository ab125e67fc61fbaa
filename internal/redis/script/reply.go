package script

import (
	"fmt"
	"strconv"
	"strings"

	"github.com/kvasirdb/kvasir/internal/redis/script/lua"
)

// maxReplyDepth bounds the tables within tables of a reply. A table can contain itself.
const maxReplyDepth = 1000

var errReplyDepth = fmt.Errorf("the reply of the script has more than %d tables within each other: nothing was written", maxReplyDepth)

// replyWriter encodes what a script has returned or raised.
type replyWriter struct {
	lua.Buffer
	*run
}

var oneLine = strings.NewReplacer("\r", " ", "\n", " ")

func (w *replyWriter) line(kind, text string) { w.Write(kind, oneLine.Replace(text), "\r\n") }

func (w *replyWriter) number(kind string, n int) { w.Write(kind, strconv.Itoa(n), "\r\n") }

func (w *replyWriter) blob(kind, text string) {
	w.number(kind, len(text))
	w.Write(text, "\r\n")
}

// inThree writes a line of a type that only version 3 has, or else a string.
func (w *replyWriter) inThree(kind, text string) {
	if w.Three {
		w.line(kind, text)
	} else {
		w.blob("$", text)
	}
}

func (w *replyWriter) failure(e *lua.Error, hash string) {
	w.line("-", fmt.Sprintf("%s script: %s, on %s:%d.", messageOf(w.Thread, e), hash, e.Source, e.Line))
}

// messageOf returns the error reply for what a script has raised.
func messageOf(t *lua.Thread, e *lua.Error) string {
	table, ok := e.Value.(*lua.Table)
	if !ok {
		return "ERR " + lua.CString(lua.ToString(e.Value))
	}
	text, ok := lua.ToText(t.Index(table, "err"))
	if !ok {
		return "ERR unknown error"
	}
	return lua.CString(text)
}

func (w *replyWriter) value(v lua.Value, depth int) {
	switch v := v.(type) {
	case string:
		w.blob("$", v)
	case float64:
		w.number(":", int(lua.Truncate(v)))
	case *lua.Table:
		if depth == maxReplyDepth {
			w.Thread.Abort(errReplyDepth)
		}
		if !w.scalar(v) {
			w.aggregate(v, depth+1)
		}
	case bool:
		w.boolean(v)
	default:
		w.null()
	}
}

func (w *replyWriter) null() {
	if w.Three {
		w.Write("_\r\n")
	} else {
		w.Write("$-1\r\n")
	}
}

func (w *replyWriter) boolean(v bool) {
	switch {
	case w.resp3 && w.Three:
		w.line("#", strconv.FormatBool(v)[:1])
	case v:
		w.number(":", 1)
	case w.resp3:
		w.number(":", 0)
	default:
		w.null()
	}
}

// scalar writes a table that stands for a single value, and reports whether it is one.
func (w *replyWriter) scalar(table *lua.Table) bool {
	t := w.Thread
	if text, ok := t.Get(table, "err").(string); ok {
		w.line("-", strings.TrimRight(lua.CString(text), "\r\n"))
	} else if text, ok := t.Get(table, "ok").(string); ok {
		w.line("+", lua.CString(text))
	} else if n, ok := t.Get(table, "double").(float64); ok {
		w.inThree(",", FormatDouble(n))
	} else if text, ok := t.Get(table, "big_number").(string); ok {
		w.inThree("(", oneLine.Replace(text))
	} else if verbatim, ok := t.Get(table, "verbatim_string").(*lua.Table); ok {
		return w.verbatim(verbatim)
	} else {
		return false
	}
	return true
}

func (w *replyWriter) verbatim(table *lua.Table) bool {
	format, hasFormat := w.Thread.Get(table, "format").(string)
	text, hasText := w.Thread.Get(table, "string").(string)
	switch {
	case !hasFormat || !hasText:
		return false
	case w.Three:
		w.blob("=", (lua.CString(format[:min(len(format), 3)]) + "   ")[:3]+":"+text)
	default:
		w.blob("$", text)
	}
	return true
}

// aggregate writes a map, a set or an array.
func (w *replyWriter) aggregate(table *lua.Table, depth int) {
	t := w.Thread
	members, isMap := t.Get(table, "map").(*lua.Table)
	if !isMap {
		members, _ = t.Get(table, "set").(*lua.Table)
	}
	if members == nil {
		n := t.SequenceLength(table)
		w.number("*", n)
		for i := range n {
			w.value(t.Element(table, i+1), depth)
		}
		return
	}
	n := 0
	for range t.Pairs(members) {
		n++
	}
	switch {
	case w.Three && isMap:
		w.number("%", n)
	case w.Three:
		w.number("~", n)
	case isMap:
		w.number("*", 2*n)
	default:
		w.number("*", n)
	}
	for key, value := range t.Pairs(members) {
		if w.value(key, depth); isMap {
			w.value(value, depth)
		}
	}
}
