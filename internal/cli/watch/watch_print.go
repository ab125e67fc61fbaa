package watch

import (
	"bytes"
	"encoding/json"
	"time"

	"github.com/kvasirdb/kvasir/client"
	"github.com/kvasirdb/kvasir/internal/cli/terminal"
	"github.com/kvasirdb/kvasir/internal/gateway/jsondoc"
	"github.com/kvasirdb/kvasir/internal/present/display"
)

// remindEvery is how often a watch repeats on stderr that it is still held up.
const remindEvery = 30 * time.Second

// changePrinter writes the changes of a watch to stdout, and what holds it up to stderr.
type changePrinter struct {
	term                 *terminal.Terminal
	keysOnly, watermarks bool
	begun                bool
	// listed counts the records since the last list began.
	listed int
	// lostAt and stalledAt are when the trouble was last reported, or zero if there is none.
	lostAt, stalledAt time.Time
	// stalledMark is the watermark that stands still. A new stream repeats it before it knows that.
	stalledMark uint64
}

func (p *changePrinter) interrupted(cause error) {
	if time.Since(p.lostAt) >= remindEvery {
		p.lostAt = time.Now()
		p.term.Warn("the watch is interrupted, and tries again: %v", cause)
	}
}

// note says on stderr what a change tells about the state of the watch.
func (p *changePrinter) note(c client.Change) {
	if !p.lostAt.IsZero() {
		p.lostAt = time.Time{}
		p.term.Warn("the watch continues")
	}
	if !p.begun && c.Kind == client.Watermark && p.term.StderrIsTerminal {
		p.term.Say("waiting for changes; Ctrl-C ends the watch")
	}
	switch p.begun = true; {
	case c.Kind == client.Listing:
		p.listed = 0
	case c.Kind == client.Stored:
		p.listed++
	case c.Kind != client.Watermark:
	case c.Stalled != "" && time.Since(p.stalledAt) >= remindEvery:
		p.stalledAt, p.stalledMark = time.Now(), c.Timestamp
		if c.Timestamp == 0 {
			p.term.Warn("records may be missing, and will be listed again when their replicas are back: %s", c.Stalled)
		} else {
			p.term.Warn("the watermark stands at %s: %s", c.Time.Format(time.TimeOnly), c.Stalled)
		}
	case c.Stalled == "" && !p.stalledAt.IsZero() && c.Timestamp > p.stalledMark:
		p.stalledAt = time.Time{}
		p.term.Warn("the watermark advances again")
	}
}

func (p *changePrinter) print(c client.Change) error {
	if p.note(c); c.Kind == client.Watermark && !p.watermarks {
		return nil
	}
	var line bytes.Buffer
	var err error
	switch p.term.Format {
	case terminal.OutputJSON:
		enc := json.NewEncoder(&line)
		enc.SetEscapeHTML(false)
		err = enc.Encode(jsondoc.Change(c))
	case terminal.OutputYAML:
		err = terminal.WriteYAML(&line, []display.Object{jsondoc.Change(c)})
	default:
		line.WriteString(p.text(c) + "\n")
	}
	if err == nil {
		_, err = p.term.Stdout.Write(line.Bytes())
	}
	return terminal.WriteError(err)
}

func (p *changePrinter) text(c client.Change) string {
	switch c.Kind {
	case client.Listing:
		return "-- all present records follow"
	case client.Listed:
		if c.Stalled != "" {
			return "-- the list is incomplete, with " + display.Plural(p.listed, "record") + "; replicas that are out of reach may have others"
		}
		return "-- the list is complete, with " + display.Plural(p.listed, "record") + "; other keys do not exist"
	case client.Watermark:
		return "-- all changes up to " + changeTime(c.Time) + " have been shown"
	case client.Deleted:
		return changeTime(c.Time) + "  del  " + display.Quoted(c.Key)
	case client.Expired:
		return changeTime(c.Time) + "  expired  " + display.Quoted(c.Key)
	}
	line := changeTime(c.Time) + "  put  " + display.Quoted(c.Key)
	switch {
	case p.keysOnly:
	case c.WithoutValue:
		line += "  (the feed keeps no values)"
	case len(c.Value) == 0:
		line += `  ""`
	case p.term.StdoutIsTerminal:
		line += "  " + display.Shortened(c.Value, terminal.ShownValueBytes)
	default:
		line += "  " + display.Quoted(c.Value)
	}
	if !c.ExpiresAt.IsZero() {
		line += "  (expires " + changeTime(c.ExpiresAt) + ")"
	}
	return line
}

// changeTime writes a local time, with its date unless that is today.
func changeTime(t time.Time) string {
	if t.Format(time.DateOnly) == time.Now().Format(time.DateOnly) {
		return t.Format("15:04:05.000")
	}
	return t.Format("2006-01-02 15:04:05.000")
}
