package quorum

import (
	"errors"
	"fmt"
	"strconv"
)

// Words lists the forms of a quorum, for help texts.
const Words = `a count (2), a percentage of N (40%), one, quorum or all`

// Normalize checks a quorum that a person has typed, and returns it as String writes it. Unlike Parse, it refuses the empty string.
func Normalize(text string) (string, error) {
	spec, err := Parse(text)
	if err == nil && spec.IsZero() {
		err = errors.New("want a count (2), a percentage (40%), one, quorum or all")
	}
	return spec.String(), err
}

// Text writes a quorum with the number of replicas that it stands for among n: 2 (quorum), 2 (40%), 3.
func (s Spec) Text(n int) string {
	need := strconv.Itoa(s.Need(n))
	if s.String() == need || s.Place() != "" {
		return s.String()
	}
	return fmt.Sprintf("%s (%s)", need, s)
}
