package importexport

import (
	"fmt"
	"maps"
	"slices"
	"strings"
	"sync"
	"unicode"

	"github.com/kvasirdb/kvasir/internal/cli/terminal"
	"github.com/kvasirdb/kvasir/internal/present/display"
)

// refusals reports refused rows. For people, it summarizes rows with the same cause after the first few; programs
// get all of them.
type refusals struct {
	forPrograms bool

	mu struct {
		sync.Mutex
		n      int64
		causes map[string]*refusalCause
	}
}

// refusalCause is a reason for which several rows were refused.
type refusalCause struct {
	first     error
	rows      int64
	last, seq int
}

const (
	// shownRefusals is how many rows of a cause are reported one by one.
	shownRefusals = 5
	// refusalCauses bounds the number of causes; all further rows count as one more.
	refusalCauses = 100
)

func (r *refusals) count() int64 {
	r.mu.Lock()
	defer r.mu.Unlock()
	return r.mu.n
}

// add reports a refused row.
func (r *refusals) add(p *terminal.Progress, line int, why error) {
	r.mu.Lock()
	if r.mu.causes == nil {
		r.mu.causes = map[string]*refusalCause{}
	}
	r.mu.n++
	name := causeOf(why)
	if r.mu.causes[name] == nil && len(r.mu.causes) >= refusalCauses {
		name = "" // all further ones together
	}
	c := r.mu.causes[name]
	if c == nil {
		c = &refusalCause{first: why, seq: len(r.mu.causes)}
		r.mu.causes[name] = c
	}
	c.rows++
	c.last = max(c.last, line)
	show := r.forPrograms || c.rows <= shownRefusals
	r.mu.Unlock()
	if show {
		p.Say(refusalLine(line, why, r.forPrograms))
	}
}

// end reports how many rows of each cause were not shown.
func (r *refusals) end(p *terminal.Progress) {
	r.mu.Lock()
	defer r.mu.Unlock()
	if r.forPrograms {
		return
	}
	for _, c := range slices.SortedFunc(maps.Values(r.mu.causes), func(a, b *refusalCause) int { return a.seq - b.seq }) {
		if more := c.rows - shownRefusals; more > 0 {
			verb := "were"
			if more == 1 {
				verb = "was"
			}
			p.Say(fmt.Sprintf("%s up to line %d %s refused for the same reason: %s", display.Plural(more, "more row"), c.last, verb, c.first))
		}
	}
}

// causeOf returns the text of an error without numbers and quotations, which differ between rows.
func causeOf(err error) string {
	quoted := false
	return strings.Map(func(c rune) rune {
		if c == '"' {
			quoted = !quoted
		}
		if quoted || unicode.IsDigit(c) {
			return -1
		}
		return c
	}, err.Error())
}
