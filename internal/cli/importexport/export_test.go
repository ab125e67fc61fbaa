package importexport

import "testing"

// What the tests in package importexport_test use.
var KeysInTurn = keysInTurn

// SortIn has all files sorted until the test ends, with some memory.
func SortIn(t *testing.T, memoryBytes int) {
	usual := sortLimits
	sortLimits.fileBytes, sortLimits.memoryBytes = 1, memoryBytes
	t.Cleanup(func() { sortLimits = usual })
}
