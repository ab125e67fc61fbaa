package settings_test

import (
	"fmt"
	"testing"
)

func TestSwapLeavesNoWriteBehindInSilence(t *testing.T) {
	dir := t.TempDir()
	inShell(t, func(t *testing.T, s shell) {
		s.kvctl("namespace create 1 --redis --partition tag", 0)
		s.redis("1", "incr c; hset h f 1; rpush l a b", ":2")
		for i, tc := range []struct{ write, says string }{
			{"incr c", `"c" has different values`},
			{"set a 1", `"a" is only in 1`},
			{"del a", `"a" is only in copy2`},
			{"set z 1", `"z" is only in 1`},
			{"expire c 9000", `"c" has different expiries`},
			{"hset h f 2", `"h" has different members`},
			{"rpoplpush l l", `"l" has different members`},
		} {
			s.kvctl("backup create -n 1 "+dir, 0)
			s.redis("1", tc.write)
			s.kvctl(fmt.Sprintf("restore %s -n 1 --partition none --as copy%d", dir, i), 0)
			s.kvctl(fmt.Sprint("namespace swap 1 copy", i), 1, "nothing was swapped", tc.says)
		}
		s.kvctl("restore -n 1 --as earlier "+dir, 0)
		s.kvctl("namespace swap 1 earlier", 0, "is now in earlier", `"l" has different members`)
		s.kvctl("namespace swap 1 copy6", 0, "neither namespace was read-only")
		s.kvctl("namespace set 1 --read-only", 0)
		s.kvctl("namespace swap copy0 1", 1, "--allow-differences")
		s.kvctl("namespace swap copy0 1 --allow-differences", 0, "now called copy0")
		s.kvctl("namespace swap 1 default", 0, "is now in default") // of another kind, but no copy
		s.kvctl("namespace swap 1 missing", 3)
	})
}
