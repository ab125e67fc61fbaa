// Package slow keeps tests out of make test, the quick tier. make check runs them.
package slow

import "testing"

// Test marks a test that takes more than a second or two, or needs a program other than Go. It skips the test under -short.
func Test(t testing.TB) {
	t.Helper()
	if testing.Short() {
		t.Skip("a slow test: make check runs it")
	}
}
