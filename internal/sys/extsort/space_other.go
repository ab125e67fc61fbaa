//go:build !linux

package extsort

import "math"

// diskSpace does not find out here. If space is lacking, a write fails.
func diskSpace(string) int64 { return math.MaxInt64 }
