//go:build !mutants

// Package mutant does mutation testing: it enables planted bugs, which show that the simulation's checker finds them. A
// build with the tag mutants has the bug that KVASIR_MUTANT names. Other builds have none, at no cost. The package does not
// list the bugs: each is planted where a programmer would have made it.
package mutant

// On reports whether a planted bug is to be shown.
func On(string) bool { return false }
