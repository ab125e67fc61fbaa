package console

import (
	"html/template"
	"regexp"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/kvasirdb/kvasir/internal/core/topology"
	"github.com/kvasirdb/kvasir/internal/present/display"
	topologyv1 "github.com/kvasirdb/kvasir/proto/kvasir/topology/v1"
)

// templates are parsed for the first viewer, so that a process which nobody looks at does not hold them.
var templates = sync.OnceValue(func() *template.Template {
	return template.Must(template.New("").Funcs(template.FuncMap{
		"time": func(ms uint64) time.Time { return time.UnixMilli(int64(ms)).UTC() }, "table": tableOf, "words": wordsOf, "size": display.SizeText[uint64],
		"odd": func(i int) bool { return i%2 == 1 },
	}).ParseFS(files, "templates/*.html"))
})

// cell is a cell of a table of kvctl.
type cell struct {
	Text  string
	Right bool
}

// tableOf returns the titles and the rows of a table.
func tableOf(t *display.Table) (out struct {
	Titles []cell
	Rows   [][]cell
}) {
	titles, right := t.Columns()
	cells := func(texts []string) (row []cell) {
		for i, text := range texts {
			row = append(row, cell{text, right[i]})
		}
		return row
	}
	out.Titles, out.Rows = cells(titles), topology.Convert(t.Rows, cells)
	return out
}

// words are a sentence of kvctl, apart from the command at its end, if it has one.
type words struct{ Text, Command string }

var commandAtEnd = regexp.MustCompile(`^(.*?(?:: |with |run |use ))(kvctl [^:;]*)$`)

func wordsOf(sentence string) words {
	m := commandAtEnd.FindStringSubmatch(sentence)
	// Some sentences continue after the command, as in "kvctl ring plan shows the moves" and "run kvctl console, or set".
	if m == nil || strings.Contains(m[2], " the ") || strings.Contains(m[2], ", ") {
		return words{Text: sentence}
	}
	return words{m[1], m[2]}
}

// events are a part of the history, newest first, or why it is not known.
type events struct {
	Changes []*topologyv1.Change
	Problem error
}

func (l *pageView) events(limit int, keep func(*topologyv1.Change) bool) (out events) {
	all, err := l.session.changes.get(l.ctx)
	for _, c := range slices.Backward(all) {
		if len(out.Changes) < limit && keep(c) {
			out.Changes = append(out.Changes, c)
		}
	}
	return events{out.Changes, err}
}
