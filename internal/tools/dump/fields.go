package dump

import (
	"errors"
	"slices"
	"strconv"
	"strings"
)

// MaxFieldExpiry is the latest expiry of a field in Kvasir and Redis, in the year 4199. It stands for the later ones that Valkey accepts.
const MaxFieldExpiry = 1<<46 - 1

// FieldExpiry returns when a field of a hash expires, in milliseconds since 1970. It is 0 for never, and for a word that is no time.
func (m Member) FieldExpiry() int64 {
	if len(m) != 3 {
		return 0
	}
	at, _ := strconv.ParseInt(m[2], 10, 64)
	return min(max(at, 0), MaxFieldExpiry)
}

// AskExpiries returns the command that asks when some fields of a hash expire.
// REQUIRES: there is a field.
func AskExpiries(key string, fields []Member) []string {
	words := []string{"hpexpiretime", key, "fields", strconv.Itoa(len(fields))}
	for _, field := range fields {
		words = append(words, field[0])
	}
	return words
}

// WithExpiries adds the reply of AskExpiries to the fields. It drops those that have expired or were deleted since they were read.
func WithExpiries(fields []Member, reply any) []Member {
	const noField = -2
	times := list(reply)
	if len(times) != len(fields) {
		return fields
	}
	var present []Member
	for i, field := range fields {
		switch at, _ := times[i].(int64); {
		case at > 0:
			present = append(present, Member{field[0], field[1], strconv.FormatInt(min(at, MaxFieldExpiry), 10)})
		case at != noField:
			present = append(present, field)
		}
	}
	return present
}

// LacksExpiries reports whether the error of AskExpiries says that the server is too old to have any.
func LacksExpiries(err error) bool {
	refusal, _ := errors.AsType[Refusal](err)
	return strings.HasPrefix(string(refusal), "ERR unknown command") || strings.Contains(string(refusal), "command 1 is unknown")
}

// emitFields emits those of a hash with their expiries. It asks for a piece at a time, since long names may not fit into one command.
func (r *reader) emitFields(fields []Member) {
	for piece := range pieces(fields) {
		if r.FieldsMayExpire && !r.ended {
			reply, err := r.Do(AskExpiries(r.Name, piece)...)
			if LacksExpiries(err) {
				r.FieldsMayExpire = false
			} else if err != nil {
				r.fail(err)
			}
			piece = WithExpiries(piece, reply)
		}
		r.emit(piece...)
	}
}

// expiryCommands returns those that give fields their expiries: one for each time.
func expiryCommands(key string, fields []Member) (commands [][]string) {
	names := map[int64][]string{}
	var times []int64
	for _, field := range fields {
		at := field.FieldExpiry()
		if at == 0 {
			continue
		}
		if names[at] == nil {
			times = append(times, at)
		}
		names[at] = append(names[at], field[0])
	}
	for _, at := range times {
		commands = append(commands, slices.Concat([]string{"hpexpireat", key, strconv.FormatInt(at, 10), "fields", strconv.Itoa(len(names[at]))}, names[at]))
	}
	return commands
}
