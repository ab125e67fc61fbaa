//go:build !unix

package port

import (
	"errors"
	"math"
	"time"
)

// No server runs on these systems, but the client library depends on this package.

func openFileLimit() uint64                       { return math.MaxUint64 }
func setUserTimeout(uintptr, time.Duration) error { return errors.ErrUnsupported }
