package script

import (
	"context"
	"fmt"
	"math"
	"slices"
	"strings"
	"sync/atomic"
	"time"

	"github.com/kvasirdb/kvasir/internal/redis/script/lua"
)

// Versions are what the server tells scripts about itself, such as 7.4.0. Valkey is empty if it is compatible with no version of Valkey.
type Versions struct{ Redis, Valkey string }

// environments has the global variables of all threads. They are frozen, as in Redis.
type environments struct {
	versions Versions
	// calls is for functions. A script gets a copy of its global variables, with KEYS and ARGV.
	calls lua.Environment
	// loads is for a library while it registers its functions.
	loads lua.Environment
}

// lastEnvironments saves building them for each script. The versions change only with an upgrade or a setting.
var lastEnvironments atomic.Pointer[environments]

func environmentsFor(versions Versions) *environments {
	if last := lastEnvironments.Load(); last != nil && last.versions == versions {
		return last
	}
	e := &environments{versions: versions}
	err := lua.Run(context.Background(), math.MaxInt, func(t *lua.Thread) {
		e.calls = t.Standard()
		addGlobals(t, e.calls.Globals, versions)
		e.loads = lua.Environment{StringMeta: e.calls.StringMeta, Globals: loadGlobals(t, versions)}
	})
	if err != nil {
		panic(err)
	}
	lastEnvironments.Store(e)
	return e
}

func addGlobals(t *lua.Thread, globals *lua.Table, versions Versions) {
	server := t.Library(slices.Concat(redisLibrary, logLibrary, versions.fields())...)
	t.SetFields(globals, []lua.Field{
		{Name: "_G", Value: globals},
		{Name: "pcall", Value: pcall},
		{Name: "redis", Value: server},
		{Name: "server", Value: server},
		{Name: "os", Value: t.Library(lua.Field{Name: "clock", Value: clock})},
		{Name: "cjson", Value: t.Library(jsonLibrary(nil)...)},
		{Name: "bit", Value: t.Library(bitLibrary...)},
		{Name: "cmsgpack", Value: t.Library(msgpackLibrary...)},
		{Name: "struct", Value: t.Library(structLibrary...)},
		{Name: "coroutine", Value: t.Library(missing("coroutine.", "create resume running status wrap yield")...)},
	}...)
	t.SetFields(globals, missing("", "collectgarbage gcinfo load loadstring")...)
	seal(t, globals)
}

// loadGlobals returns the few that a library has while it is loaded. It can reach neither keys nor clocks nor random numbers, so it
// registers the same functions at every node.
func loadGlobals(t *lua.Thread, versions Versions) *lua.Table {
	register := []lua.Field{{Name: "register_function", Value: registerFunction}}
	server := seal(t, t.Record(slices.Concat(register, logLibrary, versions.fields())...))
	return seal(t, t.Record(lua.Field{Name: "redis", Value: server}, lua.Field{Name: "server", Value: server}))
}

// seal freezes a table, and makes it an error to read a name that the table lacks.
func seal(t *lua.Thread, table *lua.Table) *lua.Table {
	t.SetMetatable(table, t.Library(lua.Field{Name: "__index", Value: unknownGlobal}))
	return table.Freeze()
}

func (v Versions) fields() []lua.Field {
	fields := []lua.Field{{Name: "SERVER_NAME", Value: "redis"}}
	add := func(name, version string) {
		var major, minor, patch int
		if _, err := fmt.Sscanf(version, "%d.%d.%d", &major, &minor, &patch); err == nil {
			fields = append(fields, lua.Field{Name: name, Value: version}, lua.Field{Name: name + "_NUM", Value: float64(major<<16 | minor<<8 | patch)})
		}
	}
	add("REDIS_VERSION", v.Redis)
	add("VALKEY_VERSION", v.Valkey)
	return fields
}

// clock is os.clock. In Redis it is the CPU time of a process that runs one script at a time, and scripts use only its differences. The
// CPU time of a node includes all its other work, so this is the time since the script began.
func clock(a lua.Args) []lua.Value {
	return lua.Results(time.Since(runOf(a.Thread).began).Seconds())
}

// missing returns functions that Redis has, and that end a script here.
func missing(prefix, names string) (fields []lua.Field) {
	for name := range strings.FieldsSeq(names) {
		fields = append(fields, lua.Field{Name: name, Value: lua.Missing(prefix + name)})
	}
	return fields
}

func unknownGlobal(a lua.Args) []lua.Value {
	name, ok := lua.ToText(a.At(2))
	if !ok {
		a.Errorf("Second argument to luaProtectedTableError must be a string or number")
	}
	a.Errorf("Script attempted to access nonexistent global variable '%s'", lua.CString(name))
	return nil
}

// pcall is that of Redis, which returns the text of an error reply in the place of its table.
func pcall(a lua.Args) []lua.Value {
	if len(a.Values) == 0 {
		return lua.Results(false, "attempt to call a boolean value")
	}
	results := lua.Pcall(a)
	if results[0] == false {
		if raised, ok := results[1].(*lua.Table); ok {
			text := a.Index(raised, "err")
			if _, ok := lua.ToText(text); ok {
				return lua.Results(false, text)
			}
			return append(results, text)
		}
	}
	return results
}
