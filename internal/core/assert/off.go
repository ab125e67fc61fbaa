//go:build !simulation

package assert

// On says whether invariants are checked.
const On = false
