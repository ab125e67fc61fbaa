package display

import (
	"fmt"
	"time"

	"github.com/kvasirdb/kvasir/client"
	"github.com/kvasirdb/kvasir/internal/core/parse"
)

// ParseDuration reads a duration in whole milliseconds.
func ParseDuration(s string) (time.Duration, error) { return parse.WholeMillis(s) }

// ParseTTL reads a time to live: a duration, or never.
func ParseTTL(s string) (time.Duration, error) {
	if s == "never" {
		return client.Never, nil
	}
	d, err := ParseDuration(s)
	switch {
	case err != nil:
		return 0, fmt.Errorf("%w, or never", err)
	case d < time.Millisecond:
		return 0, fmt.Errorf("want %s or more, or never", time.Millisecond)
	}
	return d, nil
}

// MissingError says that something that a command names does not exist.
type MissingError struct {
	What, Name string
	Details    map[string]string
}

func (e MissingError) Error() string {
	text := fmt.Sprintf("there is no %s %s", e.What, parse.Quote(e.Name))
	if e.What == "node" || e.What == "context" {
		text += fmt.Sprintf(": list them with kvctl %s ls", e.What)
	}
	return text
}
