package script_test

import (
	"math"
	"testing"

	"github.com/kvasirdb/kvasir/internal/redis/script"
)

// The texts are those of Redis 8.6, on both sides of each place where it changes the notation.
func TestFormatDouble(t *testing.T) {
	for f, want := range map[float64]string{
		0.1: "0.1", -2.5: "-2.5", 1e17: "100000000000000000", 1e19: "1e+19", 1.23456789012e19: "1.23456789012e+19", 1.234567890123e19: "12345678901230000000",
		0.000001: "0.000001", 5e-7: "5e-7", 0.0012345: "0.0012345", 0.00012345: "1.2345e-4", 1234.1234567: "1234.1234567", 12345.1234567: "1.23451234567e+4",
		1e100: "1e+100", math.Inf(-1): "-inf",
	} {
		if got := script.FormatDouble(f); got != want {
			t.Errorf("%g is written as %s, want %s", f, got, want)
		}
	}
}
