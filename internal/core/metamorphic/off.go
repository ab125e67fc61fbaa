//go:build !simulation

// Package metamorphic varies limits on which no result may depend, like the metamorphic constants of CockroachDB. A simulation has too
// little data to fill a page or a batch of the usual size. Only builds with the tag simulation vary anything.
package metamorphic

// Limit returns the usual value. For a quarter of the seeds of a simulation, which differs by the name, it returns the small one.
func Limit(name string, usual, small int) int { return usual }
