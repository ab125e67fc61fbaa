//go:build race

package sim_test

// Under the race detector, a seed that does not hang takes several times as long.
func init() { seedTimeout *= 2 }
