package engine

import (
	"bytes"
	"errors"
	"maps"
	"slices"
	"strings"

	"github.com/kvasirdb/kvasir/internal/core/partition"
	"github.com/kvasirdb/kvasir/internal/core/topology"
	"github.com/kvasirdb/kvasir/internal/redis/database"
	"github.com/kvasirdb/kvasir/internal/redis/function"
	"github.com/kvasirdb/kvasir/internal/redis/glob"
	"github.com/kvasirdb/kvasir/internal/redis/rdb"
	"github.com/kvasirdb/kvasir/internal/redis/script"
)

// This file has FCALL and FUNCTION. Package function says how libraries are stored.

func fcall(c *call) any {
	s, err := c.currentLibraries().Find(c.ctx, c.args[1], c.scriptCall())
	checkLibrary(err)
	require(s != nil, "ERR Function not found")
	n, ok := Integer(c.args[2])
	require(ok, "ERR Bad number of keys provided")
	refused := checkKeyCount(n, c.args)
	require(refused == "", string(refused))
	require(s.NoWrites || c.Has(Writes), ErrWriteFlag)
	return c.runScript(s)
}

// currentLibraries returns those that a call of a function uses.
func (c *call) currentLibraries() *function.Libraries {
	var libraries *function.Libraries
	var err error
	if c.Rule == partition.None || c.changedLibraries || c.rows.Holds([]byte(database.FunctionsDigest)) {
		libraries, err = c.Functions.Read(c.Namespace, func(key []byte) ([]byte, error) { return c.row(key).Value, nil })
	} else {
		libraries, err = c.Functions.Recent(c.ctx, c.Namespace)
	}
	checkLibrary(err)
	return libraries
}

// checkLibrary is check for an error that may be a reply.
func checkLibrary(err error) {
	if _, isReply := err.(script.LibraryError); isReply || err == function.ErrDamaged {
		err = Error(err.Error())
	}
	check(err)
}

// traitsOfFunction returns those of a subcommand of FUNCTION.
func traitsOfFunction(traits Traits, args [][]byte) Traits {
	switch subcommand(args) {
	case "load", "restore":
		return traits
	case "delete", "flush":
		return traits | Frees
	case "kill":
		return Plain | Connection
	}
	return traits &^ Writes
}

func functionCommand(c *call) any {
	switch subcommand(c.args) {
	case "load":
		return c.loadFunctions()
	case "restore":
		return c.restoreFunctions()
	case "delete":
		set, name := c.storedLibraries(), string(c.args[2])
		require(set[name] != nil, "ERR Library not found")
		delete(set, name)
		c.storeLibraries(set, true)
		return OK
	case "flush":
		c.requireSubcommandSyntax(len(c.args) <= 3)
		require(len(c.args) == 2 || is(c.args[2], "sync") || is(c.args[2], "async"), "ERR FUNCTION FLUSH only supports SYNC|ASYNC option")
		c.storeLibraries(nil, true)
		return OK
	case "list":
		return c.listFunctions()
	case "dump":
		return rdb.DumpFunctions(topology.Convert(c.storedLibraries().Sorted(), func(l *function.Library) string { return l.Code }))
	case "stats":
		return c.functionStats()
	}
	return bySession(c)
}

func (c *call) storedLibraries() function.Set {
	set, err := function.Decode(c.row([]byte(database.Functions)).Value)
	checkLibrary(err)
	return set
}

// storeLibraries replaces the libraries of the namespace. frees says that none was added.
func (c *call) storeLibraries(set function.Set, frees bool) {
	if _, err := set.Index(); err != nil {
		refuse("%s", err)
	}
	encoded := set.Encode()
	if !frees {
		c.checkLibrariesSize(len(encoded))
	}
	c.putLibraryRow(database.Functions, encoded, frees)
	c.putLibraryRow(database.FunctionsDigest, function.Digest(encoded), frees)
	c.changedLibraries = true
}

func (c *call) putLibraryRow(key string, value []byte, frees bool) {
	check(c.rows.Put([]byte(key), value, Never, frees))
	c.result.Written = append(c.result.Written, []byte(key))
}

func (c *call) checkLibrariesSize(size int) {
	if limit := min(function.MaxBytes, c.MaxValueBytes); size > limit {
		refuse("ERR the libraries of a namespace can have %d KiB together: remove some with FUNCTION DELETE", limit>>10)
	}
}

// loadLibrary returns the library for some code.
func (c *call) loadLibrary(code string) *function.Library {
	c.requireUpgrade("a library of functions") // older nodes would evict it, and delete it with FLUSHALL
	check(c.checkWork())
	library, err := c.Functions.Scripts.LoadLibrary(c.ctx, code, c.scriptCall())
	checkLibrary(err)
	return &function.Library{Name: library.Name, Code: code, Functions: library.Functions}
}

func (c *call) loadFunctions() any {
	last, replaces := len(c.args)-1, false
	for _, option := range c.args[2:last] {
		replaces = is(option, "replace")
		if !replaces {
			refuse("ERR Unknown option given: %.128s", option)
		}
	}
	set, code := c.storedLibraries(), string(c.args[last])
	name, err := script.LibraryName(code)
	checkLibrary(err)
	if set[name] != nil && !replaces {
		refuse("ERR Library '%s' already exists", name)
	}
	set[name] = c.loadLibrary(code)
	c.storeLibraries(set, false)
	return name
}

func (c *call) restoreFunctions() any {
	c.requireSubcommandSyntax(len(c.args) <= 4)
	policy := "append"
	if len(c.args) == 4 {
		policy = strings.ToLower(string(c.args[3]))
	}
	require(slices.Contains([]string{"append", "replace", "flush"}, policy), "ERR Wrong restore policy given, value should be either FLUSH, APPEND or REPLACE.")
	restored, set := c.librariesIn(c.args[2]), function.Set{}
	if policy != "flush" {
		set = c.storedLibraries()
	}
	for _, library := range restored.Sorted() {
		if set[library.Name] != nil && policy == "append" {
			refuse("ERR Library %s already exists", library.Name)
		}
	}
	maps.Copy(set, restored)
	c.storeLibraries(set, false)
	return OK
}

// librariesIn returns those of a payload of FUNCTION DUMP.
func (c *call) librariesIn(payload []byte) function.Set {
	var codes []string
	size := 0
	err := rdb.RestoreFunctions(payload, func(code string) error {
		_, err := script.LibraryName(code)
		checkLibrary(err)
		size += len(code)
		c.checkLibrariesSize(size) // a small payload can expand to any size
		codes = append(codes, code)
		return nil
	})
	require(!errors.Is(err, rdb.ErrChecksum), "ERR DUMP payload version or checksum are wrong")
	require(!errors.Is(err, rdb.ErrNoFunction), "ERR given type is not a function")
	if err != nil {
		refuse("ERR cannot read the payload: %s", err)
	}
	set := function.Set{}
	for _, code := range codes {
		library := c.loadLibrary(code)
		if set[library.Name] != nil {
			refuse("ERR Library '%s' already exists", library.Name)
		}
		set[library.Name] = library
	}
	return set
}

func (c *call) listFunctions() any {
	var like []byte
	withCode := false
	for w := words(c.args[2:]); len(w) > 0; {
		switch {
		case !withCode && w.flag("withcode", &withCode):
		case like == nil && w.has("libraryname", 0):
			require(len(w) > 0, "ERR library name argument was not given")
			like = present(bytes.ToLower(w.next()))
		default:
			refuse("ERR Unknown argument %.128s", w.next())
		}
	}
	reply := []any{}
	for _, library := range c.storedLibraries().Sorted() {
		if like != nil && !glob.Matches(like, []byte(strings.ToLower(library.Name))) {
			continue
		}
		entry := Map{"library_name", library.Name, "engine", "LUA", "functions", each(library.Functions, describeFunction)}
		if withCode {
			entry = append(entry, "library_code", library.Code)
		}
		reply = append(reply, entry)
	}
	return reply
}

func describeFunction(f script.Function) any {
	var description any
	if f.Description != nil {
		description = *f.Description
	}
	flags := topology.Convert(f.Flags.Names(), func(name string) Status { return Status(name) })
	return Map{"name", f.Name, "description", description, "flags", Flags(flags)}
}

func (c *call) functionStats() any {
	set, functions := c.storedLibraries(), 0
	for _, library := range set {
		functions += len(library.Functions)
	}
	var running any
	if r := c.Functions.Scripts.LongestFunction(c.Namespace); r != nil {
		running = Map{"name", r.Name, "command", each(r.Command, func(word string) any { return word }), "duration_ms", r.For.Milliseconds()}
	}
	return Map{"running_script", running, "engines", Map{"LUA", Map{"libraries_count", len(set), "functions_count", functions}}}
}
