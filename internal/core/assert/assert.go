// Package assert checks the invariants of the protocols in builds with the tag simulation. Callers guard their checks with On, so that
// other builds have no trace of them. It is not for what users, disks or other nodes can get wrong: that yields an error.
package assert

import "fmt"

// That panics unless an invariant holds.
func That(holds bool, invariant string, details ...any) {
	if !holds {
		panic(fmt.Sprint("broken invariant: ", invariant, " ", details))
	}
}
