package engine

import (
	"bytes"
	"fmt"
	"slices"

	"github.com/zeebo/xxh3"
)

// This file has the commands that compare a string with a value or a digest. So a lock is released or renewed by its holder alone.

// comparison is one of comparisonOptions with its argument.
type comparison struct {
	option  string
	operand []byte
}

var comparisonOptions = []string{"ifeq", "ifne", "ifdeq", "ifdne"}

// comparisonOption returns the option that a word names, or "".
func comparisonOption(word []byte) string {
	i := slices.IndexFunc(comparisonOptions, func(option string) bool { return is(word, option) })
	if i < 0 {
		return ""
	}
	return comparisonOptions[i]
}

// holds reports whether a string meets the condition. A key without a value differs from everything.
func (k comparison) holds(value []byte) bool {
	wantsEqual := k.option == "ifeq" || k.option == "ifdeq"
	switch {
	case value == nil:
		return !wantsEqual
	case k.option == "ifeq" || k.option == "ifne":
		return bytes.Equal(value, k.operand) == wantsEqual
	}
	require(len(k.operand) == 16, "ERR must be exactly 16 hexadecimal characters")
	return is(k.operand, digestOf(value)) == wantsEqual
}

func digestOf(value []byte) string { return fmt.Sprintf("%016x", xxh3.Hash(value)) }

func digest(c *call) any {
	value := c.text(c.args[1]).Value
	return orNull(digestOf(value), value != nil)
}

func delifeq(c *call) any {
	return comparison{"ifeq", c.args[2]}.holds(c.text(c.args[1]).Value) && getdel(c) != nil
}

func delex(c *call) any {
	if len(c.args) == 2 {
		return del(c)
	}
	c.requireArity(len(c.args) == 4)
	value := c.get(c.args[1]).Value
	if value == nil {
		return false
	}
	require(!c.isCollection(value), "ERR Key should be of string type if conditions are specified")
	k := comparison{comparisonOption(c.args[2]), c.args[3]}
	require(k.option != "", "ERR Invalid condition. Use IFEQ, IFNE, IFDEQ, or IFDNE")
	return k.holds(value) && getdel(c) != nil
}

func traitsOfDelex(traits Traits, args [][]byte) Traits {
	if len(args) == 2 {
		return traits
	}
	return traits&^Plain | Edits
}
