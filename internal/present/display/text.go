// Package display writes sizes, durations, tables and JSON documents in the one form that kvctl and the console share, and reads the
// durations that people type into both. It knows no terminal and no cluster.
package display

import (
	"cmp"
	"fmt"
	"strconv"
	"strings"
	"time"

	"github.com/dustin/go-humanize"
	"github.com/rivo/uniseg"

	"github.com/kvasirdb/kvasir/internal/core/parse"
	"github.com/kvasirdb/kvasir/internal/core/quorum"
	"github.com/kvasirdb/kvasir/internal/core/topology"
)

// SizeText writes a number of bytes for people.
func SizeText[T int | int64 | uint64](n T) string {
	if n < 1<<10 {
		return fmt.Sprintf("%d B", n)
	}
	units := []string{"KiB", "MiB", "GiB", "TiB", "PiB", "EiB"}
	f := float64(n) / 1024
	for f >= 1023.95 && len(units) > 1 {
		f /= 1024
		units = units[1:]
	}
	if f >= 99.95 {
		return fmt.Sprintf("%.0f %s", f, units[0])
	}
	return fmt.Sprintf("%.1f %s", f, units[0])
}

// DurationText writes a duration for people.
func DurationText(d time.Duration) string { return parse.DurationText(d) }

// Millis is a duration given in milliseconds, and MillisText writes it for people.
func Millis[T int64 | uint64](ms T) time.Duration { return time.Duration(ms) * time.Millisecond }

func MillisText[T int64 | uint64](ms T) string { return DurationText(Millis(ms)) }

// MicroText writes a latency in microseconds; 0 stands for none measured.
func MicroText(us uint64) string {
	if us == 0 {
		return "-"
	}
	return DurationText(time.Duration(us) * time.Microsecond)
}

// PercentText writes a share, of which 1 is everything.
func PercentText[T ~float64](share T) string { return fmt.Sprintf("%.0f%%", 100*share) }

// LocalTime writes a time in milliseconds since 1970 in the time zone of the machine, as people compare it
// with their clocks.
func LocalTime[T int64 | uint64](ms T) string {
	return time.UnixMilli(int64(ms)).Format("2006-01-02 15:04:05")
}

// RateText writes how often something happens in a second.
func RateText(perSecond float64) string {
	switch {
	case perSecond == 0:
		return "0"
	case perSecond < 10:
		return fmt.Sprintf("%.1f", perSecond)
	}
	return CountText(int64(perSecond + 0.5))
}

// CountText writes a number with commas between the thousands.
func CountText[T int | int64 | uint64](n T) string { return humanize.Comma(int64(n)) }

// Plural writes a number with its noun.
func Plural[T int | int64 | uint64](n T, noun string) string { return parse.Plural(n, noun) }

// Quoted writes bytes on one line: unchanged if people can read them, else as a Go string.
func Quoted(b []byte) string {
	s := string(b)
	if strings.HasPrefix(s, `"`) || !parse.Legible(s) {
		return parse.Quote(s)
	}
	return s
}

// Shortened is Quoted, cut to at most limit bytes, between characters as people see them.
func Shortened(b []byte, limit int) string {
	if len(b) <= limit {
		return Quoted(b)
	}
	return fmt.Sprintf("%s… (%s)", Quoted(b[:WholeCharacters(b, limit)]), SizeText(len(b)))
}

// WholeCharacters returns how many of the first limit bytes are whole characters, with their accents and
// joined parts.
func WholeCharacters(b []byte, limit int) int {
	end, state := 0, -1
	for rest := b; len(rest) > 0; {
		var character []byte
		if character, rest, _, state = uniseg.FirstGraphemeCluster(rest, state); end+len(character) > limit {
			break
		}
		end += len(character)
	}
	return end
}

// Fitted cuts a line to at most so many columns of a terminal; 0 is any number.
func Fitted(line string, columns int) string {
	if columns <= 0 || uniseg.StringWidth(line) <= columns {
		return line
	}
	var out strings.Builder
	width, state := 0, -1
	for rest := line; rest != ""; {
		var character string
		var w int
		character, rest, w, state = uniseg.FirstGraphemeClusterInString(rest, state)
		if width+w > columns-1 {
			break
		}
		width += w
		out.WriteString(character)
	}
	return out.String() + "…"
}

// CompareNames orders names as people do: node9 before node10.
func CompareNames(a, b string) int {
	headA, headB := strings.TrimRight(a, "0123456789"), strings.TrimRight(b, "0123456789")
	tailA, tailB := strings.TrimLeft(a[len(headA):], "0"), strings.TrimLeft(b[len(headB):], "0")
	return cmp.Or(strings.Compare(headA, headB), cmp.Compare(len(tailA), len(tailB)), strings.Compare(tailA, tailB), strings.Compare(a, b))
}

// Alternatives writes names as "a", "b" or "c".
func Alternatives(names []string) string {
	return Enumeration(topology.Convert(names, strconv.Quote), "or")
}

// Enumeration writes words with commas between them, and a conjunction before the last one.
func Enumeration(words []string, conjunction string) string {
	last := len(words) - 1
	if last < 1 {
		return strings.Join(words, "")
	}
	return strings.Join(words[:last], ", ") + " " + conjunction + " " + words[last]
}

// QuorumText writes a quorum with the number of replicas that it stands for.
func QuorumText(q quorum.Spec, n int) string { return q.Text(n) }

func YesNo(b bool) string {
	if b {
		return "yes"
	}
	return "no"
}

// TimeLeft returns how long the rest takes at the pace so far, in whole seconds, or 0 if that is not known.
func TimeLeft(done, total uint64, elapsed time.Duration) time.Duration {
	if done == 0 || done >= total {
		return 0
	}
	return time.Duration(float64(elapsed) * float64(total-done) / float64(done)).Round(time.Second)
}
