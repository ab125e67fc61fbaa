// Package await lets a test wait for a condition that no channel announces. It never asserts how long something takes.
package await

import (
	"testing"
	"time"
)

// patience is far more than a busy machine needs, and less than the timeout of a package's tests.
const patience = 5 * time.Minute

// Until returns once a condition holds, and ends the test if that does not happen. It also works in virtual time.
func Until(t testing.TB, what string, holds func() bool) {
	t.Helper()
	for end := time.Now().Add(patience); !holds(); time.Sleep(time.Millisecond) {
		if time.Now().After(end) {
			t.Fatalf("waited %s in vain until %s", patience, what)
		}
	}
}
