package terminal

import (
	"fmt"
	"io"
	"strings"
	"sync/atomic"
	"time"

	"github.com/kvasirdb/kvasir/internal/backup"
	"github.com/kvasirdb/kvasir/internal/present/display"
)

// Progress shows the progress of a long command on stderr. While it runs only its goroutine writes there, so that
// lines and the bar do not mix.
type Progress struct {
	verb string
	// Total is the size of the whole in bytes, 0 if it is not known.
	Total int64
	// sizes has the bar show how many bytes are done.
	sizes bool
	// of is what the progress is about, or nil if rows and bytes count it.
	of    *backup.Progress
	Rows  atomic.Int64
	Bytes atomic.Int64

	out   io.Writer
	bar   bool
	Start time.Time
	// lines holds a few lines. When it is full, say waits.
	lines chan string
	stop  chan struct{}
	ended chan struct{}
}

const (
	BarWidth = 24
	barEvery = 100 * time.Millisecond
)

// StartProgress starts the goroutine. End must be called.
func StartProgress(out io.Writer, bar bool, verb string, total int64) *Progress {
	return (&Progress{verb: verb, Total: total, out: out, bar: bar}).begin()
}

// StartBackupProgress is StartProgress for a backup or restore, of which people also want to know the size.
// of may be nil.
func StartBackupProgress(term *Terminal, verb string, total int64, of *backup.Progress) *Progress {
	return (&Progress{verb: verb, Total: total, of: of, out: term.Stderr, bar: term.StderrIsTerminal, sizes: true}).begin()
}

func (p *Progress) begin() *Progress {
	p.Start, p.lines, p.stop, p.ended = time.Now(), make(chan string, 16), make(chan struct{}), make(chan struct{})
	go p.run()
	return p
}

func (p *Progress) run() {
	defer close(p.ended)
	var tick <-chan time.Time
	if p.bar {
		t := time.NewTicker(barEvery)
		defer t.Stop()
		tick = t.C
	}
	for {
		select {
		case line := <-p.lines:
			p.write(line)
		case <-tick:
			fmt.Fprint(Unescaped(p.out), ClearLine, p.status(time.Since(p.Start)))
		case <-p.stop:
			for len(p.lines) > 0 {
				p.write(<-p.lines)
			}
			p.write("")
			return
		}
	}
}

// write replaces the bar with a line.
func (p *Progress) write(line string) {
	if p.bar {
		fmt.Fprint(Unescaped(p.out), ClearLine)
	}
	if line != "" {
		fmt.Fprintln(p.out, line)
	}
}

// Say writes a line to stderr. It does nothing after end.
func (p *Progress) Say(line string) {
	select {
	case p.lines <- line:
	case <-p.ended:
	}
}

// End removes the bar, and returns when all lines are written.
func (p *Progress) End() {
	close(p.stop)
	<-p.ended
}

// status is the text of the bar.
func (p *Progress) status(elapsed time.Duration) string {
	rows, bytes := p.Rows.Load(), p.Bytes.Load()
	if p.of != nil {
		rows, bytes = p.of.Records.Load(), p.of.Bytes.Load()
	}
	text := fmt.Sprintf("%s rows  %s rows/s", display.CountText(rows), display.RateText(PerSecond(rows, elapsed)))
	if p.sizes {
		text = display.SizeText(bytes) + "  " + text
	}
	if p.Total <= 0 {
		return p.verb + "  " + text
	}
	share := min(float64(bytes)/float64(p.Total), 1)
	if left := display.TimeLeft(uint64(bytes), uint64(p.Total), elapsed); left > 0 {
		text += fmt.Sprintf("  about %s left", display.DurationText(left))
	}
	return fmt.Sprintf("%s  %s %3.0f%%  %s", p.verb, BarOf(share, BarWidth), share*100, text)
}

// BarOf draws a bar that is filled to a share, 0 to 1.
func BarOf(share float64, width int) string {
	full := int(share*float64(width) + 0.5)
	return strings.Repeat("█", full) + strings.Repeat("░", width-full)
}

func PerSecond(n int64, elapsed time.Duration) float64 {
	if elapsed <= 0 {
		return 0
	}
	return float64(n) / elapsed.Seconds()
}
