package engine

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/kvasirdb/kvasir/internal/core/topology"
)

// Limits bound a program.
type Limits struct {
	// Bytes is for the replies, the messages, and what a script allocates.
	Bytes int
	// Large makes Bytes bound the sum of these and of the members that a command holds. Otherwise MaxSteps bounds the members.
	Large bool
	// Time is for the whole program, unless that is one command which only removes. ScriptTime is for a script between two commands.
	Time, ScriptTime time.Duration
	// NoWorkLimit lifts Time and MaxSteps, for a program that holds up no other while it runs.
	NoWorkLimit bool
	// Reserve, unless it is nil, lets the reply of KEYS grow beyond Bytes. It reports whether the node has room for a reply of that size.
	Reserve func(bytes int) bool
}

// SmallBytes and MaxSteps are the limits of a program that shares its node with many others.
const (
	SmallBytes = 32 << 20
	MaxSteps   = 4_000_000
)

// Exceeded is the error of a program that may succeed with greater Limits.
type Exceeded struct{ Refusal }

func (x *execution) exceeded(what, setting string) error {
	advice := "; within a partition, the limits are higher"
	if x.Limits.Large {
		advice = "; raise the limit with kvctl config set " + setting
	}
	return Exceeded{Refusal(what + ": nothing was written" + advice)}
}

func (x *execution) tooManyBytes() error {
	return x.exceeded(fmt.Sprintf("the command, script or transaction needs more than %d MiB of memory", x.Limits.Bytes>>20), topology.KeyMaxCommandBytes)
}

// makeRoom reports whether a reply may have so many bytes, and raises the limit if the node has room for them.
func (l *Limits) makeRoom(bytes int) bool {
	if bytes > l.Bytes && l.Reserve != nil && l.Reserve(bytes) {
		l.Bytes = bytes
	}
	return bytes <= l.Bytes
}

// checkWork is collection.Budget.Check.
func (x *execution) checkWork() error {
	switch elapsed := x.elapsed(); {
	case x.Limits.NoWorkLimit:
	case !x.Limits.Large && x.budget.Steps > MaxSteps:
		return x.exceeded("a command, script or transaction can visit 4,000,000 members and pages", "")
	case elapsed > x.Limits.Time && !x.isLargeRemoval(), errors.Is(x.ctx.Err(), context.DeadlineExceeded):
		return x.tooLong()
	}
	return x.ctx.Err()
}

// elapsed returns the time since its first call. Most programs end before that, and never read the clock.
func (x *execution) elapsed() time.Duration {
	if x.began.IsZero() {
		x.began = time.Now()
	}
	return time.Since(x.began)
}

func (x *execution) isLargeRemoval() bool {
	commands := x.program.Commands
	return x.Limits.Large && len(commands) == 1 && Find(commands[0]).Has(Frees)
}

func (x *execution) tooLong() error {
	setting := topology.KeyMaxScriptTime
	if x.Limits.Large {
		setting = topology.KeyMaxCommandTime
	}
	return Exceeded{Refusal(fmt.Sprintf("the command, script or transaction has not ended within %s: nothing was written; raise the limit with kvctl config set %s", x.Limits.Time, setting))}
}
