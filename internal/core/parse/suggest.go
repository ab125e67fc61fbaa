// Package parse parses user input: it reads percentages, sizes and durations in the forms that other tools accept, and
// suggests the closest name for a misspelled one. Every flag, setting and configuration file uses it, so all accept the same
// forms.
package parse

import "github.com/agnivade/levenshtein"

// closeBy is the greatest distance between a word and the name that is suggested for it.
const closeBy = 2

// Nearest returns the name that is most similar to a word, "" if none is close.
func Nearest(word string, names []string) string {
	nearest, least := "", closeBy+1
	for _, name := range names {
		if d := levenshtein.ComputeDistance(word, name); d < least {
			nearest, least = name, d
		}
	}
	return nearest
}
