package script

import (
	"math"
	"strings"

	"github.com/tidwall/redcon"
	lua "github.com/yuin/gopher-lua"
)

// redis returns the table by which a script uses Redis.
func (r *run) redis() *lua.LTable {
	t := r.table(map[string]func() lua.LValue{
		"call": func() lua.LValue {
			reply := r.command()
			if t, ok := reply.(*lua.LTable); ok && t.RawGetString("err") != lua.LNil {
				r.Error(t, 0)
			}
			return reply
		},
		"pcall":        r.command,
		"status_reply": func() lua.LValue { return r.field("ok", r.CheckString(1)) },
		"error_reply": func() lua.LValue {
			text := strings.TrimPrefix(r.CheckString(1), "-")
			if !strings.Contains(text, " ") { // the first word is the kind of the error
				text = "ERR " + text
			}
			return r.field("err", text)
		},
		"sha1hex": func() lua.LValue {
			r.charge(HashLen)
			return lua.LString(hashOf([]byte(r.CheckString(1))))
		},
		// Scripts for old versions of Redis begin with this.
		"replicate_commands": func() lua.LValue { return lua.LTrue },
		// The log of a node is for its operators.
		"log": func() lua.LValue { return lua.LNil },
	})
	for level, name := range []string{"LOG_DEBUG", "LOG_VERBOSE", "LOG_NOTICE", "LOG_WARNING"} {
		t.RawSetString(name, lua.LNumber(level))
	}
	return t
}

// field returns a table with one field, as which a status or an error is given to a script.
func (r *run) field(name, text string) *lua.LTable {
	r.charge(float64(3*entryBytes + len(text)))
	t := r.CreateTable(0, 1)
	t.RawSetString(name, lua.LString(text))
	return t
}

// command executes the arguments as a command, and returns the reply.
func (r *run) command() lua.LValue {
	if r.GetTop() == 0 {
		return r.field("err", "ERR Please specify at least one argument for this redis lib call")
	}
	args := make([][]byte, r.GetTop())
	for i := range args {
		switch v := r.Get(i + 1).(type) {
		case lua.LString:
			r.charge(float64(len(v)))
			args[i] = []byte(v)
		case lua.LNumber:
			args[i] = []byte(numberText(float64(v), 17))
		default:
			return r.field("err", "ERR Lua redis lib command arguments must be strings or integers")
		}
	}
	reply, err := r.Call.Do(args)
	if err != nil {
		r.abort(err)
	}
	r.charge(float64(len(reply)))
	_, parsed := redcon.ReadNextRESP(reply)
	return r.fromReply(parsed)
}

func (r *run) fromReply(reply redcon.RESP) lua.LValue {
	switch {
	case reply.Type == redcon.Integer:
		return lua.LNumber(reply.Int())
	case reply.Type == redcon.String:
		return r.field("ok", reply.String())
	case reply.Type == redcon.Error:
		return r.field("err", reply.String())
	case reply.Type == redcon.Array && reply.Count >= 0:
		r.charge(float64(entryBytes + valueBytes*reply.Count))
		t := r.CreateTable(reply.Count, 0)
		reply.ForEach(func(item redcon.RESP) bool {
			t.Append(r.fromReply(item))
			return true
		})
		return t
	case reply.Data == nil:
		return lua.LFalse
	}
	return lua.LString(reply.Data)
}

// maxNesting bounds the tables within tables that are encoded. A table can contain itself.
const maxNesting = 100

// appendReply encodes what a script has returned.
func (r *run) appendReply(b []byte, v lua.LValue, depth int) []byte {
	r.charge(valueBytes)
	switch v := v.(type) {
	case lua.LString:
		r.charge(float64(len(v)))
		return redcon.AppendBulkString(b, string(v))
	case lua.LNumber:
		if !(math.Abs(float64(v)) < 1<<63) {
			return redcon.AppendInt(b, math.MinInt64) // as Redis on its most common machines
		}
		return redcon.AppendInt(b, int64(v))
	case *lua.LTable:
		return r.appendTable(b, v, depth)
	}
	switch {
	case v == lua.LTrue:
		return redcon.AppendInt(b, 1)
	case r.Call.Three:
		return append(b, "_\r\n"...)
	}
	return redcon.AppendNull(b)
}

func (r *run) appendTable(b []byte, t *lua.LTable, depth int) []byte {
	for i, field := range []string{"err", "ok"} {
		if text, ok := t.RawGetString(field).(lua.LString); ok {
			r.charge(float64(len(text)))
			return appendLine(b, "-+"[i], string(text))
		}
	}
	if depth == maxNesting {
		return appendLine(b, '-', "ERR reached lua stack limit")
	}
	n := 0
	for t.RawGetInt(n+1) != lua.LNil {
		n++
	}
	b = redcon.AppendArray(b, n)
	for i := range n {
		b = r.appendReply(b, t.RawGetInt(i+1), depth+1)
	}
	return b
}

// appendLine appends a status or an error, which must not have line breaks.
func appendLine(b []byte, kind byte, text string) []byte {
	return append(append(append(b, kind), strings.NewReplacer("\r", " ", "\n", " ").Replace(text)...), "\r\n"...)
}
