//go:build simulation

package metamorphic

import (
	"crypto/sha256"
	"os"
)

// Limit returns the usual value or the small one, by the seed of this process.
func Limit(name string, usual, small int) int {
	if seed := os.Getenv("KVASIR_SIM_SEED"); seed == "" || sha256.Sum256([]byte(seed + name))[0]%4 != 0 {
		return usual
	}
	return small
}
