package migration

import (
	"errors"
	"strings"
	"time"

	"github.com/gomodule/redigo/redis"

	"github.com/kvasirdb/kvasir/client"
)

// Options are those of Follow and of the exports.
type Options struct {
	// Replace allows a target that has keys, and deletes those that the source lacks.
	Replace bool
	// Partial leaves out what Kvasir does not support, instead of failing.
	Partial bool
	// Stop is closed when the writers have been stopped.
	Stop <-chan struct{}
	// Show gets the status several times a second. Warn gets a sentence about something that has happened. Both are required.
	Show func(Status)
	Warn func(string)

	// warned has the causes for which warnOnce was called.
	warned map[string]bool
}

// Phase is a part of a migration.
type Phase uint8

// The phases.
const (
	// Waiting: it cannot continue, for the Problem of the status.
	Waiting Phase = iota
	// Copying: it reads all keys.
	Copying
	// Following: it copies changes.
	Following
	// Confirming: no more changes come, and it makes sure that it has all.
	Confirming
)

// Status is how far a migration is.
type Status struct {
	Phase         Phase
	Keys, Changes int64
	// Lag is the age of the oldest change that the target may lack, or negative while that is not known.
	Lag     time.Duration
	Problem string
}

// Result is what a migration has done.
type Result struct {
	// Keys counts those of the last copy of all, and Changes the commands or keys since.
	Keys, Changes int64
	// Extra counts the keys that only the target had, and Outside those of the namespace in databases that the address leaves out.
	Extra, Outside int
	// Refused has an error for each key that is missing in the target, or incomplete.
	Refused []error
	// LeftOut includes what earlier runs have left out since the last copy of all keys.
	LeftOut LeftOut
}

// The ends of a migration after which programs must not switch.
var (
	// ErrNotEmpty is the error of a target with keys, without Replace.
	ErrNotEmpty = errors.New("the target has keys")
	// ErrStillWritten is the error of a follower that was stopped before the writers.
	ErrStillWritten = errors.New("the source is still being written")
	// ErrUnfinished is the error of one that was stopped before it had all keys.
	ErrUnfinished = errors.New("the copy is not complete")
	// ErrUnconfirmed is the error of one that cannot find out whether it has all writes.
	ErrUnconfirmed = errors.New("the last writes cannot be confirmed")
)

var errFailover = errors.New("the primaries of Redis have changed")

const (
	// quietTime is for how long a source must have had no writes before programs may switch.
	quietTime = time.Second
	// retryPause follows a failure. layoutInterval is how often Redis is asked for its primaries.
	retryPause     = 300 * time.Millisecond
	layoutInterval = time.Second
)

func (o *Options) stopped() bool {
	select {
	case <-o.Stop:
		return true
	default:
		return false
	}
}

// maxWarnings bounds the causes that warnOnce remembers, and reports.
const maxWarnings = 100

func (o *Options) warnOnce(cause, text string) {
	if o.warned == nil {
		o.warned = map[string]bool{}
	}
	if !o.warned[cause] && len(o.warned) < maxWarnings {
		o.warned[cause] = true
		o.Warn(text)
	}
}

// permanent is an error that another attempt would have, too.
type permanent struct{ error }

// Unwrap returns the cause.
func (p permanent) Unwrap() error { return p.error }

// mayPass reports whether an attempt may succeed after an error, without the help of people.
func mayPass(err error) bool {
	if _, is := errors.AsType[permanent](err); is {
		return false
	} else if refusal, is := errors.AsType[redis.Error](err); is {
		return isElsewhere(refusal) || strings.HasPrefix(string(refusal), "NOMASTERLINK")
	}
	for _, lasting := range []error{client.ErrInvalidArgument, client.ErrNotAllowed, client.ErrNamespaceNotFound, client.ErrNamespaceFull} {
		if errors.Is(err, lasting) {
			return false
		}
	}
	return true
}
