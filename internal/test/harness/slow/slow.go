// Package slow sorts tests into tiers. make test runs the quick ones, make check also the slow ones, and make release-check also the
// long ones, and all at their full size.
package slow

import (
	"os"
	"testing"
)

// Test marks a test that takes more than a second or two, or needs a program other than Go. It skips the test under -short.
func Test(t testing.TB) {
	t.Helper()
	if testing.Short() {
		t.Skip("a slow test: make check runs it")
	}
}

// Long marks a test for which make check has no time. docs/internals/testing.md lists these tests.
func Long(t testing.TB) {
	t.Helper()
	if !FullSize() {
		t.Skip("a long test: make release-check runs it, and so does FULL_SIZE=1 make check")
	}
}

// FullSize reports whether tests have their full size. Otherwise models have smaller bounds, and loads have less data.
func FullSize() bool { return os.Getenv("FULL_SIZE") != "" }
