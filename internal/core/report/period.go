package report

import (
	"strings"
	"time"

	"github.com/shopspring/decimal"
)

// periods are the functions that turn a time into the name of its hour, day, month or year. An hour has its offset from UTC, because
// clocks show one hour twice when summer time ends.
var periods = map[string]string{"hour": "2006-01-02T15:00Z07:00", "day": time.DateOnly, "month": "2006-01", "year": "2006"}

// NoTime is the period of a value that is not a time. Its records form a group of their own, so that no total hides them.
const NoTime = "(no time)"

// period returns the name of the period of a time.
func period(v *value, layout string, zone *time.Location) value {
	if v.kind == Missing || v.kind == Null {
		return *v
	}
	at, ok := v.time(zone)
	if !ok {
		return value{kind: Text, raw: NoTime}
	}
	return value{kind: Text, raw: at.In(zone).Format(layout)}
}

func (v *value) time(zone *time.Location) (_ time.Time, ok bool) {
	if v.isNumeric() {
		return timeSince1970(v.number)
	}
	if v.kind == Text {
		return parseTime(v.raw, zone)
	}
	return time.Time{}, false
}

// timeLayouts are the forms of ISO 8601 that programs and databases write. Seconds may have a fraction.
var timeLayouts = []string{time.RFC3339, time.DateOnly, "2006-01-02T15:04:05", "2006-01-02T15:04:05Z07", "2006-01-02T15:04:05Z0700", "2006-01-02T15:04Z07:00", "2006-01-02T15:04"}

// parseTime reads a date or a time. One without an offset from UTC is a time of the zone.
func parseTime(text string, zone *time.Location) (_ time.Time, ok bool) {
	text = strings.Replace(strings.TrimSpace(text), " ", "T", 1)
	for _, layout := range timeLayouts {
		at, err := time.ParseInLocation(layout, text, zone)
		if err != nil {
			continue
		}
		if layout == time.DateOnly && at.Hour() == 23 { // summer time has begun at this midnight
			at = at.Add(time.Hour)
		}
		return at, true
	}
	return time.Time{}, false
}

// Numbers are times if they fall between the years 1973 and 2286 as seconds, milliseconds, microseconds or nanoseconds since 1970. No
// number does in two units, and neither does a date that is written as 20260131 or 20260131120000.
const (
	minSeconds = 1e8
	maxSeconds = 1e10
)

func timeSince1970(n number) (_ time.Time, ok bool) {
	if n.compare(number{}) <= 0 || n.decimal != nil && n.decimal.GreaterThan(decimal.New(9, 18)) {
		return time.Time{}, false
	}
	seconds := n.whole
	if n.decimal != nil {
		seconds = n.decimal.IntPart()
	}
	for seconds >= maxSeconds {
		seconds /= 1000
	}
	return time.Unix(seconds, 0), seconds >= minSeconds
}
