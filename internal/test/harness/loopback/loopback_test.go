package loopback

import "testing"

// Two tests never get the same ports, even before they listen at them.
func TestBaseReserves(t *testing.T) {
	t.Parallel()
	taken := map[int]bool{}
	for range 20 {
		base := Base(t, 25)
		for port := base; port < base+25; port++ {
			if taken[port] {
				t.Fatalf("port %d was given twice", port)
			}
			taken[port] = true
		}
	}
	if _, ok := reserve(firstOf(taken), 1); ok {
		t.Error("a port that was given can be reserved")
	}
}

func firstOf(taken map[int]bool) int {
	for port := range taken {
		return port
	}
	return 0
}
