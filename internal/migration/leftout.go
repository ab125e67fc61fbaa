package migration

import (
	"cmp"
	"fmt"
)

// LeftOut counts what the option Partial has left out, as a whole or in part.
type LeftOut struct {
	Keys, Commands, Libraries int64 `json:",omitempty"`
	// First describes the first of them.
	First string `json:",omitempty"`
}

// Any reports whether something was left out.
func (l LeftOut) Any() bool { return l != LeftOut{} }

// omission is something that Kvasir lacks.
type omission struct {
	// count is what it adds to a LeftOut.
	count     LeftOut
	what, why string
}

func keyOmission(key, why string) omission {
	return omission{count: LeftOut{Keys: 1}, what: fmt.Sprintf("key %.100q", key), why: why}
}

func commandOmission(key, why string) omission {
	return omission{count: LeftOut{Commands: 1}, what: fmt.Sprintf("key %.100q", key), why: why}
}

func libraryOmission(why string) omission {
	return omission{count: LeftOut{Libraries: 1}, what: "a library of functions", why: why}
}

// impassable is the error of a command at which each follower would stop again. Only a new snapshot leads past it.
type impassable struct{ error }

// Unwrap returns the cause, which is permanent.
func (i impassable) Unwrap() error { return permanent(i) }

// leaveOut returns the error for an omission. With Partial, it counts the omission instead, and warns once for each cause.
func (o *Options) leaveOut(total *LeftOut, one omission) error {
	text := one.what + ": " + one.why
	if !o.Partial {
		return impassable{fmt.Errorf("%s; to leave such things out, use --partial", text)}
	}
	total.Keys += one.count.Keys
	total.Commands += one.count.Commands
	total.Libraries += one.count.Libraries
	total.First = cmp.Or(total.First, text)
	o.warnOnce(one.why, "left out, now and from now on: "+text)
	return nil
}
