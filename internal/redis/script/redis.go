package script

import (
	"bytes"
	"math"
	"strconv"
	"strings"

	"github.com/kvasirdb/kvasir/internal/redis/script/lua"
)

// The greatest level of redis.log, and all flags of redis.set_repl.
const (
	logWarning   = 3
	replicateAll = 3
)

// redisLibrary is the table by which a script uses Redis.
var redisLibrary = []lua.Field{
	{Name: "call", Value: call},
	{Name: "pcall", Value: func(a lua.Args) []lua.Value { return lua.Results(command(a)) }},
	{Name: "error_reply", Value: errorReply},
	{Name: "status_reply", Value: statusReply},
	{Name: "sha1hex", Value: sha1Hex},
	{Name: "setresp", Value: setProtocol},
	{Name: "set_repl", Value: setReplication},
	{Name: "acl_check_cmd", Value: lua.Missing("redis.acl_check_cmd")},
	// These do nothing in Redis either, outside its debugger.
	{Name: "replicate_commands", Value: func(lua.Args) []lua.Value { return lua.Results(true) }},
	{Name: "breakpoint", Value: func(lua.Args) []lua.Value { return lua.Results(false) }},
	{Name: "debug", Value: func(lua.Args) []lua.Value { return nil }},

	{Name: "REPL_NONE", Value: 0.0}, {Name: "REPL_AOF", Value: 1.0}, {Name: "REPL_SLAVE", Value: 2.0}, {Name: "REPL_REPLICA", Value: 2.0},
	{Name: "REPL_ALL", Value: float64(replicateAll)},
}

// logLibrary is the part of that table which a library also has while it is loaded.
var logLibrary = []lua.Field{
	{Name: "log", Value: log},
	{Name: "LOG_DEBUG", Value: 0.0}, {Name: "LOG_VERBOSE", Value: 1.0}, {Name: "LOG_NOTICE", Value: 2.0}, {Name: "LOG_WARNING", Value: float64(logWarning)},
}

// field returns a table with one field, as which a status or an error is given to a script.
func field(t *lua.Thread, name, text string) *lua.Table {
	t.Charge(len(text))
	return t.Record(lua.Field{Name: name, Value: text})
}

// raise raises an error reply, which unlike an error of Lua has no line.
func raise(a lua.Args, text string) { a.Raise(field(a.Thread, "err", text)) }

const errReplyArguments = "ERR wrong number or type of arguments"

func statusReply(a lua.Args) []lua.Value {
	text, ok := a.At(1).(string)
	if !ok || len(a.Values) != 1 {
		return lua.Results(field(a.Thread, "err", errReplyArguments))
	}
	return lua.Results(field(a.Thread, "ok", text))
}

func errorReply(a lua.Args) []lua.Value {
	text, ok := a.At(1).(string)
	if !ok || len(a.Values) != 1 {
		text = errReplyArguments
	}
	kind, message, found := strings.Cut(strings.TrimPrefix(lua.CString(text), "-"), " ")
	if !found {
		kind, message = "ERR", kind
	}
	a.Scan(len(text))
	return lua.Results(field(a.Thread, "err", kind+" "+strings.Trim(message, "\r\n")))
}

func sha1Hex(a lua.Args) []lua.Value {
	if len(a.Values) != 1 {
		raise(a, "ERR wrong number of arguments")
	}
	text, _ := lua.ToText(a.At(1)) // any other value counts as empty
	a.Scan(len(text))
	a.Charge(HashLen)
	return lua.Results(hashOf(text))
}

// wholeNumber returns the first argument without its fraction, and 0 if it is no number.
func wholeNumber(a lua.Args) float64 {
	n, _ := a.ToNumber(a.At(1))
	return math.Trunc(n)
}

func setProtocol(a lua.Args) []lua.Value {
	version := wholeNumber(a)
	if len(a.Values) != 1 {
		raise(a, "ERR redis.setresp() requires one argument.")
	} else if version != 2 && version != 3 {
		raise(a, "ERR RESP version must be 2 or 3.")
	}
	runOf(a.Thread).resp3 = version == 3
	return nil
}

// log only checks its arguments: the log of a node is for its operators.
func log(a lua.Args) []lua.Value {
	_, isNumber := a.ToNumber(a.At(1))
	switch level := wholeNumber(a); {
	case len(a.Values) < 2:
		raise(a, "ERR redis.log() requires two arguments or more.")
	case !isNumber:
		raise(a, "ERR First argument must be a number (log level).")
	case !(level >= 0 && level <= logWarning):
		raise(a, "ERR Invalid log level.")
	}
	return nil
}

// setReplication only checks its argument: every write goes to all replicas.
func setReplication(a lua.Args) []lua.Value {
	if len(a.Values) != 1 {
		raise(a, "ERR redis.set_repl() requires one argument.")
	} else if flags := wholeNumber(a); !(flags >= 0 && flags <= replicateAll) {
		raise(a, "ERR Invalid replication flags. Use REPL_AOF, REPL_REPLICA, REPL_ALL or REPL_NONE.")
	}
	return nil
}

func call(a lua.Args) []lua.Value {
	reply := command(a)
	if table, ok := reply.(*lua.Table); ok && a.Get(table, "err") != nil {
		a.Raise(table)
	}
	return lua.Results(reply)
}

// formatArgument writes a number for a command. Redis converts whole numbers to integers first, so zero loses its sign.
func formatArgument(n float64) string {
	if n == 0 {
		return "0"
	}
	return FormatDouble(n)
}

// commandSteps is what a command counts. It may have waited for other nodes, so the time is checked after each.
const commandSteps = 1 << 10

// command executes the arguments as a command, and returns the reply.
func command(a lua.Args) lua.Value {
	if len(a.Values) == 0 {
		return field(a.Thread, "err", "ERR Please specify at least one argument for this redis lib call")
	}
	args, size := make([][]byte, len(a.Values)), 0
	for i, v := range a.Values {
		if n, ok := v.(float64); ok {
			v = formatArgument(n)
		}
		text, ok := v.(string)
		if !ok {
			return field(a.Thread, "err", "ERR Lua redis lib command arguments must be strings or integers")
		}
		a.Charge(len(text))
		args[i], size = []byte(text), size+len(text)
	}
	r := runOf(a.Thread)
	if r.timer.Stop(); r.Allocated != nil {
		*r.Allocated = r.MaxBytes - a.Left()
	}
	defer r.timer.Reset(r.MaxTime) // taking a long reply apart belongs to the command
	reply, err := r.Do(args, r.resp3)
	if err != nil {
		a.Abort(err)
	}
	a.Refund(size) // what the command keeps of them counts for its rows
	a.Charge(len(reply))
	a.Step(commandSteps)
	return fromReply(a.Thread, &reply)
}

// fromReply takes a reply off the beginning of some bytes.
func fromReply(t *lua.Thread, rest *[]byte) lua.Value {
	line, after, _ := bytes.Cut(*rest, []byte("\r\n"))
	kind, text := line[0], string(line[1:])
	switch *rest = after; kind {
	case '+':
		return field(t, "ok", text)
	case '-':
		return t.SetFields(field(t, "err", text), lua.Field{Name: "ignore_error_stats_update", Value: true})
	case '_':
		return nil
	}
	switch n, _ := strconv.ParseFloat(text, 64); {
	case kind == ':':
		return n
	case kind == ',':
		return t.Record(lua.Field{Name: "double", Value: n})
	case n < 0:
		return false
	case kind == '$':
		*rest = after[int(n)+2:]
		return string(after[:int(n)])
	default:
		return fromAggregate(t, kind, int(n), rest)
	}
}

func fromAggregate(t *lua.Thread, kind byte, n int, rest *[]byte) *lua.Table {
	table := t.NewTable(0, 0)
	for i := range n {
		switch item := fromReply(t, rest); kind {
		case '%':
			t.Set(table, item, fromReply(t, rest))
		case '~':
			t.Set(table, item, true)
		default:
			t.SetElement(table, i+1, item)
		}
	}
	switch kind {
	case '%':
		return t.Record(lua.Field{Name: "map", Value: table})
	case '~':
		return t.Record(lua.Field{Name: "set", Value: table})
	}
	return table
}
