package engine

import (
	"maps"
	"slices"
	"strings"
)

// table has the commands by their names. It is set once, by init: the commands of scripts look into it.
var table = map[string]*Command{}

// Commands returns all commands, in the order of their names.
func Commands() []*Command {
	return slices.SortedFunc(maps.Values(table), func(a, b *Command) int { return strings.Compare(a.Name, b.Name) })
}

// Find returns the row for a command, or nil.
func Find(args [][]byte) *Command {
	var lower [32]byte
	name := args[0]
	if len(name) > len(lower) {
		return nil
	}
	for i, b := range name {
		if 'A' <= b && b <= 'Z' {
			b += 'a' - 'A'
		}
		lower[i] = b
	}
	return table[string(lower[:len(name)])]
}

// Where commands have their keys.
var (
	none          = KeySpec{}
	one           = KeySpec{First: 1, Last: 1, Step: 1}
	two           = KeySpec{First: 1, Last: 2, Step: 1}
	second        = KeySpec{First: 2, Last: 2, Step: 1}
	rest          = KeySpec{First: 1, Last: -1, Step: 1}
	fromSecond    = KeySpec{First: 2, Last: -1, Step: 1}
	butLast       = KeySpec{First: 1, Last: -2, Step: 1}
	everyOther    = KeySpec{First: 1, Last: -1, Step: 2}
	counted       = KeySpec{countAt: 1}
	countedLater  = KeySpec{countAt: 2}
	oneAndCounted = KeySpec{First: 1, Last: 1, Step: 1, countAt: 2}
	streams       = KeySpec{streams: true}
	oneAndStored  = KeySpec{First: 1, Last: 1, Step: 1, stores: true}
)

// add adds a row for each of some names, and returns the last one.
func add(names string, arity int, keys KeySpec, traits Traits, run func(*call) any) (last *Command) {
	for name := range strings.FieldsSeq(names) {
		last = &Command{Name: name, Arity: arity, KeySpec: keys, Traits: traits, run: run}
		table[name] = last
	}
	return last
}

func init() {
	addStrings()
	addKeys()
	addHashes()
	addCollections()
	addServer()
	addReplication()
	addHelp()
}
