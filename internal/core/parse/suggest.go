// Package parse parses user input: it reads percentages, sizes and durations in the forms that other tools accept, and
// suggests the closest name for a misspelled one. Every flag, setting and configuration file uses it, so all accept the same
// forms.
package parse

// closeBy is the greatest distance between a word and the name that is suggested for it.
const closeBy = 2

// Nearest returns the name that is most similar to a word, "" if none is close.
func Nearest(word string, names []string) string {
	nearest, least := "", closeBy+1
	for _, name := range names {
		if d := Distance(word, name); d < least {
			nearest, least = name, d
		}
	}
	return nearest
}

// Distance returns how many bytes must be inserted, deleted or replaced to turn a into b
// (Levenshtein).
func Distance(a, b string) int {
	row := make([]int, len(b)+1)
	for j := range row {
		row[j] = j
	}
	for i := range len(a) {
		diagonal := row[0]
		row[0] = i + 1
		for j := range len(b) {
			replaced := diagonal
			if a[i] != b[j] {
				replaced++
			}
			diagonal, row[j+1] = row[j+1], min(replaced, row[j]+1, row[j+1]+1)
		}
	}
	return row[len(b)]
}
