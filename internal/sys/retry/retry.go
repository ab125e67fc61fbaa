// Package retry repeats a step of a long job, so that one slow moment does not end the job. The step must be idempotent.
package retry

import (
	"context"
	"errors"
	"slices"
	"time"

	"github.com/kvasirdb/kvasir/internal/sys/chans"
)

const attempts = 5

// On calls step again, after pauses that double from a second on, while it fails with one of some errors. It returns the last error.
func On(ctx context.Context, step func() error, passing ...error) error {
	for n := 0; ; n++ {
		err := step()
		passes := slices.ContainsFunc(passing, func(e error) bool { return errors.Is(err, e) })
		if !passes || n+1 == attempts || !chans.Await(ctx, time.After(time.Second<<n)) {
			return err
		}
	}
}
