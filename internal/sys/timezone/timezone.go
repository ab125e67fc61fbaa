// Package timezone finds time zones by name. It brings its own database, because the image has none.
package timezone

import (
	"errors"
	"time"
	_ "time/tzdata" // for machines without a database
)

// Load returns the time zone with a name such as Europe/Berlin, or with a difference to UTC such as +02:00.
func Load(name string) (*time.Location, error) {
	if at, err := time.Parse("-07:00", name); err == nil {
		_, offset := at.Zone()
		return time.FixedZone(name, offset), nil
	}
	zone, err := time.LoadLocation(name)
	if err != nil || name == "" {
		return nil, errors.New("want the name of a time zone, such as Europe/Berlin, or a difference to UTC such as +02:00")
	}
	return zone, nil
}
